"""Prepares the new network and mount namespaces of a driver, and then executes the driver. network.py starts it.

Usage: isolate.py DIRECTORY ADDRESSES COMMAND…

The files in DIRECTORY/etc replace those in /etc. ADDRESSES is a JSON list of hosts and ports. This program binds a TCP
socket to each, and a UDP socket to the port of DNS. It sends the sockets to the test through DIRECTORY/socket. A socket
stays in the namespace in which it was created, so the test can serve the driver from outside.
"""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

directory, addresses, command = Path(sys.argv[1]), json.loads(sys.argv[2]), sys.argv[3:]

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
for file in (directory / "etc").iterdir():
    subprocess.run(["mount", "--bind", file, f"/etc/{file.name}"], check=True)
# The C library would otherwise send its lookups to the machine's caching daemon.
if os.path.isdir("/var/run/nscd"):
    subprocess.run(["mount", "-t", "tmpfs", "none", "/var/run/nscd"], check=True)

dns = socket.socket(type=socket.SOCK_DGRAM)
dns.bind(("127.0.0.1", 53))
sockets = [dns, *(socket.create_server(tuple(address)) for address in addresses)]
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
    channel.connect(str(directory / "socket"))
    socket.send_fds(channel, [b"sockets"], [bound.fileno() for bound in sockets])

os.execvp(command[0], command)
