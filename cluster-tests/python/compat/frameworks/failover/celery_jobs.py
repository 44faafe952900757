"""The Celery producer of test_failover.py, which keeps enqueuing jobs. The worker loads this file for its task."""

from celery_app import app
from events import record, repeat


@app.task(name="job")
def job(id_):
    record("celery", "done", id_)


def enqueue(id_):
    job.delay(id_)
    return "enqueued", id_


if __name__ == "__main__":
    repeat("celery", enqueue)
