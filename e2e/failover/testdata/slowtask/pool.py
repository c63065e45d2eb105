"""A multiprocessing pool that finishes its one task after SIGTERM."""

import multiprocessing
import signal
import time

import task

stopping = []

if __name__ == "__main__":
    pool = multiprocessing.Pool(1)
    signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
    pool.apply_async(task.run)
    while not stopping:
        time.sleep(0.05)
    pool.close()
    pool.join()
