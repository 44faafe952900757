"""Scenarios for the behaviour that all client packages share: read-through, invalidation, locks and failover.

test_scenarios.py runs every scenario against every client that has its feature. The argument `s` is a `Scenario` of
harness.py, and a driver is a process that uses the client. A request to a driver starts when it is created, and is
awaited for its result.

A load is the client's fetch of a missing key from the origin, and blocks until the scenario completes it. The loading
caller has the key's fill lease, which is the exclusive right to store the result. A joiner is a caller that reads the
key while its own process is already loading it.

Where time must pass, a scenario lets another caller wait until its deadline. That timeout also shows that the caller
could not get the lease or the lock.

A fill stores the result of a load. A call that fails open returns its loader's result if the cache is unavailable.
With `refresh_ms`, a hit whose remaining TTL is shorter than that is loaded again. A lock's fence is its fencing
token, and a fenced write succeeds only while its caller owns the lock.
"""

import json
import time

from compat.packages.harness import LONG_MS, SHORT_MS, equal, path_of, step, until

SCENARIOS = []
FAILOVER_SCENARIOS = []
# The command timeout of a client whose server fails. It exceeds the longest wait on the server, which is 1 s.
TIMEOUT_MS = 2_000


def scenario(function):
    """Runs the scenario on the standalone port, or over HTTP."""
    SCENARIOS.append((function, ["standalone"]))


def in_all_modes(function):
    """Also runs the scenario with the cluster and Sentinel clients, whose connections have no proxy."""
    SCENARIOS.append((function, ["standalone", "cluster", "sentinel"]))


def needs(feature):
    """Leaves out the clients that lack a feature. `LACKING` in harness.py lists them."""

    def mark(function):
        function.feature = feature
        return function

    return mark


def failover(function):
    """Runs the scenario in all modes. It gets a function that returns when the leader has been killed and replaced."""
    FAILOVER_SCENARIOS.append(function)


async def all_return(calls, value):
    for call in calls:
        equal(await call, value)


async def expect_ttl(s, key, ttl_ms):
    remaining = await s.command("PTTL", key)
    assert ttl_ms - LONG_MS < remaining <= ttl_ms, f"expected a TTL of about {ttl_ms} ms, got {remaining}"


# Hits and misses


@in_all_modes
async def miss_loads_and_hit_does_not(s):
    a = await s.driver()
    value = {"name": "Zoë", "teams": [1, 2]}
    s.loads_return(value)
    equal(await a.get(s.key, ttl_ms=300_000), value)
    equal(await a.get(s.key), value)
    s.expect_loads(1)
    await s.expect_stored(s.key, value)
    await expect_ttl(s, s.key, 300_000)


@scenario
async def hit_equals_miss(s):
    a = await s.driver()
    s.loads_return("value")
    # With `lossy`, the loader returns a value that JSON does not preserve, and the driver prints the
    # result.
    miss = await a.get(s.key, lossy=True)
    equal(await a.get(s.key, lossy=True), miss, "the hit")
    s.expect_loads(1)


@scenario
async def empty_values_are_not_absent(s):
    a = await s.driver()
    values = [0, "", False, [], {}]
    for index, value in enumerate(values):
        s.loads_return(value)
        for _ in range(2):
            equal(await a.get(s.name(index), absent_ttl_ms=0), value)
    s.expect_loads(len(values))


@scenario
@needs("serializers")
async def serializer_is_pluggable(s):
    a = await s.driver(serializer="reversed")
    s.loads_return(["abc"])
    for _ in range(2):
        equal(await a.get(s.key), ["abc"])
    equal(await s.command("GET", s.key), ']"cba"[', "the stored bytes")
    s.expect_loads(1)


@in_all_modes
@needs("serializers")
async def value_that_a_custom_serializer_cannot_read_is_an_error_and_stays(s):
    a = await s.driver(serializer="reversed")
    s.loads_return(["a replacement"])
    await s.command("SET", s.key, "{not JSON", "PX", 50_000)

    await a.get(s.key).raises("other")
    await a.get(s.key, refresh_ms=LONG_MS).raises("other")
    await a.get_many([s.key]).raises("other")

    equal(await s.command("GET", s.key), "{not JSON", "the stored bytes")
    s.expect_loads(0)


