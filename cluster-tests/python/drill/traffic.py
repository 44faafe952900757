"""The alert drills for misbehaving clients. drills.py describes how a drill works."""

from drill.clients import Load, connect
from drill.drills import Fault, drill
from support.processes import wait_until

KEYS = 100
# The pause of a client between two batches, in seconds.
PAUSE = 0.05


@drill("QuorateHitRateLow")
def wrong_key_prefix(cluster, prometheus):
    """A new client release reads keys with a different prefix."""
    writer = connect(cluster, 1)
    writer.pipeline_exact([("SET", f"user:{number}", number) for number in range(KEYS)])
    writer.close()
    # The prefix that the clients read, and the reads per batch. The remedy also reads more, so that hits
    # soon outweigh the earlier misses.
    pattern = ["User:", 1]

    def reads(iteration):
        prefix, times = pattern
        return [("GET", f"{prefix}{(iteration + item) % KEYS}") for item in range(times)]

    with Load(cluster, reads, clients=3, pause=PAUSE):
        yield Fault("reads of keys in another spelling")
        if "user:1" not in cluster.cli("scan", "--prefix", "user:") or "User:" in cluster.cli(
            "scan", "--prefix", "User:"
        ):
            raise AssertionError("scan does not show what is there")
        pattern[:] = "user:", 20
        yield {"QuorateHitRateLow": "`scan --prefix` shows the right spelling; clients fixed"}


@drill("QuorateErrorRateHigh")
def wrong_command(cluster, prometheus):
    """A client increments a key whose value is not a number."""
    client = connect(cluster, 1)
    client.pipeline_exact([("SET", "text", "no number")])
    client.close()
    with Load(cluster, lambda iteration: [("INCR", "text")] * 10, clients=3, pause=PAUSE):
        yield Fault("`INCR` of a text")
        failing = 'sum by (command) (increase(quorate_resp_commands_total{outcome="error"}[1m]))'

        def named():
            return max(prometheus.query(failing), key=lambda series: series[1])[0]["command"] == "incr"

        wait_until("the query of the runbook names the command", named)
    yield {"QuorateErrorRateHigh": "its query names the command; client ended"}
