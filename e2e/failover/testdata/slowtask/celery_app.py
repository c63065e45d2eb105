"""A Celery worker that sends itself one task."""

import os

from celery import Celery, signals

import task

app = Celery(task.NAME, broker="redis+socket://" + os.path.abspath("redis.sock"))
app.conf.task_default_queue = task.NAME
run = app.task(task.run)


@signals.worker_ready.connect
def send(**_):
    run.delay()