@in_all_modes
async def string_that_was_written_over_http_is_returned_and_never_replaced(s):
    a = await s.driver()
    s.loads_return("a replacement")
    await s.api("PUT", path_of(s.key), {"value": "Ann"})
    equal(await a.get(s.key), "Ann")
    equal(await a.get_many([s.key]), {s.key: "Ann"})
    equal(await s.command("GET", s.key), "Ann", "the stored bytes")
    s.expect_loads(0)


# Shared loads and waiters


@scenario
async def two_hundred_callers_in_four_processes_cause_one_load(s):
    drivers = [await s.driver() for _ in range(4)]
    calls = [drivers[0].get(s.key)]
    load = await s.next_load()
    for driver, count in zip(drivers, [49, 50, 50, 50]):
        calls += await driver.start_waiters(s.key, count)
    load.returns("value")
    await all_return(calls, "value")
    s.expect_loads(1)


@in_all_modes
async def simultaneous_misses_cause_one_load(s):
    drivers = [await s.driver(), await s.driver()]
    s.loads_return("value")
    await all_return([driver.get(s.key) for _ in range(20) for driver in drivers], "value")
    s.expect_loads(1)


@scenario
async def five_hundred_callers_cause_one_load_with_the_default_connection_pool(s):
    a = await s.driver(ports=[s.target.port(s.target.nodes[0])], has_default_client=True)
    s.loads_return("value")
    for count, fail_open in enumerate([False, True], 1):
        equal(await a.get(s.name(count), copies=500, fail_open=fail_open), ["value"] * 500)
        s.expect_loads(count)


@scenario
async def waiters_have_a_deadline_and_do_not_poll(s):
    a = await s.driver()
    await s.take_lease(s.key)
    requests_before = a.proxy.requests
    start = time.monotonic()
    for call in [a.get(s.key, wait_ms=2_000) for _ in range(20)]:
        await call.raises("wait-timeout")
    elapsed = time.monotonic() - start
    assert 1.9 < elapsed < 8, f"a deadline of 2 s ended after {elapsed:.1f} s"
    # Each caller reads once, and may read again when the caller that waited on the server reaches its deadline.
    # A single caller that polled every 20 ms would read 100 times. Over HTTP, a read of a missing key is two requests,
    # and a third for the wait unless the caller shares another's. The first of them may be a shared read.
    requests = a.proxy.requests - requests_before
    fewest, most = (1 if s.target.has("shared reads") else 2, 3) if s.target.is_http else (1, 1)
    assert 20 * fewest <= requests <= 70 * most, f"20 waiters sent {requests} requests in 2 s"
    s.expect_loads(0)


@scenario
async def each_waiter_has_its_own_deadline(s):
    a = await s.driver()
    token = await s.take_lease(s.key)
    [impatient] = await a.start_waiters(s.key, 1, wait_ms=1_000)
    patient = await a.start_waiters(s.key, 3)
    await a.get(s.key, wait_ms=100).raises("wait-timeout")
    await impatient.raises("wait-timeout")
    await s.fill(s.key, "value", token)
    await all_return(patient, "value")
    s.expect_loads(0)


@scenario
async def waiters_do_not_block_other_keys(s):
    a = await s.driver()
    token = await s.take_lease(s.key)
    waiters = await a.start_waiters(s.key, 1)
    await s.store(s.name("other"), 1)
    start = time.monotonic()
    for _ in range(20):
        equal(await a.get(s.name("other")), 1)
    # On a shared connection, each hit would queue behind a wait of up to 1 s.
    elapsed = time.monotonic() - start
    assert elapsed < 12, f"20 hits took {elapsed:.1f} s while another key had a waiter"
    await s.fill(s.key, "value", token)
    await all_return(waiters, "value")


# Failed and slow loads


@scenario
async def failed_load_is_shared_by_twenty_callers(s):
    a = await s.driver()
    calls = [a.get(s.key)]
    load = await s.next_load()
    calls += await a.start_waiters(s.key, 19)
    s.loads_return("a second load")
    load.fails()
    for call in calls:
        await call.raises("load")
    s.expect_loads(1)
    await expect_released(s, s.key)


