"""Fixtures that pottery's tests need but its source distribution omits."""

import os

import pytest
import redis as client
import redis.asyncio as async_client

URL = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}/1"


@pytest.fixture
def redis():
    with client.Redis.from_url(URL, socket_timeout=1) as redis:
        redis.flushdb()
        yield redis


@pytest.fixture
async def aioredis(redis):
    async with async_client.Redis.from_url(URL, socket_timeout=1) as aioredis:
        yield aioredis
