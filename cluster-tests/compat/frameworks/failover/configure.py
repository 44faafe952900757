"""Writes the configuration files in the high-availability guide to a directory, with the addresses of the test's nodes.

Usage: configure.py DIRECTORY HAPROXY_PORT STANDALONE,CLUSTER,HTTP…      (the ports of each node)
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
sys.path.insert(0, str(ROOT / "cluster-tests/docs"))
import pages

DEFAULT_PORTS = ("7270", "7370", "7070")

directory, haproxy_port, *nodes = sys.argv[1:]


def localise(address):
    """Rewrites a host name and the default ports that follow it."""
    ports = dict(zip(DEFAULT_PORTS, nodes[int(address[1]) - 1].split(",")))
    return "127.0.0.1" + re.sub(r"\d+", lambda port: ports[port[0]], address[2])


Path(directory).mkdir()
for step in pages.steps((ROOT / "docs/operations/high-availability.md").read_text()):
    if "file" in step.options:
        text = re.sub(r"\bnode(\d)(\D+\d+(?: check port \d+)?)", localise, step.text)
        Path(directory, step.options["file"]).write_text(text.replace("bind :6379", f"bind 127.0.0.1:{haproxy_port}"))