async def expect_released(s, key):
    # The release may still be in flight, but the lease would last much longer than this wait.
    _, token = await s.command("CACHE.GET", key, "FILL", LONG_MS, "WAIT", 5_000)
    assert token, f"the lease of {key} was not released"


@in_all_modes
async def failed_load_passes_the_lease_to_another_process(s):
    a, b = await s.driver(), await s.driver()
    first = a.get(s.key)
    load = await s.next_load()
    second = b.get(s.key)
    s.loads_return("value")
    load.fails()
    await first.raises("load")
    equal(await second, "value")


@scenario
async def failed_load_leaves_a_newer_value(s):
    a = await s.driver()
    call = a.get(s.key)
    load = await s.next_load()
    await s.command("DEL", s.key)
    await s.fill(s.key, "good", await s.take_lease(s.key))
    load.fails()
    await call.raises("load")
    await s.expect_stored(s.key, "good")


@scenario
async def failed_load_leaves_a_newer_lease(s):
    a = await s.driver()
    call = a.get(s.key)
    load = await s.next_load()
    await s.command("DEL", s.key)
    token = await s.take_lease(s.key)
    load.fails()
    await call.raises("load")
    await s.fill(s.key, "good", token)


@in_all_modes
async def slow_load_renews_its_lease(s):
    a, b = await s.driver(lease_ms=SHORT_MS), await s.driver()
    call = a.get(s.key)
    load = await s.next_load()
    s.loads_return("a second load")
    await b.get(s.key, wait_ms=3 * SHORT_MS).raises("wait-timeout")
    load.returns("slow")
    equal(await call, "slow")
    await s.expect_stored(s.key, "slow")


@scenario
async def hung_load_loses_its_lease_and_leaves_the_newer_value(s):
    a, b = await s.driver(lease_ms=SHORT_MS, load_max_ms=1_000), await s.driver()
    call = a.get(s.key)
    load = await s.next_load()
    s.loads_return("good")
    equal(await b.get(s.key), "good")
    load.fails()
    await call.raises("load")
    await s.expect_stored(s.key, "good")


@scenario
async def renewal_does_not_revive_a_revoked_lease(s):
    a = await s.driver(lease_ms=SHORT_MS)
    first = a.get(s.key)
    old = await s.next_load()
    [joiner] = await a.start_waiters(s.key, 1)
    await s.command("DEL", s.key)
    # The refused renewal makes the joiner read again, although the first load is still running.
    new = await s.next_load()
    old.returns("old")
    equal(await first, "old")
    await s.expect_stored(s.key, None)
    new.returns("new")
    equal(await joiner, "new")
    await s.expect_stored(s.key, "new")


@scenario
async def refused_fill_raises_and_releases_the_lease(s):
    a = await s.driver()
    s.loads_return("value")
    # A tag has at most 255 bytes, so the server refuses to store the value.
    await a.get(s.key, tags=["t" * 300], fail_open=True).raises("other")
    await expect_released(s, s.key)


# Invalidation


@in_all_modes
async def invalidation_removes_tagged_and_named_keys(s):
    a = await s.driver()
    tags = {s.name(0): [s.tag], s.name(1): [s.name("team"), s.tag], s.name(2): [s.name("team")], s.name(3): []}
    s.loads_return("value")
    for key in tags:
        await a.get(key, tags=tags[key])
    await a.send("invalidate", tags=[s.tag, s.name("unused")])
    equal([await s.command("EXISTS", key) for key in tags], [0, 0, 1, 1], "the keys after the invalidation")
    await a.send("delete", keys=list(tags))
    equal(await s.command("EXISTS", *tags), 0, "the keys after the deletion")


@scenario
async def one_string_is_one_tag(s):
    a = await s.driver()
    s.loads_return("value")
    await a.get(s.key, tags=s.tag)
    # This invalidates each character as a tag, in case the client has treated the string as a list.
    await s.command("CACHE.INVALIDATE", "TAG", *s.tag)
    await s.expect_stored(s.key, "value")
    await s.command("CACHE.INVALIDATE", "TAG", s.tag)
    await s.expect_stored(s.key, None)
    await a.get(s.key, tags=[s.tag])
    await a.send("invalidate", tags=s.tag)
    await s.expect_stored(s.key, None)


