"""gunicorn settings for an application that cohort manages. The node overwrites this file when it starts."""
import os
import signal
import threading
import time

# The gateway enforces the size limits, and sends all request variables in one header.
limit_request_line = 0
limit_request_field_size = 128 * 1024

_started = {}  # start time of each request in progress, by thread


def _unblock_sigterm():
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def pre_fork(server, worker):
    # A new worker has the master's handler at first. It would lose a SIGTERM, and the master would wait for it until
    # the graceful timeout.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def post_fork(server, worker):
    signal.signal(signal.SIGTERM, worker.handle_exit)
    _unblock_sigterm()


os.register_at_fork(after_in_parent=_unblock_sigterm)


def pre_request(worker, req):
    _started[threading.get_ident()] = time.monotonic()


def post_request(worker, req, environ, resp):
    _started.pop(threading.get_ident(), None)


def post_worker_init(worker):
    # gunicorn's timeout does not cover requests in a threaded worker, so a stuck thread would never be freed.
    if worker.cfg.threads > 1 and worker.cfg.timeout > 0:
        threading.Thread(target=_enforce_harakiri, args=(worker,), daemon=True).start()


def _enforce_harakiri(worker):
    while True:
        time.sleep(0.5)
        now = time.monotonic()
        if any(now - start > worker.cfg.timeout for start in _started.copy().values()):
            worker.log.critical("request exceeded harakiri; killing worker %d", os.getpid())
            os.kill(os.getpid(), signal.SIGKILL)
