"""gunicorn settings for an application that cohort manages. The node overwrites this file when it starts."""
import os
import signal
import sys
import traceback

# The gateway enforces the size limits, and sends all request variables in one header.
limit_request_line = 0
limit_request_field_size = 128 * 1024


def _unblock_sigterm():
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _run_hook(name):
    """Calls a function that the application has assigned to the uwsgi module. As in uWSGI, an exception is only logged."""
    try:
        getattr(sys.modules.get("uwsgi"), name, lambda: None)()
    except Exception:
        traceback.print_exc()


def pre_fork(server, worker):
    # A new worker has the master's handler at first. It would lose a SIGTERM, and the master would wait for it until
    # the graceful timeout.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def post_fork(server, worker):
    signal.signal(signal.SIGTERM, worker.handle_exit)
    _unblock_sigterm()
    _run_hook("post_fork_hook")


def worker_exit(server, worker):
    if worker.pid == os.getpid():  # the master also calls this, for a worker that has disappeared
        _run_hook("atexit")


def pre_request(worker, req):
    # gunicorn would take SCRIPT_NAME from the process environment, and reject every path outside it. The header
    # overrides that, and the loader then sets the real value.
    req.headers.append(("SCRIPT_NAME", ""))


os.register_at_fork(after_in_parent=_unblock_sigterm)
