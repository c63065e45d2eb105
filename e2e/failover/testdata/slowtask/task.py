"""The task that each program runs. It writes NAME.started and NAME.finished, where NAME is in the environment."""

import os
import pathlib
import time

NAME = os.environ["NAME"]
SECONDS = 8


def run():
    """Ends 8 s after the file "stopping" has appeared, so that programs with different start-up times are stopped together."""
    pathlib.Path(NAME + ".started").touch()
    while not os.path.exists("stopping"):
        time.sleep(0.05)
    time.sleep(SECONDS)
    pathlib.Path(NAME + ".finished").touch()
