"""Checks that Dramatiq runs, delays, retries and recovers jobs with the server at REDIS_URL.

test_workers.py runs this program against Redis and against Quorate. The program starts itself again with the argument
`worker` to get a worker process.
"""

import os
import signal
import subprocess
import sys
import time

import dramatiq
from dramatiq.brokers.redis import MAINTENANCE_SCALE, RedisBroker

WAIT_SECONDS_MAX = 20
JOBS = 100

# Maintenance requeues the jobs of dead workers. By default it is rare, and a worker is dead only after a minute.
broker = RedisBroker(url=os.environ["REDIS_URL"], heartbeat_timeout=3000, maintenance_chance=0)
dramatiq.set_broker(broker)
redis = broker.client


@dramatiq.actor
def record(name, value):
    redis.sadd(name, value)


@dramatiq.actor(min_backoff=50, max_backoff=100)
def fail_once():
    if redis.incr("attempts") == 1:
        raise RuntimeError("the first attempt fails")


@dramatiq.actor
def hang_once():
    if redis.incr("starts") == 1:
        time.sleep(3600)


def start_worker(*options):
    return subprocess.Popen([sys.executable, __file__, "worker", *options])


def check(case, is_done):
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"not ok {case}")
        time.sleep(0.05)
    print("ok", case, flush=True)


def run_cases():
    worker = start_worker()
    try:
        for number in range(JOBS):
            record.send("done", number)
        check("all jobs run", lambda: redis.scard("done") == JOBS)
        record.send_with_options(args=("delayed", 1), delay=200)
        check("a delayed job runs", lambda: redis.exists("delayed"))
        fail_once.send()
        check("a failed job is retried", lambda: redis.get("attempts") == b"2")
        hang_once.send()
        check("a worker holds a job", lambda: redis.get("starts") == b"1")
        worker.kill()
        worker.wait()
        worker = start_worker("maintain")
        check("the job of a killed worker is recovered", lambda: redis.get("starts") == b"2")
        check("all jobs are acknowledged", lambda: not redis.exists("dramatiq:default.msgs"))
    finally:
        worker.kill()


if "worker" in sys.argv:
    if "maintain" in sys.argv:
        broker.maintenance_chance = MAINTENANCE_SCALE
    dramatiq.Worker(broker, worker_threads=4, worker_timeout=100).start()
    signal.pause()
else:
    run_cases()
