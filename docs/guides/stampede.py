"""Demonstrates a cache stampede on a slow database: unprotected, with fill leases, and with early refresh.

pip install redis; quorate demo; python docs/guides/stampede.py [port] [drawing.svg]
"""

import sys
import threading
import time

import redis

# The reader threads, the duration of each strategy, the TTL of the key, and the duration of one database
# query.
READERS, SECONDS, TTL_MS, DATABASE_S = 100, 10, 1000, 0.05
cache = redis.Redis(port=int(sys.argv[1]) if len(sys.argv) > 1 else 7270, max_connections=3 * READERS)
# The start times of the current strategy's queries, and (name, query times, p99 in ms) for each finished
# strategy.
queries, results = [], []


def query_database():
    queries.append(time.monotonic())
    time.sleep(DATABASE_S)
    return b"x" * 1000


def plain(key):
    value = cache.get(key)
    if value is None:
        value = query_database()
        cache.set(key, value, px=TTL_MS)
    return value


def leased(key):
    # On a miss, one reader gets a token: a fill lease, the right to fetch the value, for 5000 ms. The
    # others wait up to 5000 ms for that value.
    value, token = cache.execute_command("CACHE.GET", key, "FILL", 5000, "WAIT", 5000)
    return value or fetch(key, token)


def refreshed(key):
    # REFRESH also gives one reader a token during the last 300 ms of the TTL.
    value, token = cache.execute_command("CACHE.GET", key, "FILL", 5000, "WAIT", 5000, "REFRESH", 300)
    if value and token:  # The value is still valid, so refresh it in the background.
        threading.Thread(target=fetch, args=(key, token)).start()
    return value or fetch(key, token)


def fetch(key, token):
    value = query_database()
    if token:
        cache.execute_command("CACHE.SET", key, value, "PX", TTL_MS, "FILL", token)
    return value


def measure(read):
    queries.clear()
    latencies, run_started = [], time.monotonic()

    def reader():
        while time.monotonic() < run_started + SECONDS:
            started = time.monotonic()
            assert len(read(read.__name__)) == 1000
            latencies.append(time.monotonic() - started)
            time.sleep(0.02)

    readers = [threading.Thread(target=reader) for _ in range(READERS)]
    [thread.start() for thread in readers]
    [thread.join() for thread in readers]
    latencies.sort()
    p99 = latencies[len(latencies) * 99 // 100] * 1000
    print(f"{read.__name__:9} {len(latencies):6} reads, {len(queries):4} reached the database, p99 {p99:.0f} ms")
    results.append((read.__name__, [when - run_started for when in queries], p99))


def draw(path):
    """Draws one row per strategy. Bar height shows the database queries in each tenth of a second."""
    lines = []
    for row, (name, times, p99) in enumerate(results):
        y = 40 + 40 * row
        tenths = [int(when * 10) for when in times]
        # Each tenth of a second is 5 pixels wide, and a bar grows by one pixel for four queries.
        strokes = "".join(f"M{120 + 5 * at} {y}v-{2 + tenths.count(at) // 4}" for at in sorted(set(tenths)))
        label = f"{len(times)} queries, p99 {p99:.0f} ms"
        lines.append(
            f'<text x="10" y="{y}">{name}</text><path d="{strokes}" stroke="#c33" stroke-width="4"/>'
            f'<text x="640" y="{y}">{label}</text>'
        )
    with open(path, "w") as file:
        file.write(
            '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 820 130" font-family="sans-serif" '
            f'font-size="14"><rect width="820" height="130" fill="#fff"/>{"".join(lines)}</svg>\n'
        )


[measure(read) for read in (plain, leased, refreshed)]
if len(sys.argv) > 2:
    draw(sys.argv[2])
