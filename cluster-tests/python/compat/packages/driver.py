"""The driver of the Python package: a process that executes the requests of a test scenario with that package.

harness.py starts it as `python driver.py CONFIG`, where CONFIG is JSON that selects and configures the client. It reads
requests from stdin and prints replies, one line of JSON each. The operations are in python_driver/.
"""

import asyncio
import json
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from python_driver import over_http
from python_driver.cache import CONCURRENCY_MAX, CONFIG, LoadError, SyncDriver

import quorate

# The names under which a reply reports the errors of loads, invalidations and locks.
ERRORS = {
    LoadError: "load",
    quorate.WaitTimeout: "wait-timeout",
    quorate.CacheUnavailable: "unavailable",
    quorate.LockTimeout: "lock-timeout",
    quorate.LockLost: "lock-lost",
    quorate.Closed: "cancelled",
    over_http.Cancelled: "cancelled",
}


def create_driver():
    if CONFIG["client"] == "python-http":
        return over_http.SyncHttpDriver()
    if CONFIG["client"] == "python-http-asyncio":
        return over_http.AsyncHttpDriver()

    # The HTTP drivers start faster without redis-py.
    from python_driver import over_redis

    return over_redis.AsyncRedisDriver() if CONFIG["client"] == "redis-py-asyncio" else over_redis.SyncRedisDriver()


def describe_error(request, error):
    reply = over_http.describe_error(error)
    has_http_errors = request["op"] in over_http.CALLS or request["op"] in over_http.OTHER_OPERATIONS
    if not has_http_errors or isinstance(error, over_http.Cancelled):
        reply["error"] = next((name for kind, name in ERRORS.items() if isinstance(error, kind)), "other")
    return reply


async def execute(driver, request):
    # With `copies`, the request runs that many times concurrently, and the result is a list.
    if copies := request.pop("copies", None):
        return await asyncio.gather(*(execute(driver, request) for _ in range(copies)))

    operation = driver.call if request["op"] in over_http.CALLS else getattr(driver, request["op"])
    if isinstance(driver, SyncDriver):
        return await asyncio.to_thread(operation, request)
    return await operation(request)


async def respond(driver, request):
    try:
        reply = {"ok": await execute(driver, request)}
    except Exception as error:
        reply = describe_error(request, error)
    print(json.dumps({"id": request["id"], **reply}), flush=True)


async def serve(driver):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(CONCURRENCY_MAX))
    print(json.dumps({"ready": True}), flush=True)
    tasks, requests = set(), []
    while line := await asyncio.to_thread(sys.stdin.readline):
        # A request with `more` waits for the next one, so that they all start in one turn of the event loop.
        requests.append(json.loads(line))
        if requests[-1].get("more"):
            continue

        for request in requests:
            task = asyncio.create_task(respond(driver, request))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        requests.clear()
    # A normal exit would wait for the loaders that a scenario has left blocked.
    os._exit(0)


def main():
    driver = create_driver()
    if isinstance(driver, over_http.SyncHttpDriver):
        threading.Thread(target=asyncio.run, args=[serve(driver)]).start()
        driver.serve_cancellable_locks()
    else:
        asyncio.run(serve(driver))


main()
