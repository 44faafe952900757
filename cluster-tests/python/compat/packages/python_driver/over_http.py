"""The operations of driver.py for the Python package's two HTTP clients, synchronous and asyncio.

The `read_*` functions convert a scenario's JSON request into the client's arguments, and the `write_*` functions
convert the client's result into JSON.
"""

import asyncio
import contextlib
import itertools
import json
import queue
import signal
import threading
from base64 import b64decode, b64encode
from concurrent.futures import Future

import quorate
import quorate.asyncio
from python_driver.cache import CONFIG, AsyncDriver, SyncDriver, load, seconds


class Cancelled(Exception):
    """`cancel_lock` has ended a read, or the wait of a lock request."""


# The reports of the attempt hook, oldest first.
ATTEMPTS: list[quorate.Attempt] = []


def client_options():
    names = ("namespace", "token", "ca_file", "cert_file", "key_file", "discovery")
    options = {name: CONFIG[name] for name in names if CONFIG.get(name)}
    options |= {name: CONFIG[name] for name in ("max_connections", "share_reads") if CONFIG.get(name) is not None}
    if CONFIG.get("attempt_hook"):
        options["on_attempt"] = ATTEMPTS.append
    return options | seconds(CONFIG, "timeout", "hedge_delay", "lease", "load_max")


def client_for_lock(client, request):
    """Returns a new client of the same class if the request names a namespace."""
    if "namespace" not in request:
        return client
    return type(client)(CONFIG["endpoints"], **client_options() | {"namespace": request["namespace"]})


def with_lock(request, locks):
    """Replaces the handle in the field `lock` of a fenced write with its lock."""
    return request | {"lock": locks[request["lock"]][0]} if "lock" in request else request


def describe_error(error):
    if isinstance(error, quorate.Refused):
        name = error.type or f"http-{error.status}"
    elif isinstance(error, quorate.Unreachable):
        name = "unreachable"
    elif isinstance(error, quorate.Timeout):
        name = "timeout"
    elif isinstance(error, quorate.DecodeError):
        name = "decode"
    else:
        name = "invalid" if isinstance(error, (TypeError, ValueError)) else "other"

    outcome = {"outcome": error.outcome} if getattr(error, "outcome", None) else {}
    return {"error": name, "message": f"{type(error).__name__}: {error}", **outcome}


def read_key(key):
    return key if isinstance(key, str) else b64decode(key["b64"])


def write_key(key):
    return key if isinstance(key, str) else {"b64": b64encode(key).decode()}


def read_value(value):
    if "b64" in value:
        return b64decode(value["b64"])
    return json.loads(value["json"]) if "json" in value else value["text"]


def write_value(value):
    if isinstance(value, bytes):
        return {"b64": b64encode(value).decode()}
    if isinstance(value, str):
        return {"text": value}
    return {"json": json.dumps(value, separators=(",", ":"), ensure_ascii=False)}


def read_arguments(request):
    """Returns the arguments of a method for one key, or of the corresponding operation."""
    arguments = {"key": read_key(request["key"]), **seconds(request, "ttl", "timeout")}
    unconverted = ("keep_ttl", "tags", "if_absent", "if_present", "lock", "consistency")
    arguments |= {name: request[name] for name in unconverted if request.get(name)}
    arguments |= {name: int(request[name]) for name in ("by", "version", "if_version") if request.get(name) is not None}
    if "value" in request:
        arguments["value"] = read_value(request["value"])
    return arguments


def read_operations(operations):
    classes = {
        "get": quorate.Get,
        "set": quorate.Set,
        "delete": quorate.Delete,
        "incr": quorate.Increment,
        "touch": quorate.Touch,
    }
    return [classes[operation["op"]](**read_arguments(operation)) for operation in operations]


def read_transaction(request):
    compare = [
        quorate.Compare(**read_arguments(part), present=part.get("present")) for part in request.get("compare", [])
    ]
    return {
        "compare": compare,
        "then": read_operations(request.get("then", [])),
        "otherwise": read_operations(request.get("else", [])),
        "lock": request.get("lock"),
        **seconds(request, "timeout"),
    }


