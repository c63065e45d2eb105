"""gunicorn settings for an application that cohort manages. The node overwrites this file when it starts."""
import os
import signal

# The gateway enforces the size limits, and sends all request variables in one header.
limit_request_line = 0
limit_request_field_size = 128 * 1024


def _unblock_sigterm():
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def pre_fork(server, worker):
    # A new worker has the master's handler at first. It would lose a SIGTERM, and the master would wait for it until
    # the graceful timeout.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def post_fork(server, worker):
    signal.signal(signal.SIGTERM, worker.handle_exit)
    _unblock_sigterm()


def pre_request(worker, req):
    # gunicorn would take SCRIPT_NAME from the process environment, and reject every path outside it. The header
    # overrides that, and the loader then sets the real value.
    req.headers.append(("SCRIPT_NAME", ""))


os.register_at_fork(after_in_parent=_unblock_sigterm)