@scenario
async def joiner_after_tag_invalidation_reads_again(s):
    a = await s.driver()
    first = a.get(s.key, tags=[s.tag])
    load = await s.next_load()
    await s.command("CACHE.INVALIDATE", "TAG", s.tag)
    joiners = await a.start_waiters(s.key, 5, tags=[s.tag])
    s.loads_return("new")
    load.returns("old")
    equal(await first, "old")
    await all_return(joiners, "new")
    await s.expect_stored(s.key, "new")
    s.expect_loads(2)


@scenario
async def caller_after_deletion_starts_its_own_load(s):
    a = await s.driver()
    first = a.get(s.key)
    load = await s.next_load()
    await a.send("delete", keys=[s.key])
    s.loads_return("new")
    equal(await a.get(s.key), "new")
    load.returns("old")
    equal(await first, "old")
    await s.expect_stored(s.key, "new")


@scenario
async def joiner_after_deletion_reads_again(s):
    a = await s.driver()
    first = a.get(s.key)
    load = await s.next_load()
    await s.command("DEL", s.key)
    token = await s.take_lease(s.key)
    joiners = await a.start_waiters(s.key, 5)
    load.returns("old")
    equal(await first, "old")
    await s.fill(s.key, "new", token)
    await all_return(joiners, "new")


@scenario
async def joiner_ignores_a_fill_that_was_sent_before_it_joined(s):
    a = await s.driver()
    first = a.get(s.key)
    load = await s.next_load()
    a.proxy.delay_next_reply = True
    load.returns("old")
    await until(lambda: any(a.proxy.delayed.values()), "the reply to the fill")
    # The fill was accepted, but the client learns that only after the deletion and the joiner's arrival.
    equal(await s.command("DEL", s.key), 1, "the number of deleted keys")
    token = await s.take_lease(s.key)
    joiners = await a.start_waiters(s.key, 1)
    a.proxy.deliver_delayed_replies()
    equal(await first, "old")
    await s.fill(s.key, "new", token)
    await all_return(joiners, "new")


# Negative caching and refresh-ahead


@in_all_modes
async def absence_is_cached_until_it_is_invalidated(s):
    a, b = await s.driver(), await s.driver()
    s.loads_return(None)
    for driver in (a, a, b):
        equal(await driver.get(s.key, tags=[s.tag]), None)
    s.expect_loads(1)
    await a.send("delete", keys=[s.key])
    equal(await a.get(s.key, tags=[s.tag]), None)
    s.expect_loads(2)
    await a.send("invalidate", tags=[s.tag])
    s.loads_return("created")
    equal(await b.get(s.key, tags=[s.tag]), "created")


@scenario
async def absence_has_its_own_ttl(s):
    a = await s.driver()
    s.loads_return(None)
    equal(await a.get(s.key, absent_ttl_ms=0), None)
    await expect_released(s, s.key)
    key = s.name("brief")
    equal(await a.get(key, absent_ttl_ms=200), None)
    deadline = time.monotonic() + 10
    s.loads_return("created")
    while await a.get(key) is None:
        assert time.monotonic() < deadline, "an absence of 200 ms is still cached after 10 s"


@scenario
async def absence_loaded_before_an_invalidation_is_not_cached(s):
    a = await s.driver()
    first = a.get(s.key, tags=[s.tag])
    load = await s.next_load()
    await s.command("CACHE.INVALIDATE", "TAG", s.tag)
    joiners = await a.start_waiters(s.key, 3, tags=[s.tag])
    s.loads_return("created")
    load.returns(None)
    equal(await first, None)
    await all_return(joiners, "created")


@scenario
async def one_caller_refreshes_while_others_get_the_cached_value(s):
    a, b = await s.driver(), await s.driver()
    await s.store(s.key, "old", ttl_ms=50_000)
    equal(await a.get(s.key, refresh_ms=1_000), "old", "the result before the refresh window")
    refresh = a.get(s.key, refresh_ms=LONG_MS)
    load = await s.next_load()
    await all_return([driver.get(s.key, refresh_ms=LONG_MS) for driver in (a, b)], "old")
    load.returns("new")
    equal(await refresh, "new")
    equal(await b.get(s.key, refresh_ms=LONG_MS), "new")
    s.expect_loads(1)


