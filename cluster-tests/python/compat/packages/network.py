"""A network namespace for one driver, in which the system's resolver queries a scripted DNS server.

Only the driver runs in the namespace. The DNS server, the endpoints of endpoint.py and the origin run in the test's
process, on sockets that isolate.py has created in the namespace.
"""

import asyncio
import collections
import json
import os
import socket
import struct
import sys
import tempfile
from pathlib import Path

from compat.packages.endpoint import Endpoint
from support import HOST

PORT = 7070
# The C library sorts addresses by the prefix that they share with 127.0.0.1. These tie, so they keep their order.
ADDRESSES = ["127.0.0.16", "127.0.0.17", "127.0.0.18", "127.0.0.19"]
UNSHARE = ["unshare", "--net", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
ETC = {
    # The resolver never repeats a query, so each query for an IPv4 address is one lookup of the client. After
    # an unknown name, it tries the search domain, which must not be the root, or it would query the same name again.
    "resolv.conf": "nameserver 127.0.0.1\nsearch invalid\noptions attempts:1 timeout:30\n",
    "nsswitch.conf": "hosts: files dns\n",
}

# These are from RFC 1035.
HEADER_BYTES = 12
TYPE_A, CLASS_IN = 1, 1
RESPONSE_FLAGS, NAME_ERROR = 0x8580, 3
POINTER_TO_QUESTION = 0xC000 | HEADER_BYTES


class DnsServer(asyncio.DatagramProtocol):
    """`records` has the addresses of each known name, and `lookups` counts the lookups of each name."""

    def __init__(self):
        self.records = {}
        self.lookups = collections.Counter()
        self.delayed = {}

    def delay(self, name):
        """Sends no response for this name until `release`."""
        self.delayed[name] = []

    def release(self, name):
        for query, sender in self.delayed.pop(name):
            self.respond(query, sender)

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, query, sender):
        name, record_type, _ = read_question(query)
        if record_type == TYPE_A:
            self.lookups[name] += 1

        if name in self.delayed:
            self.delayed[name].append((query, sender))
        else:
            self.respond(query, sender)

    def respond(self, query, sender):
        name, record_type, question = read_question(query)
        flags = RESPONSE_FLAGS if name in self.records else RESPONSE_FLAGS | NAME_ERROR
        addresses = self.records.get(name, []) if record_type == TYPE_A else []

        response = query[:2] + struct.pack("!5H", flags, 1, len(addresses), 0, 0) + question
        for address in addresses:
            response += struct.pack("!3HIH", POINTER_TO_QUESTION, TYPE_A, CLASS_IN, 0, 4) + socket.inet_aton(address)
        self.transport.sendto(response, sender)


def read_question(query):
    """Returns the name and the record type of a query, and the bytes of its question."""
    labels, offset = [], HEADER_BYTES
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode())
        offset += 1 + length

    [record_type] = struct.unpack_from("!H", query, offset + 1)
    return ".".join(labels).lower(), record_type, query[HEADER_BYTES : offset + 5]


async def isolated_client(s, names, tls=None, **settings):
    """Starts a driver for the endpoints `names`. Returns it, its DNS server, and an endpoint at each of `ADDRESSES`.

    `s` is a `Scenario` of harness.py, and `tls` is the `SSLContext` of the endpoints.
    """
    origin = s.target.origin
    addresses = [(HOST, origin.port), *((address, PORT) for address in ADDRESSES)]

    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.bind(f"{directory}/socket")
        Path(directory, "etc").mkdir()
        for name, text in ETC.items():
            Path(directory, "etc", name).write_text(text)

        launcher = [*UNSHARE, sys.executable, Path(__file__).with_name("isolate.py"), directory, json.dumps(addresses)]
        driver = await s.driver(endpoints=names, launcher=launcher, **settings)
        # The sockets were sent before the driver started, so this does not block.
        _, descriptors, _, _ = socket.recv_fds(channel, 100, 1 + len(addresses))
    dns_socket, origin_listener, *listeners = (socket.socket(fileno=descriptor) for descriptor in descriptors)

    transport, dns = await asyncio.get_running_loop().create_datagram_endpoint(DnsServer, sock=dns_socket)
    s.servers += [transport, await asyncio.start_server(origin.serve, sock=origin_listener)]

    endpoints = []
    for listener in listeners:
        endpoint = Endpoint(s.target.nodes[0].http, tls=tls)
        await endpoint.start(listener)
        s.servers.append(endpoint)
        endpoints.append(endpoint)
    return driver, dns, endpoints