def write_result(result):
    match result:
        case None | bool():
            return result
        case int():
            return str(result)
        case quorate.Entry(key, value, version, expires_in_ms):
            return {
                "key": write_key(key),
                "value": write_value(value),
                "version": str(version),
                "expires_in_ms": expires_in_ms,
            }
        case quorate.Written(version, created):
            return {"version": str(version), "created": created}
        case list():
            return [
                describe_error(item) if isinstance(item, Exception) else {"ok": write_result(item)} for item in result
            ]
        case quorate.TransactionResult(succeeded, results):
            return {"succeeded": succeeded, "results": write_result(results)}
        case quorate.Voters(leader, voters):
            return {"leader": leader, "voters": voters}
    raise AssertionError(f"unexpected result {result!r}")


def write_event(event):
    fields = {"type": event.type}
    if event.key is not None:
        fields["key"] = write_key(event.key)
    if event.version is not None:
        fields["version"] = str(event.version)
    if event.entry is not None:
        fields["value"] = write_value(event.entry.value)
    if event.large:
        fields["large"] = True
    return fields


def write_attempt(attempt: quorate.Attempt) -> dict[str, object]:
    has_failed = isinstance(attempt.result, str) and attempt.result != "cancelled"
    result = "failed" if has_failed else attempt.result
    return {"kind": attempt.kind, "result": result, "duration_ms": attempt.duration * 1000}


def scan_arguments(request):
    page_size = {"page_size": request["page_size"]} if request.get("page_size") is not None else {}
    return {"prefix": read_key(request["prefix"]), **page_size, **seconds(request, "timeout")}


def debug_strings(client):
    """Prints the client, and its attributes and theirs."""
    attributes = [vars(value) for value in vars(client).values() if hasattr(value, "__dict__")]
    return f"{client} {client!r} {vars(client)} {attributes}"


# These operations are one call, whose result is converted by `write_result`. With asyncio, the call is awaited first.
CALLS = {
    "kv_get": lambda client, request: client.get(**read_arguments(request)),
    "kv_set": lambda client, request: client.set(**read_arguments(request)),
    "kv_delete": lambda client, request: client.delete(**read_arguments(request)),
    "kv_cas": lambda client, request: client.compare_and_swap(**read_arguments(request)),
    "kv_incr": lambda client, request: client.increment(**read_arguments(request)),
    "kv_touch": lambda client, request: client.touch(**read_arguments(request)),
    "kv_batch": lambda client, request: client.batch(
        read_operations(request["operations"]), **seconds(request, "timeout")
    ),
    "kv_txn": lambda client, request: client.transaction(**read_transaction(request)),
    "voters": lambda client, request: client.voters(request["group"]),
}
# These are the other operations whose errors `describe_error` names. For all remaining ones, such as loads
# and locks, driver.py uses the same error names as with redis-py.
OTHER_OPERATIONS = {"kv_scan", "watch", "watch_next", "watch_close", "invalidate_prefix", "add_voter", "remove_voter"}


