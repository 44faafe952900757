"""RESP clients over TLS that generate load during a drill."""

import itertools
import threading
import time

from drill.nodes import NODES
from support.resp import Connection, ReplyError

# Delay before reconnecting to a failed node, in seconds.
RETRY = 0.2


def connect(cluster, node):
    connection = Connection(cluster.node(node).resp, tls=cluster.tls)
    connection.call("AUTH", "app", cluster.tokens["app"].read_text().strip())
    return connection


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
                client = client or connect(self.cluster, node)
                client.pipeline_exact(self.batch(iteration))
            except (OSError, ReplyError):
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
