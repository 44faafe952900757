"""The tests of limits start their servers in containers. Here one runs already; tests of the others are skipped."""

import pytest


class Services:
    def start(self, name):
        if name != "redis-basic":
            pytest.skip(f"there is no {name}")


@pytest.fixture(scope="session")
def docker_services():
    return Services()
