"""Celery tasks that call a service within its quotas; see TestCeleryWorkersShareQuotas."""

import os
import time
import urllib.parse
import urllib.request

import cohort
from billiard.process import current_process
from celery import Celery, signals

app = Celery("quota_tasks", broker=os.environ["BROKER"])
app.conf.worker_prefetch_multiplier = 1
cohort.configure(url=os.environ["URLS"].split(), token=os.environ["TOKEN"])


@signals.worker_ready.connect
def fill_queue(**_):
    for _ in range(30):
        work.delay()


def call(limit, sent, decision, reservation=""):
    """Call the service directly after a check that was sent at the given time, and return the real cost."""
    query = {
        "answered": time.monotonic(), "sent": sent, "waited": decision.waited,
        "limit": limit, "reservation": reservation, "node": os.environ["NODE"], "pid": os.getpid(),
    }
    with urllib.request.urlopen(os.environ["SERVICE"] + "?" + urllib.parse.urlencode(query)) as response:
        return int(response.read())


def settle(reservation, cost):
    while True:
        try:
            return reservation.settle(cost)
        except cohort.Unavailable:
            time.sleep(0.1)


@app.task(ignore_result=True, autoretry_for=(cohort.Unavailable,), default_retry_delay=0, max_retries=None)
def work():
    """Make one call. Half of the workers use each limit, so that both always have a queue."""
    sent = time.monotonic()
    if current_process().index % 2:
        with cohort.reserve("tokens", "account", 100, wait=60) as reservation:
            settle(reservation, call("tokens", sent, reservation.decision, reservation.id))
    else:
        decision = cohort.limit("calls", "account", wait=60)
        if not decision:
            raise cohort.Refused(decision)
        call("calls", sent, decision)
    work.delay()