@scenario
async def failed_refresh_returns_the_cached_value(s):
    a = await s.driver()
    await s.store(s.key, "old", ttl_ms=50_000)
    refresh = a.get(s.key, refresh_ms=LONG_MS)
    (await s.next_load()).fails()
    equal(await refresh, "old")
    await s.expect_stored(s.key, "old")
    s.loads_return("new")
    equal(await a.get(s.key, refresh_ms=LONG_MS), "new")


# Batches


@in_all_modes
async def batch_loads_its_missing_keys_in_one_call(s):
    a = await s.driver()
    cached, absent, *missing = keys = [s.name(index) for index in range(20)]
    await s.store(cached, cached)
    s.loader = lambda load: load.returns_many({key: key for key in missing})
    for _ in range(2):
        equal(await a.get_many(keys + keys[:5], tags=[s.tag]), {key: key for key in keys if key != absent})
    equal(await a.get_many([]), {})
    equal([sorted(load.keys) for load in s.loads], [sorted([absent, *missing])], "the loads")
    await a.send("invalidate", tags=[s.tag])
    equal(await s.command("EXISTS", *keys), 1, "the number of keys after the invalidation")


@scenario
async def large_batch_is_loaded_in_parts(s):
    a = await s.driver(lease_ms=LONG_MS)
    keys = [s.name(index) for index in range(501)]
    s.loader = lambda load: load.returns_many({key: 1 for key in load.keys})
    equal(len(await a.get_many(keys)), len(keys), "the number of values")
    equal([len(load.keys) for load in s.loads], [500, 1], "the sizes of the loads")
    equal(await s.command("EXISTS", *keys), len(keys), "the number of stored keys")


@scenario
async def batch_stores_its_keys_before_it_waits_for_others(s):
    a, b = await s.driver(), await s.driver()
    own, shared = s.name("own"), s.name("shared")
    token = await s.take_lease(shared)
    batch = a.get_many([shared, own])
    load = await s.next_load()
    equal(load.keys, [own], "the loaded keys")
    load.returns(1)
    equal(await b.get(own), 1)
    await s.fill(shared, 2, token)
    equal(await batch, {own: 1, shared: 2})
    s.expect_loads(1)


@in_all_modes
async def overlapping_batches_load_each_key_once(s):
    drivers = [await s.driver(), await s.driver()]
    keys = [s.name(index) for index in range(30)]
    s.loader = lambda load: load.returns_many({key: key for key in load.keys})
    batches = [keys[:20], keys[10:], keys[::-1], keys[::2]]
    for batch, call in [(batch, driver.get_many(batch)) for batch in batches for driver in drivers]:
        equal(await call, {key: key for key in batch})
    equal(sorted(key for load in s.loads for key in load.keys), sorted(keys), "the loaded keys")


@scenario
async def failed_batch_releases_all_its_leases(s):
    a = await s.driver()
    keys = [s.name(index) for index in range(5)]
    batch = a.get_many(keys)
    (await s.next_load()).fails()
    await batch.raises("load")
    for key in keys:
        await expect_released(s, key)


@scenario
async def batch_that_is_loaded_by_id_raises_and_caches_no_absence(s):
    a = await s.driver()
    s.loader = lambda load: load.returns_many({"42": "row"})
    await a.get_many([s.name(42)]).raises("other")
    await expect_released(s, s.name(42))


@scenario
async def failed_batch_stops_waiting_for_its_other_keys(s):
    a = await s.driver()
    failing, abandoned, busy = (s.name(index) for index in range(3))
    for key in (failing, abandoned, busy):
        await s.take_lease(key)
    expected = a.proxy.misses + 2
    batch = a.get_many([failing, abandoned])
    await until(lambda: a.proxy.misses >= expected, "the batch to miss")
    await s.command("DEL", failing)
    (await s.next_load()).fails()
    await batch.raises("load")
    await s.command("DEL", abandoned)
    await a.get(busy, wait_ms=1_000).raises("wait-timeout")
    s.expect_loads(1)


