"""Increments "n" and debits the limit "big" from two processes of three threads each, until the file "stop" exists.

Each process prints its number of successful rounds. Any failure is printed too.
"""
import concurrent.futures
import os
import sys

import cohort


def work(_):
    rounds = 0
    while not os.path.exists("stop"):
        assert cohort.cache_inc("n") is True
        assert cohort.cache_inc("n", 1, 0, "local") is True
        decision = cohort.limit("big", "k")
        assert decision and not decision.fallback, decision
        rounds += 1
    return rounds


if len(sys.argv) > 1:
    cohort.configure(url=sys.argv[1], token=sys.argv[2])
cohort.cache_inc("before the fork")
child = os.fork()
with concurrent.futures.ThreadPoolExecutor(3) as pool:
    os.write(1, b"%d\n" % sum(pool.map(work, range(3))))
if child:
    os.wait()
