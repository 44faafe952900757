"""Points rq's tests, which assume the default Redis port, at the server under test."""

import os
from functools import partial

import redis
from redis.client import PubSubWorkerThread

import tests

tests.Redis = partial(redis.Redis, port=int(os.environ["REDIS_PORT"]))

# A worker unsubscribes and then joins its pub/sub thread, which may just have started a one-minute wait. Shorten that.
PubSubWorkerThread.stop.__defaults__ = (0.1,)
