"""A pytest plugin for throttled-py's own tests. It replaces fakeredis with a real client of the server under test.

Some tests expect to read the same clock second as the package did, so the clock is frozen for them.
"""

import os
import sys
import time
from types import ModuleType

import pytest
import redis
import redis.asyncio


def real(name, client):
    class Connection(client.Connection):
        def __init__(self, **options):
            super().__init__(**{**options, "port": int(os.environ["REDIS_PORT"])})

    module = ModuleType(name)
    module.FakeRedis, module.FakeConnection = client.Redis, Connection
    return module


sys.modules["fakeredis"] = real("fakeredis", redis)
sys.modules["fakeredis.aioredis"] = sys.modules["fakeredis"].aioredis = real("fakeredis.aioredis", redis.asyncio)


@pytest.fixture(autouse=True)
def one_second(request, monkeypatch):
    """Freezes the clock for test modules that read it."""
    if hasattr(request.module, "now_sec"):
        second = int(time.time())
        monkeypatch.setattr("throttled.utils.now_sec", lambda: second)
        monkeypatch.setattr(request.module, "now_sec", lambda: second)
