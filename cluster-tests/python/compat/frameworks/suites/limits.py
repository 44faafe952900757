"""A pytest plugin with which test_python.py runs the tests of the package `limits` against the server under test.

Those tests start their servers in containers. Here the server under test takes the place of the container
`redis-basic`, and tests that need another container are skipped.
"""

import pytest


class Services:
    def start(self, name):
        if name != "redis-basic":
            pytest.skip(f"there is no {name}")


@pytest.fixture(scope="session")
def docker_services():
    return Services()
