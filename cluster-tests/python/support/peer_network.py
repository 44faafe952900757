"""Routes the peer connections of a cluster through proxies, which can cut a node off without any privilege."""

import contextlib
import os
import socket
import threading
from pathlib import Path

from support import HOST
from support.cluster import Cluster, Node
from support.processes import free_port


def local_ports(node: Node) -> set[int]:
    """Returns the local ports of the TCP sockets of a node's process."""
    # Another thread may stop the node meanwhile.
    if not (process := node.popen):
        return set()

    names = set()
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                names.add(os.readlink(descriptor))

    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {int(row[1].split(":")[1], 16) for row in rows if f"socket:[{row[9]}]" in names}


class PeerNetwork:
    """Create it before the cluster starts. As in TCP, the data that a partition holds up arrives when it heals."""

    def __init__(self, cluster: Cluster) -> None:
        self.nodes = cluster.nodes
        self.connected = {node.id: threading.Event() for node in self.nodes}
        # For each open connection, the caller's port and the nodes that are known to be its ends.
        self.links: dict[socket.socket, tuple[int, list[Node]]] = {}
        self.heal()
        cluster.testbed.callback(self.heal)

        addresses = {node.id: (HOST, free_port()) for node in self.nodes}
        seeds = ",".join(f"{host}:{port}" for host, port in addresses.values())
        for node in self.nodes:
            listener = cluster.testbed.enter_context(socket.create_server(addresses[node.id]))
            cluster.testbed.callback(listener.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=self.accept, args=(listener, node), daemon=True).start()
            node.command[node.command.index("--seeds") + 1] = seeds
            node.command += ["--advertise-peer", "{}:{}".format(*addresses[node.id])]

    def isolate(self, node: Node) -> None:
        self.connected[node.id].clear()
        self.find_isolated_callers()

    def find_isolated_callers(self) -> None:
        """Only a partition needs the callers. On a busy machine, finding all would make the handshakes time out."""
        for node in self.nodes:
            if not self.connected[node.id].is_set():
                links, ports = list(self.links.values()), local_ports(node)
                for port, ends in links:
                    if port in ports and node not in ends:
                        ends.append(node)

    def heal(self) -> None:
        for connected in self.connected.values():
            connected.set()

    def accept(self, listener: socket.socket, target: Node) -> None:
        with contextlib.suppress(OSError):
            while True:
                caller, (_, port) = listener.accept()
                threading.Thread(target=self.relay, args=(caller, port, target), daemon=True).start()

    def relay(self, caller: socket.socket, port: int, target: Node) -> None:
        ends = [target]
        self.links[caller] = port, ends
        self.find_isolated_callers()

        with caller, contextlib.suppress(OSError), socket.create_connection((HOST, target.peer)) as callee:
            back = threading.Thread(target=self.copy, args=(callee, caller, ends), daemon=True)
            back.start()
            self.copy(caller, callee, ends)
            back.join()
        del self.links[caller]

    def copy(self, source: socket.socket, sink: socket.socket, ends: list[Node]) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.await_link(ends)
                sink.sendall(data)

        self.await_link(ends)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def await_link(self, ends: list[Node]) -> None:
        for node in ends:
            self.connected[node.id].wait()
