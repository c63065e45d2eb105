"""A program that needs time to clean up after its stop signal.

Usage: worker.py NAME

It appends each event to NAME.log, on which its first run holds an exclusive lock. Later runs only check that lock.
A signal from its parent is logged as "forwarded", unless that parent is the guardian.
If the file "never-exit" exists, the program keeps running after its cleanup.
"""

import fcntl
import os
import signal
import sys
import time

CLEANUP_SECONDS = 1

log = open(sys.argv[1] + ".log", "a", buffering=1)
is_first_run = os.path.getsize(log.name) == 0
try:
    fcntl.flock(log, fcntl.LOCK_EX if is_first_run else fcntl.LOCK_SH | fcntl.LOCK_NB)
except BlockingIOError:
    print("overlap", file=log)

if not is_first_run:
    time.sleep(1000)

wrapper = os.getppid()  # 0 for a parent outside the PID namespace
if wrapper == 0 or open(f"/proc/{wrapper}/comm").read().startswith("cohort"):
    wrapper = None

signals = [s for s in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT) if signal.getsignal(s) != signal.SIG_IGN]
signal.pthread_sigmask(signal.SIG_BLOCK, signals)


def record(info):
    if info:
        print("forwarded" if info.si_pid == wrapper else signal.Signals(info.si_signo).name, file=log)


print("start", file=log)
record(signal.sigwaitinfo(signals))

end = time.monotonic() + CLEANUP_SECONDS
while time.monotonic() < end:
    record(signal.sigtimedwait(signals, 0.05))
print("cleaned", file=log)

while os.path.exists("never-exit"):
    record(signal.sigwaitinfo(signals))
