"""Runs the scenarios of test_api.py on the client of an embedded node, which has no connections.

Each driver embeds a node that joins the cluster. Rebalancing is paused, so that the node gets no replicas, and the
cluster loses none when a driver ends.
"""

import tempfile

import pytest

from compat.packages import test_api
from compat.packages.harness import Target
from support import HOST
from support.prerequisites import workspace_binary

# These scenarios put a proxy between the client and its node.
ABOUT_CONNECTIONS = {"test_watch_resumes_without_a_gap", "test_closed_watch_closes_its_connection"}

for name, test in vars(test_api).copy().items():
    if name.startswith("test_") and name not in ABOUT_CONNECTIONS:
        globals()[name] = test
del test


class EmbeddedTarget(Target):
    def __init__(self, nodes, origin, directory):
        program = [workspace_binary("QUORATE_DRIVER", "examples/scenario_driver")]
        super().__init__("rust", "standalone", program, nodes, origin)
        self.directory = directory

    async def start_driver(self, ports, settings, launcher):
        node = {"data_dir": tempfile.mkdtemp(dir=self.directory), "seeds": f"{HOST}:{self.nodes[0].peer}"}
        return await super().start_driver(None, settings | {"embedded": node, "endpoints": []}, launcher)


@pytest.fixture(scope="module")
def http_targets(cluster, origin, loop, module_testbed):
    cluster.node(1).api("PUT", "/v1/cluster/rebalance", {"paused": True})
    target = EmbeddedTarget(cluster.nodes, origin, module_testbed.directory)
    yield [target]
    loop.run(target.close())