@scenario
async def slow_batch_renews_all_its_leases(s):
    a, b = await s.driver(lease_ms=SHORT_MS), await s.driver()
    keys = [s.name(index) for index in range(3)]
    batch = a.get_many(keys)
    load = await s.next_load()
    s.loads_return("a second load")
    await b.get_many(keys, wait_ms=2 * SHORT_MS).raises("wait-timeout")
    await s.command("DEL", keys[0])
    load.returns("slow")
    equal(await batch, dict.fromkeys(keys, "slow"))
    for key, value in zip(keys, [None, "slow", "slow"]):
        await s.expect_stored(key, value)


# An unavailable cache


async def expect_unavailable(s, driver):
    s.loads_return("value")
    failing = [driver.get(s.key), driver.send("invalidate", tags=[s.tag]), driver.send("delete", keys=[s.key])]
    lock = driver.lock(s.name("lock"), wait_ms=500)
    failing_open = {driver.get(s.name(0), fail_open=True): "value"}
    failing.append(driver.get_many([s.name(1), s.name(2)]))
    keys = [s.name(3), s.name(4)]
    failing_open[driver.get_many(keys, fail_open=True)] = dict.fromkeys(keys, "value")

    for call in failing:
        await call.raises("unavailable")
    await lock.raises("unavailable", "lock-timeout")
    for call, result in failing_open.items():
        equal(await call, result)
    s.expect_loads(len(failing_open))


@in_all_modes
async def unreachable_cache_raises_or_fails_open(s):
    await expect_unavailable(s, await s.driver(ports=[s.closed_port()], timeout_ms=TIMEOUT_MS))


@scenario
async def silent_cache_raises_or_fails_open(s):
    a = await s.driver(timeout_ms=TIMEOUT_MS)
    await a.send("delete", keys=[s.key])
    a.proxy.silent = True
    await expect_unavailable(s, a)


@scenario
async def failing_open_stores_nothing_even_if_the_cache_returns(s):
    a = await s.driver(timeout_ms=TIMEOUT_MS)
    await a.send("delete", keys=[s.key])
    a.proxy.silent = True
    call = a.get(s.key, fail_open=True, lossy=True)
    load = await s.next_load()
    a.proxy.silent = False
    a.proxy.drop_connections()
    load.returns("value")
    uncached = await call
    await s.expect_stored(s.key, None)
    s.loads_return("value")
    equal(uncached, await (await s.driver()).get(s.name("cached"), lossy=True), "the uncached result")


@scenario
async def failing_open_stops_waiting_for_the_cache_until_it_returns(s):
    a = await s.driver(timeout_ms=TIMEOUT_MS)
    await a.send("delete", keys=[s.key])
    a.proxy.silent = True
    s.loads_return("value")
    await all_return([a.get(s.name(index), fail_open=True) for index in range(3)], "value")
    dropped_before = a.proxy.dropped
    for _ in range(10):
        equal(await a.get(s.name("bypassed"), fail_open=True), "value")
        equal(await a.get_many([s.name("bypassed")], fail_open=True), {s.name("bypassed"): "value"})
    # After three failures, only the client's background check of the cache sends anything. Each call that
    # waited would send its request, or the handshake of a connection.
    messages = a.proxy.dropped - dropped_before
    assert messages < 10, f"the calls sent {messages} messages after three failures"
    await a.get(s.key).raises("unavailable")
    a.proxy.silent = False
    a.proxy.drop_connections()

    async def use_until_stored():
        while not await s.command("EXISTS", s.key):
            equal(await a.get(s.key, fail_open=True), "value")

    await step(use_until_stored(), "the cache to be used again")


@scenario
async def unconfirmed_fill_is_returned_only_to_the_caller_that_loaded_it(s):
    a = await s.driver(timeout_ms=TIMEOUT_MS)
    first = a.get(s.key)
    load = await s.next_load()
    [joiner] = await a.start_waiters(s.key, 1)
    a.proxy.close()
    load.returns("value")
    equal(await first, "value")
    await joiner.raises("unavailable")


