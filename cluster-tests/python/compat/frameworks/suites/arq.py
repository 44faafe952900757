"""A pytest plugin with which test_python.py runs arq's own tests against the server under test.

Those tests start a Redis in a container, and use the fixture `event_loop`, which pytest-asyncio has removed. This
plugin substitutes both.
"""

import asyncio
import os
import sys
from types import ModuleType

import pytest


class RedisContainer:
    """A server that runs already."""

    port = int(os.environ["REDIS_PORT"])

    def __init__(self, image):
        pass

    def __enter__(self):
        return self

    def __exit__(self, *error):
        pass

    def get_container_host_ip(self):
        return "127.0.0.1"

    def get_exposed_port(self, port):
        return port


sys.modules["testcontainers"] = ModuleType("testcontainers")
sys.modules["testcontainers.redis"] = ModuleType("testcontainers.redis")
sys.modules["testcontainers.redis"].RedisContainer = RedisContainer


@pytest.fixture
async def event_loop():
    return asyncio.get_running_loop()


@pytest.fixture(autouse=True)
def log_without_server_statistics(request, caplog):
    """One test asserts that a job's result, 42, is nowhere in the log. The server's memory usage may have those digits."""
    if request.node.originalname == "test_job_successful_no_result_logging":
        with caplog.filtering(lambda record: "mem_usage=" not in record.getMessage()):
            yield
    else:
        yield
