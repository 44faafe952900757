"""Programs that use the synchronous client under gevent, with TLS.

Usage: greenlets.py FUNCTION patch-first|import-first NODE_PORT CA_FILE TOKEN KEY

The client reaches the node through a relay that runs in greenlets of the same thread. If a handshake or any other wait
blocks that thread, the relay stops too, and the call fails.
"""

import contextlib
import importlib
import socket
import sys

import gevent
from gevent import monkey
from gevent.event import Event

FUNCTION, ORDER, NODE_PORT, CA_FILE, TOKEN, KEY = sys.argv[1:]
HOST = "127.0.0.1"
# A busy machine must cause neither a timeout nor a hedge.
SECONDS_MAX = 20

if ORDER == "import-first":
    importlib.import_module("quorate")
monkey.patch_all()
quorate = importlib.import_module("quorate")


class Relay:
    """Forwards connections to the node while `is_open` is set. It sets `has_delayed` when it holds bytes back."""

    def __init__(self):
        self.is_open = Event()
        self.is_open.set()
        self.has_delayed = Event()
        self.listener = socket.create_server((HOST, 0), backlog=1024)
        gevent.spawn(self.serve)

    def serve(self):
        while True:
            client, _ = self.listener.accept()
            node = socket.create_connection((HOST, int(NODE_PORT)))
            gevent.spawn(self.pump, client, node)
            gevent.spawn(self.pump, node, client)

    def pump(self, source, destination):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if not self.is_open.is_set():
                    self.has_delayed.set()
                    self.is_open.wait()
                destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)

    def client(self, **options):
        endpoint = f"https://{HOST}:{self.listener.getsockname()[1]}"
        return quorate.Client(
            endpoint, ca_file=CA_FILE, token=TOKEN, timeout=SECONDS_MAX, hedge_delay=SECONDS_MAX, **options
        )


def increment_concurrently(clients):
    calls = [gevent.spawn(client.increment, KEY) for client in clients]
    assert sorted(call.get() for call in calls) == list(range(1, len(calls) + 1))


def one_client():
    client = Relay().client()
    increment_concurrently([client] * 100)

    # This value needs many TLS records in each direction.
    value = "x" * 500_000
    client.set(KEY, value)
    assert client.get(KEY).value == value


def two_clients():
    relay = Relay()
    increment_concurrently([relay.client(), relay.client()] * 10)


def one_connection():
    """A greenlet is no signal handler, although it shares the thread, so it can wait for the connection."""
    increment_concurrently([Relay().client(max_connections=1)] * 100)


def killed_call():
    """A call that is killed must free its connection, and its response must not reach the next call."""
    relay = Relay()
    client = relay.client(max_connections=1)
    client.set(KEY, "value")

    relay.is_open.clear()
    call = gevent.spawn(client.get, f"{KEY}:missing")
    relay.has_delayed.wait()
    call.kill()

    relay.is_open.set()
    assert client.get(KEY).value == "value"


globals()[FUNCTION]()