@scenario
async def wrong_type_does_not_fail_open(s):
    a = await s.driver()
    s.loads_return("value")
    await s.command("HSET", s.key, "field", "value")
    call = a.get(s.key, fail_open=True)
    if s.target.is_http:
        equal(await call, {"field": "value"}, "the hash, which HTTP returns as JSON")
    else:
        await call.raises("other")
    s.expect_loads(0)


@scenario
async def refused_invalidation_raises(s):
    a = await s.driver()
    # A tag has at most 255 bytes.
    await a.send("invalidate", tags=["t" * 300]).raises("other")


# Locks


def lock_and_key(s):
    """Returns the name of a lock and a key with the same hash tag, which cluster clients need for a fenced write."""
    return f"{{{s.prefix}}}job", f"{{{s.prefix}}}report"


async def write(s, driver, lock, key, value, **options):
    await driver.send("lock_set", handle=lock.id, key=key, value=value, **options)
    assert value in await s.command("GET", key), f"the fenced write of {value!r} was not stored"


@in_all_modes
async def lock_waits_for_its_owner_and_has_a_higher_fence(s):
    a, b = await s.driver(), await s.driver()
    name, _ = lock_and_key(s)
    first = a.lock(name)
    fence = await first
    second = b.lock(name, wait_ms=LONG_MS)
    await a.lock(name, wait_ms=0).raises("lock-timeout")
    await a.lock(name, wait_ms=300).raises("lock-timeout")
    assert not second.reply.done(), f"the waiter did not wait: {second.reply.result()}"
    await a.send("unlock", handle=first.id)
    assert await second > fence, "the fencing token did not increase"
    await b.send("unlock", handle=second.id)
    equal(await s.command("EXISTS", f"lock:{name}"), 0, "the lock's key after the release")


LABELS = [
    *["web-1", "10.0.0.1:8080", ":", "a:", " a&owner=b+c%20d%#? ", "Zoë 😀", '"fence":7', '\\","fence":7}', "a\r\n\0b"],
    *["x" * 200, "é" * 100, "\x01" * 200],
]


@in_all_modes
async def lock_holder_shows_the_label(s):
    a, b = await s.driver(), await s.driver()
    name, key = lock_and_key(s)
    for label in [None, *LABELS]:
        lock = a.lock(name, **({} if label is None else {"label": label}))
        fence = await lock

        holder = await b.send("lock_holder", name=name)
        equal((holder["label"], holder["fence"]), (label, fence), "the holder's label and fence")
        equal(holder["owner"], json.loads(await s.command("GET", f"lock:{name}"))["owner"], "the owner")
        assert 0 < holder["expires_in_ms"] <= LONG_MS, holder

        await write(s, a, lock, key, "fenced")
        await a.send("unlock", handle=lock.id)
        equal(await b.send("lock_holder", name=name), None, f"the holder after the release of {label!r}")


@scenario
async def locks_with_one_label_have_different_owners(s):
    a = await s.driver()
    name, key = lock_and_key(s)
    former = a.lock(name, label="web-1")
    fence = await former
    await a.lock(name, wait_ms=0, label="web-1").raises("lock-timeout")

    # The next owner's label looks like the field in which a script finds the fencing token.
    await s.command("DEL", f"lock:{name}")
    current = a.lock(name, label=f'"fence":{fence}')
    await current
    await a.send("lock_set", handle=former.id, key=key, value="late").raises("lock-lost")
    await a.send("unlock", handle=former.id).raises("lock-lost")
    await a.send("unlock", handle=current.id)


@scenario
async def label_of_an_invalid_length_is_refused(s):
    a = await s.driver()
    for label in ["", "x" * 201, "é" * 101]:
        reply = await a.lock(s.name("job"), label=label).raises("other", "invalid")
        assert "label" in reply["message"] and "200" in reply["message"], reply
    equal(await a.send("lock_holder", name=s.name("job")), None, "the holder")


