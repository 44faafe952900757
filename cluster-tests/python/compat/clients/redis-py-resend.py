"""Usage: redis-py-resend.py SENTINEL_PORT...

Connects, waits for a line, and then writes through a failover. test_late_commands.py describes the writes.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis.backoff import ConstantBackoff, NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

addresses = [("127.0.0.1", int(port)) for port in sys.argv[1:]]
sentinel = Sentinel(addresses, sentinel_kwargs={"socket_timeout": 1})

# A connection's own retries stay with its address, so each whole call is repeated instead.
options = {"client_name": "app", "socket_timeout": 2, "retry": Retry(NoBackoff(), 0)}
retry = Retry(ConstantBackoff(0.05), 20)

plain, spanning, scripted = (sentinel.master_for("quorate", **options) for _ in range(3))
for client in (plain, spanning, scripted):
    client.ping()
print("connected", flush=True)
sys.stdin.readline()


def send_pipeline():
    pipeline = plain.pipeline(transaction=False).set("v", "old")
    for _ in range(5):
        pipeline.incr("counter")
    pipeline.execute()


writes = [
    send_pipeline,
    lambda: spanning.mset(dict.fromkeys("abc", "old")),
    lambda: scripted.eval("return redis.call('incr', KEYS[1])", 1, "runs"),
]
with ThreadPoolExecutor() as pool:
    list(pool.map(lambda write: retry.call_with_retry(write, lambda _: None), writes))
plain.mset(dict.fromkeys("vabc", "new"))
