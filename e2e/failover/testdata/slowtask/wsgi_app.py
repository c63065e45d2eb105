"""A WSGI application that runs the task in a child process, which has no handler for SIGTERM."""

import subprocess
import sys


def application(_, start_response):
    subprocess.run([sys.executable, "-S", "-c", "import task; task.run()"], check=True)
    start_response("200 OK", [])
    return []