class SyncHttpDriver(SyncDriver):
    def __init__(self):
        self.client = quorate.Client(CONFIG["endpoints"], **client_options())
        self.watches = {}
        self.cancellable_locks = queue.SimpleQueue()
        super().__init__(self.client)

    def call(self, request):
        return write_result(CALLS[request["op"]](self.client, with_lock(request, self.locks)))

    def lock(self, request):
        if not request.get("cancellable"):
            return self.lock_with(client_for_lock(self.client, request), request)

        self.cancellable_locks.put((request, fence := Future()))
        return fence.result()

    def serve_cancellable_locks(self):
        """Executes these requests one by one in the main thread, which alone can get a KeyboardInterrupt."""
        signal.signal(signal.SIGUSR1, signal.default_int_handler)
        while True:
            request, fence = self.cancellable_locks.get()
            try:
                fence.set_result(self.lock_with(client_for_lock(self.client, request), request))
            except KeyboardInterrupt:
                fence.set_exception(Cancelled())
            except Exception as error:
                fence.set_exception(error)

    def cancel_lock(self, request):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return True

    def close(self, request):
        self.client.close()
        return True

    def read(self, key):
        return self.client.get(key).value

    def delete(self, request):
        for key in request["keys"]:
            self.client.delete(key)
        return True

    def plain_get(self, request):
        if (entry := self.client.get(request["key"])) is not None:
            return entry.value
        value = load(request)
        self.client.set(request["key"], value, **seconds(request, "ttl"))
        return value

    def kv_scan(self, request):
        return [write_result(entry) for entry in self.client.scan(**scan_arguments(request))]

    def watch(self, request):
        self.watches[request["id"]] = contextlib.ExitStack().enter_context(
            self.client.watch(read_key(request["prefix"]))
        )
        return True

    def watch_next(self, request):
        return [write_event(event) for event in itertools.islice(self.watches[request["handle"]], request["count"])]

    def watch_close(self, request):
        self.watches.pop(request["handle"]).close()
        return True

    def invalidate_prefix(self, request):
        self.client.invalidate_prefix(read_key(request["prefix"]), **seconds(request, "timeout"))
        return True

    def add_voter(self, request):
        self.client.add_voter(request["group"], request["node"], **seconds(request, "timeout"))
        return True

    def remove_voter(self, request):
        self.client.remove_voter(request["group"], request["node"], **seconds(request, "timeout"))
        return True

    def attempts(self, request):
        return [write_attempt(attempt) for attempt in ATTEMPTS]

    def debug_strings(self, request):
        return debug_strings(self.client)

    def resources(self, request):
        # The driver's own pool keeps its idle threads, so only those of the package count.
        threads = [thread for thread in threading.enumerate() if thread.name.startswith("quorate")]
        return {"tasks": len(threads)}


class AsyncHttpDriver(AsyncDriver):
    def __init__(self):
        self.client = quorate.asyncio.Client(CONFIG["endpoints"], **client_options())
        self.watches = {}
        self.cancellable_tasks = {}
        super().__init__(self.client)

    async def call(self, request):
        call = CALLS[request["op"]](self.client, with_lock(request, self.locks))
        return write_result(await (self.cancellable(request, call) if request.get("cancellable") else call))

    async def lock(self, request):
        return await self.cancellable(request, self.lock_with(client_for_lock(self.client, request), request))

    async def cancellable(self, request, call):
        self.cancellable_tasks[request["id"]] = asyncio.current_task()
        try:
            return await call
        except asyncio.CancelledError:
            raise Cancelled from None

    async def cancel_lock(self, request):
        return self.cancellable_tasks[request["handle"]].cancel()

    async def close(self, request):
        await self.client.aclose()
        return True

    async def read(self, key):
        return (await self.client.get(key)).value

    async def delete(self, request):
        for key in request["keys"]:
            await self.client.delete(key)
        return True

    async def plain_get(self, request):
        if (entry := await self.client.get(request["key"])) is not None:
            return entry.value
        value = await asyncio.to_thread(load, request)
        await self.client.set(request["key"], value, **seconds(request, "ttl"))
        return value

    async def kv_scan(self, request):
        return [write_result(entry) async for entry in self.client.scan(**scan_arguments(request))]

    async def watch(self, request):
        watch = self.client.watch(read_key(request["prefix"]))
        self.watches[request["id"]] = await contextlib.AsyncExitStack().enter_async_context(watch)
        return True

    async def watch_next(self, request):
        watch = self.watches[request["handle"]]
        return [write_event(await anext(watch)) for _ in range(request["count"])]

    async def watch_close(self, request):
        await self.watches.pop(request["handle"]).aclose()
        return True

    async def invalidate_prefix(self, request):
        await self.client.invalidate_prefix(read_key(request["prefix"]), **seconds(request, "timeout"))
        return True

    async def add_voter(self, request):
        await self.client.add_voter(request["group"], request["node"], **seconds(request, "timeout"))
        return True

    async def remove_voter(self, request):
        await self.client.remove_voter(request["group"], request["node"], **seconds(request, "timeout"))
        return True

    async def attempts(self, request):
        return [write_attempt(attempt) for attempt in ATTEMPTS]

    async def debug_strings(self, request):
        return debug_strings(self.client)

    async def resources(self, request):
        return {"tasks": len(asyncio.all_tasks())}
