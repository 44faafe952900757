"""The application that test_round_trip.py migrates, and the check that none of its writes is lost.

With the arguments PROGRESS URL, it writes to the server at URL until SIGTERM, and continues where its last run stopped.
Each worker has its own keys, and its nth write depends only on n. The worker appends one byte to its file in the
directory PROGRESS for every acknowledged write, so these files describe what the server must contain.
"""

import pathlib
import random
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from compat.migration import dataset

# The database of each worker.
DATABASES = (0, 0, 1, 5)
# The number of keys of each kind that a worker chooses from.
NAMES = 40
# Without a pause between its writes, the application would outrun an import into a debug build.
PAUSE_S = 0.005


def connect(url, database):
    # A retry could apply a write twice, so a lost reply ends the test instead.
    client = redis.Redis.from_url(url, db=database, protocol=2, socket_timeout=60, retry=Retry(NoBackoff(), 0))
    client.response_callbacks.clear()
    return client


def commands(worker, number):
    """Returns the commands of one atomic write. Most accumulate, so that no later write hides the loss of one."""
    rng = random.Random(f"{worker} {number}")

    def key(kind):
        return f"{worker}:{kind}:{rng.randrange(NAMES)}"

    stream, library = f"{worker}:stream", f"library{worker}"
    if number == 0:
        return [
            ("XGROUP", "CREATE", stream, "readers", 0, "MKSTREAM"),
            ("RPUSH", f"{worker}:large", *["x" * 10_000] * 40),
        ]
    if number % 200 == 0:
        return [("FUNCTION", "LOAD", "REPLACE", dataset.library(library, number))]
    return rng.choice(
        (
            [("SET", f"{worker}:once:{number}", number)],
            [("SET", key("session"), number, "PXAT", dataset.EXPIRY_TIME_MS + number * 60_000)],
            [("DEL", key("session"), f"{worker}:once:{rng.randrange(number)}")],
            [("INCR", key("counter"))],
            [("APPEND", key("text"), f"{number},")],
            [("HINCRBY", key("hash"), rng.randrange(9), number)],
            [("RPUSH", key("queue"), number)],
            [("LPOP", key("queue"))],
            [("RPUSH", f"{worker}:large", number)],
            [("SADD", key("set"), number)],
            [("ZINCRBY", key("ranking"), 0.5, rng.randrange(9))],
            [("XADD", stream, f"{number}-1", "field", number)],
            [("XREADGROUP", "GROUP", "readers", f"reader{rng.randrange(3)}", "COUNT", 1, "STREAMS", stream, ">")],
            # Different slots make these cross-group transactions.
            [("DECRBY", key("account"), number), ("INCRBY", key("account"), number)],
            [("EVAL", "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])", 2, key("counter"), key("counter"))],
        )
    )


def execute(client, write):
    if len(write) == 1:
        client.execute_command(*write[0])
        return
    transaction = client.pipeline()
    for command in write:
        transaction.execute_command(*command)
    transaction.execute()


def write(progress, url):
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())

    def work(worker):
        client = connect(url, DATABASES[worker])
        try:
            with open(pathlib.Path(progress, str(worker)), "ab", buffering=0) as acknowledged:
                while not stopping.wait(PAUSE_S):
                    try:
                        execute(client, commands(worker, acknowledged.tell()))
                    except redis.ResponseError as error:
                        # After a cut-over, Redis refuses writes with NOREPLICAS. The same write is then
                        # tried again.
                        if "NOREPLICAS" not in str(error):
                            raise
                    else:
                        acknowledged.write(b".")
        finally:
            stopping.set()

    with ThreadPoolExecutor(len(DATABASES)) as pool:
        list(pool.map(work, range(len(DATABASES))))


def differences(progress, url, empty_url):
    """Repeats the acknowledged writes on an empty server, and compares the two."""
    for worker, database in enumerate(DATABASES):
        pipeline = connect(empty_url, database).pipeline(transaction=False)
        for number in range(pathlib.Path(progress, str(worker)).stat().st_size):
            for command in commands(worker, number):
                pipeline.execute_command(*command)
        pipeline.execute()
    count, differing = 0, []
    for database in sorted(set(DATABASES)):
        expected, actual = connect(empty_url, database), connect(url, database)
        count += expected.dbsize()
        differing += dataset.differences(expected, actual)
    if dataset.libraries(expected) != dataset.libraries(actual):
        differing.append("the function libraries")
    print(f"{len(differing)} of {count} keys differ")
    return differing


def accept_writes(url):
    """Lets a Redis accept writes again, after `quorate import --cut-over` has made it refuse them."""
    connect(url, 0).execute_command("CONFIG", "SET", "min-slaves-to-write", 0)


if __name__ == "__main__":
    write(*sys.argv[1:])
