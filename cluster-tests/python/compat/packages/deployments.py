"""Ways to run a cluster for the HTTP clients: with TLS and tokens, and with links that can be partitioned."""

import asyncio
import contextlib
import secrets
import ssl
from pathlib import Path

from support import HOST
from support.cluster import Cluster
from support.prerequisites import server_binary
from support.processes import run

# These are the rules that docs/operations/security.md recommends for an application.
APPLICATION_RULES = "~* &* +@all -@admin -flushdb -flushall +role db=default"


class Certificates:
    """A new CA, and certificates for three nodes on loopback. The flags are those of `quorate tls init`."""

    def __init__(self, directory, *flags):
        run(server_binary(), "tls", "init", directory, "--nodes", 3, *flags)
        self.directory = directory
        self.ca_file = str(directory / "ca.pem")

    def files_of(self, number):
        return self.directory / f"node-{number}.pem", self.directory / f"node-{number}.key"

    def server_context(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self.files_of(1))
        return context


def secure_cluster(testbed, certificates, flags=(), **options):
    """Returns a cluster with TLS and authentication, which has not been started. The options are those of `Cluster`."""
    token, token_file = secrets.token_urlsafe(32), testbed.directory / "root-token"
    token_file.touch(0o600)
    token_file.write_text(token)

    flags = ["--tls-ca", certificates.ca_file, "--auth", "--root-token-file", token_file, *flags]
    tls = ssl.create_default_context(cafile=certificates.ca_file)
    cluster = Cluster(testbed, flags=flags, tls=tls, token=token, **options)
    for node in cluster.nodes:
        certificate, key = certificates.files_of(node.id)
        node.command += ["--tls-cert", certificate, "--tls-key", key]
    return cluster


def application_token(cluster):
    """Creates a token without the right to manage the cluster, and returns it when every node has it."""
    created = cluster.node(1).api("POST", "/v1/tokens", {"name": "app", "allow": [APPLICATION_RULES]})
    for node in cluster.nodes:
        node.await_success("GET", f"/v1/tokens/{created['id']}")
    return created["token"]


def owns_port(process, port):
    """Returns whether the process has a TCP socket with this local port."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    # Column 1 is the local address, with the port in hex, and column 9 is the socket's inode.
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for descriptor in Path(f"/proc/{process.popen.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if str(descriptor.readlink()) in sockets:
                return True
    return False


class PeerLinks:
    """Proxies on the nodes' peer addresses, which can cut one node off from the others without any privileges.

    Like a real partition, the cut sends no error, and the delayed bytes arrive when it heals.
    """

    def __init__(self, cluster, victim):
        self.cluster = cluster
        self.victim = victim
        self.healed = asyncio.Event()
        self.healed.set()
        self.servers = []
        self.tasks = set()

    async def start(self):
        """Makes the nodes advertise the proxies, so it must be called before they start."""
        addresses = []
        for node in self.cluster.nodes:
            server = await asyncio.start_server(lambda *streams, node=node: self.serve(node, *streams), HOST, 0)
            self.servers.append(server)
            addresses.append(f"{HOST}:{server.sockets[0].getsockname()[1]}")

        for node, address in zip(self.cluster.nodes, addresses):
            node.command[node.command.index("--seeds") + 1] = ",".join(addresses)
            node.command += ["--advertise-peer", address]

    async def serve(self, node, reader, writer):
        self.tasks.add(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.CancelledError):
            # The victim's own connections must be cut too, because its peers would use them in reverse.
            source_port = writer.get_extra_info("peername")[1]
            can_be_cut = node is self.victim or owns_port(self.victim, source_port)

            node_reader, node_writer = await asyncio.open_connection(HOST, node.peer)
            await asyncio.gather(self.pump(reader, node_writer, can_be_cut), self.pump(node_reader, writer, can_be_cut))

    async def pump(self, reader, writer, can_be_cut):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while True:
                data = await reader.read(1 << 16)
                if can_be_cut:
                    await self.healed.wait()
                if not data:
                    return
                writer.write(data)
                await writer.drain()

    def close(self):
        for server in self.servers:
            server.close()
        for task in self.tasks:
            task.cancel()
