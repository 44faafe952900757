"""Drills for misbehaving clients."""

from clients import Client, Load, encode
from drills import Fault, drill
from polling import Failure, until

KEYS = 100
PAUSE = 0.05


@drill("QuorateHitRateLow")
def wrong_key_prefix(cluster, prometheus):
    """A new client release reads keys with a different prefix."""
    writer = Client(cluster, 1)
    writer.send([encode("SET", f"user:{number}", number) for number in range(KEYS)])
    writer.close()
    pattern = ["User:", 1]

    def reads(iteration):
        prefix, times = pattern
        return [encode("GET", f"{prefix}{(iteration + item) % KEYS}") for item in range(times)]

    with Load(cluster, reads, clients=3, pause=PAUSE):
        yield Fault("reads of keys in another spelling")
        if "user:1" not in cluster.cli("scan", "--prefix", "user:") or "User:" in cluster.cli("scan", "--prefix", "User:"):
            raise Failure("scan does not show what is there")
        pattern[:] = "user:", 20
        yield {"QuorateHitRateLow": "`scan --prefix` shows the right spelling; clients fixed"}


@drill("QuorateErrorRateHigh")
def wrong_command(cluster, prometheus):
    """A client increments a key whose value is not a number."""
    client = Client(cluster, 1)
    client.send([encode("SET", "text", "no number")])
    client.close()
    with Load(cluster, lambda iteration: [encode("INCR", "text")] * 10, clients=3, pause=PAUSE):
        yield Fault("`INCR` of a text")
        failing = 'sum by (command) (increase(quorate_resp_commands_total{outcome="error"}[1m]))'

        def named():
            return max(prometheus.query(failing), key=lambda series: series[1])[0]["command"] == "incr"
        until("the query of the runbook names the command", named)
    yield {"QuorateErrorRateHigh": "its query names the command; client ended"}