@scenario
async def lock_is_renewed_across_a_reconnection(s):
    a, b = await s.driver(timeout_ms=TIMEOUT_MS), await s.driver()
    name, key = lock_and_key(s)
    lock = a.lock(name, ttl_ms=SHORT_MS)
    await lock
    a.proxy.drop_connections()
    await b.lock(name, wait_ms=2 * SHORT_MS).raises("lock-timeout")
    await write(s, a, lock, key, "renewed")
    await a.send("unlock", handle=lock.id)


@in_all_modes
async def fenced_write_keeps_the_ttl(s):
    a = await s.driver()
    name, key = lock_and_key(s)
    lock = a.lock(name)
    await lock
    await write(s, a, lock, key, "first", ttl_ms=300_000)
    await write(s, a, lock, key, "second")
    await expect_ttl(s, key, 300_000)
    await a.send("unlock", handle=lock.id)


@scenario
async def former_owner_can_neither_write_nor_release(s):
    a, b = await s.driver(), await s.driver()
    name, key = lock_and_key(s)
    former = a.lock(name)
    await former
    await s.command("DEL", f"lock:{name}")
    current = b.lock(name)
    await current
    await a.send("lock_set", handle=former.id, key=key, value="late").raises("lock-lost")
    equal(await s.command("GET", key), None, "the key after the refused write")
    await a.send("unlock", handle=former.id).raises("lock-lost")
    await write(s, b, current, key, "current")
    await b.send("unlock", handle=current.id)


@in_all_modes
async def deleted_lock_is_signalled_and_not_taken_again(s):
    a = await s.driver()
    name, _ = lock_and_key(s)
    lock = a.lock(name, ttl_ms=2 * SHORT_MS)
    await lock
    await s.command("DEL", f"lock:{name}")
    await a.send("await_lost", handle=lock.id)
    await a.send("unlock", handle=lock.id).raises("lock-lost")
    equal(await s.command("EXISTS", f"lock:{name}"), 0, "the lock's key after the loss")


@scenario
async def lock_loss_is_signalled_while_a_renewal_hangs(s):
    a = await s.driver(timeout_ms=LONG_MS)
    lock = a.lock(s.name("job"), ttl_ms=SHORT_MS)
    await lock
    a.proxy.silent = True
    start = time.monotonic()
    await a.send("await_lost", handle=lock.id)
    elapsed = time.monotonic() - start
    assert elapsed < 2 * SHORT_MS / 1000, f"the loss of a lock of {SHORT_MS} ms was signalled after {elapsed:.1f} s"


# Failover

# This outlasts an election and a client's reconnection. The scenarios then wait for longer, so they depend on renewals.
FAILOVER_TTL_MS = 12_000


async def failover_driver(s):
    """A standalone Redis client has one address, so it uses a surviving node. The others must leave the killed one."""
    nodes = s.target.nodes
    if s.target.mode == "standalone" and not s.target.is_http:
        nodes = nodes[1:]
    return await s.driver(ports=[s.target.port(node) for node in nodes], lease_ms=FAILOVER_TTL_MS)


@failover
async def load_survives_the_leader(s, kill_leader):
    a = await failover_driver(s)
    first = a.get(s.key)
    load = await s.next_load()
    s.loads_return("a second load")
    await kill_leader()
    joiner = a.get(s.key)
    reply = await s.command("CACHE.GET", s.key, "FILL", LONG_MS, "WAIT", FAILOVER_TTL_MS)
    equal(reply, [None, None], "another process's read after the failover")
    load.returns("value")
    await all_return([first, joiner], "value")
    await s.expect_stored(s.key, "value")
    s.expect_loads(1)


@failover
async def lock_survives_the_leader(s, kill_leader):
    a = await failover_driver(s)
    name, key = lock_and_key(s)
    lock = a.lock(name, ttl_ms=FAILOVER_TTL_MS)
    fence = await lock
    await kill_leader()
    rival = await s.command("LOCK.ACQUIRE", name, "rival", LONG_MS, "WAIT", FAILOVER_TTL_MS)
    equal(rival, None, "a rival's fencing token after the failover")
    await write(s, a, lock, key, "after the failover")
    await a.send("unlock", handle=lock.id)
    assert await s.command("LOCK.ACQUIRE", name, "rival", LONG_MS) > fence, "the fencing token did not increase"
