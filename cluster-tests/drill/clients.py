"""RESP clients over TLS that generate load during a drill."""

import itertools
import socket
import threading
import time

from nodes import NODES

TIMEOUT = 30
# Delay before reconnecting to a failed node, in seconds.
RETRY = 0.2
END = b"+PONG\r\n"


def encode(*args):
    """Encodes a command as RESP."""
    args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)


class Client:
    """One connection."""

    def __init__(self, cluster, node):
        tcp = socket.create_connection(("127.0.0.1", cluster.node(node).resp), timeout=TIMEOUT)
        self.stream = cluster.tls_context.wrap_socket(tcp, server_hostname="localhost")
        token = cluster.tokens["app"].read_text().strip()
        if not self.send([encode("AUTH", "app", token)]).startswith(b"+OK"):
            raise OSError("authentication failed")

    def send(self, commands):
        """Sends the commands as one pipeline and returns the raw replies."""
        self.stream.sendall(b"".join(commands) + encode("PING"))
        replies = bytearray()
        while not replies.endswith(END):
            chunk = self.stream.recv(1 << 18)
            if not chunk:
                raise OSError("the node ended the connection")
            replies += chunk
        return bytes(replies.removesuffix(END))

    def close(self):
        """Closes the connection."""
        self.stream.close()


class Load:
    """A context manager: clients spread over the nodes repeatedly send `batch(iteration)` and sleep `pause` seconds."""

    def __init__(self, cluster, batch, *, clients, pause=0.0):
        self.cluster, self.batch, self.pause = cluster, batch, pause
        self.stopped = threading.Event()
        nodes = itertools.islice(itertools.cycle(NODES), clients)
        self.threads = [threading.Thread(target=self._run, args=(node,), daemon=True) for node in nodes]

    def _run(self, node):
        client = None
        for iteration in itertools.count():
            if self.stopped.is_set():
                break
            try:
                client = client or Client(self.cluster, node)
                client.send(self.batch(iteration))
            except OSError:
                client = None
                time.sleep(RETRY)
            self.stopped.wait(self.pause)
        if client:
            client.close()

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()
