"""Programs that use the synchronous client at awkward moments in the life of a process.

Usage: programs.py FUNCTION ENDPOINT KEY [ARGUMENT…]

Python ignores an exception in `__del__`, in an exit handler and in a thread. The programs therefore increment KEY, and
the test reads it from the node. A program that chooses the number of its increments prints that number.
"""

import atexit
import ctypes
import gc
import itertools
import os
import signal
import sys
import threading
from pathlib import Path

import quorate

FUNCTION, ENDPOINT, KEY, *ARGUMENTS = sys.argv[1:]
PACKAGE = str(Path(quorate.__file__).parent)
# A wait of this many seconds outlasts the test, so neither a timeout nor a hedge can end a deadlock.
LONG = 500

# The interpreter finalizes these objects when it exits.
survivors = []


class Finalized:
    """Increments the key in `__del__`. It uses no global name, because those may be gone at exit."""

    def __init__(self, client):
        self.client = client
        self.key = KEY

    def __del__(self):
        self.client.increment(self.key)


def patient_client(max_connections="default"):
    limit = {} if max_connections == "default" else {"max_connections": int(max_connections)}
    return quorate.Client(ENDPOINT, timeout=LONG, hedge_delay=LONG, **limit)


def prevent_threads():
    """No address space can hold a stack of this size. Unlike RLIMIT_NPROC, that also applies to root."""
    threading.stack_size(1 << 60)
    try:
        threading.Thread().start()
    except RuntimeError:
        return
    raise AssertionError("a thread has started")


def exit_with_suspended_watch():
    client = quorate.Client(ENDPOINT)

    def changes():
        with client.watch(KEY) as watch:
            client.increment(KEY)
            yield from watch

    survivors.append(changes())
    assert next(survivors[0]).key == KEY


def exit_while_daemon_thread_watches():
    client = quorate.Client(ENDPOINT)
    has_seen_change = threading.Event()

    def follow():
        with client.watch(KEY) as watch:
            client.increment(KEY)
            for _ in watch:
                has_seen_change.set()

    threading.Thread(target=follow, daemon=True).start()
    has_seen_change.wait()


def call_in_del_at_exit():
    client = quorate.Client(ENDPOINT)
    client.get(KEY)
    survivors.append(Finalized(client))


def first_call_in_del_at_exit():
    survivors.append(Finalized(quorate.Client(ENDPOINT)))


def first_call_in_atexit():
    atexit.register(quorate.Client(ENDPOINT).increment, KEY)


def first_call_after_main_thread():
    client = quorate.Client(ENDPOINT)

    def call_later():
        threading.main_thread().join()
        client.increment(KEY)

    threading.Thread(target=call_later).start()


def first_call_without_threads():
    prevent_threads()
    quorate.Client(ENDPOINT).increment(KEY)


def call_in_del_during_collection():
    """Each threshold makes the garbage collector run at another allocation of a call, in whichever thread makes it."""
    client = patient_client()
    thresholds = range(1, 100)

    for threshold in thresholds:
        gc.collect(0)
        garbage = Finalized(client)
        garbage.cycle = garbage
        del garbage

        gc.set_threshold(threshold)
        client.get(KEY)
        gc.set_threshold(700)

    gc.collect()
    print(len(thresholds))


def call_in_signal_handler(max_connections):
    """The test sends the signal while the read is in flight, and delays its response until the increment."""
    client = patient_client(max_connections)
    signal.signal(signal.SIGUSR1, lambda *_: client.increment(KEY))
    assert client.get(KEY).value == 1


def increment_with_signal(client, position):
    """Raises a signal before the line of the package that runs at this position. Returns whether there was one."""
    lines = 0

    def trace(frame, event, _):
        nonlocal lines
        if not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        if event == "line":
            lines += 1
            if lines == position:
                signal.raise_signal(signal.SIGUSR1)
        return trace

    sys.settrace(trace)
    client.increment(KEY)
    sys.settrace(None)
    return lines >= position


def call_in_signal_handler_at_every_line(max_connections):
    """Each client is new, so the signal also interrupts its lookup, its dial and its probe for the cluster time."""
    results = []
    signal.signal(signal.SIGUSR1, lambda *_: results.append(client.increment(KEY)))

    for position in itertools.count(1):
        with patient_client(max_connections) as client:
            if not increment_with_signal(client, position):
                break

    assert len(results) == position - 1 > 0
    print(position + len(results))


def fork_without_hooks():
    """Forks as a server in C does, without the functions of `os.register_at_fork`."""
    client = quorate.Client(ENDPOINT, hedge_delay=LONG)
    client.increment(KEY)

    child = ctypes.PyDLL(None).fork()
    if child == 0:
        client.increment(KEY)
        client.close()
        os._exit(0)

    assert os.waitpid(child, 0) == (child, 0)
    client.increment(KEY)


def hedge(silent_endpoint, threads):
    attempts, other_threads = [], set()
    if threads == "prevented":
        prevent_threads()
    # Every new thread calls this function, so even one that has ended is noticed.
    threading.setprofile(lambda *_: other_threads.add(threading.current_thread()))

    client = quorate.Client([silent_endpoint, ENDPOINT], on_attempt=attempts.append)
    assert client.get(KEY) is None
    assert ("hedge", 404) in [(attempt.kind, attempt.result) for attempt in attempts], attempts
    assert not other_threads, other_threads

    client.increment(KEY)


globals()[FUNCTION](*ARGUMENTS)
