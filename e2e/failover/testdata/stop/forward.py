"""Runs a command in a session of its own, forwards each stop signal to it, and waits for it."""

import os
import signal
import subprocess
import sys

for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT):
    signal.signal(number, lambda number, _: os.kill(child.pid, number))

child = subprocess.Popen(sys.argv[1:], start_new_session=True)
sys.exit(child.wait())
