"""Starts a server in a new network namespace, and prints as JSON how each port treats each kind of client address.

Usage: unshare --map-root-user --net python probe_addresses.py COMMAND…

The namespace has only a loopback device, so no packet leaves it. The public addresses are those reserved for documentation.
"""

import json
import socket
import subprocess
import sys
import time
from pathlib import Path

NETWORK = """
link set lo up
address add 198.51.100.2/24 dev lo
address add 2001:db8:1::2/64 dev lo nodad
route add local 10.1.0.0/16 dev lo
route add local 203.0.113.0/24 dev lo
route add local 2001:db8::/32 dev lo
"""
CLIENTS = {
    "loopback": "127.0.0.1",
    "private": "10.1.2.3",
    "own subnet": "198.51.100.9",
    "own IPv6 subnet": "2001:db8:1::9",
    "public": "203.0.113.7",
    "public IPv6": "2001:db8:2::7",
}
START_SECONDS_MAX = 60


def http(request: str, header: str = "", body: str = "") -> str:
    return f"{request} HTTP/1.1\r\nHost: localhost\r\n{header}Content-Length: {len(body)}\r\n\r\n{body}"


# The port and the text of each request.
REQUESTS = {
    "redis": (6379, "PING\r\n"),
    "redis with AUTH": (6379, "AUTH default secret\r\n"),
    "redis with HELLO": (6379, "HELLO 3 AUTH default secret\r\n"),
    "cluster port": (7370, "PING\r\n"),
    "http": (7070, http("GET /v1/kv/default")),
    "http with a bearer": (7070, http("GET /v1/kv/default", "Authorization: Bearer secret\r\n")),
    "http commands": (7070, http("POST /v1/redis", body='["PING"]')),
    "http admin": (7070, http("GET /v1/tokens")),
    "health": (7070, http("GET /readyz")),
}


def verdict(source: str, port: int, request: str) -> str:
    server = "::1" if ":" in source else "127.0.0.1"
    with socket.create_connection((server, port), timeout=30, source_address=(source, 0)) as connection:
        connection.sendall(request.encode())
        line = connection.makefile().readline().strip()

    if line.startswith(("+", "%", "HTTP/1.1 200")):
        return "served"
    return "refused" if line.startswith(("-DENIED", "HTTP/1.1 403")) else line


def is_ready() -> bool:
    try:
        return all(verdict("127.0.0.1", *REQUESTS[name]) == "served" for name in ["health", "redis with AUTH"])
    except ConnectionError:
        return False


def main() -> None:
    assert Path("/proc/net/fib_trie").read_text() == "", "this is not a new network namespace"
    subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
    Path("/proc/sys/net/ipv6/ip_nonlocal_bind").write_text("1")

    with subprocess.Popen(sys.argv[1:], stdout=sys.stderr) as server:
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not is_ready():
                assert server.poll() is None and time.monotonic() < deadline, "the server has not started"
                time.sleep(0.05)

            verdicts = {
                name: {client: verdict(source, *request) for client, source in CLIENTS.items()}
                for name, request in REQUESTS.items()
            }
            print(json.dumps(verdicts))
        finally:
            server.kill()


if __name__ == "__main__":
    main()
