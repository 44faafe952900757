"""Imports of a string that is larger than the memory of the importing process."""

import struct
from pathlib import Path

import pytest

from small_hosts.host import MIB, Container
from support.cluster import Cluster, Node, Testbed
from support.processes import Process
from support.resp import Connection, call

pytestmark = pytest.mark.on_disk

OVERSIZED_BYTES = 300 * MIB
LIMIT_BYTES = 64 * MIB
LENGTH = b"\x80" + struct.pack(">I", OVERSIZED_BYTES)
DUMP_START = b"REDIS0009\x00\x06before\x01v"
# A checksum of zero is not verified.
DUMP_END = b"\x00\x05after\x01v\xff" + bytes(8)
LINES_START = b'{"key":"before","value":"v"}\n'
LINES_END = b'\n{"key":"after","value":"v"}\n'

# The bytes before and after the oversized string.
SOURCES = {
    "dumped string": (DUMP_START + b"\x00\x01k" + LENGTH, DUMP_END),
    "dumped element": (DUMP_START + b"\x01\x01k\x02" + LENGTH, b"\x01v" + DUMP_END),
    "dumped key": (DUMP_START + b"\x00" + LENGTH, b"\x01v" + DUMP_END),
    "line": (LINES_START + b'{"key":"k","value":"', b'"}' + LINES_END),
    "element in a line": (LINES_START + b'{"key":"k","type":"list","value":["', b'"]}' + LINES_END),
}


def write_source(path: Path, name: str) -> None:
    """The string is a hole in the file, so it takes no disk space."""
    before, after = SOURCES[name]
    with path.open("wb") as file:
        file.write(before)
        file.seek(OVERSIZED_BYTES, 1)
        file.write(after)


def import_in_container(node: Node, path: Path) -> str:
    command = [node.cluster.binary, "--endpoint", node.url, "import", path, "--skip-invalid"]
    process = Process(node.cluster.testbed, "import", *command)
    Container(process, 256)
    return process.start().finish()


@pytest.mark.parametrize("name", SOURCES)
def test_oversized_string_is_skipped(testbed: Testbed, name: str) -> None:
    node = Cluster(testbed, size=1, groups=1).start().node(1)
    write_source(testbed.directory / "source", name)

    output = import_in_container(node, testbed.directory / "source")
    assert "skipped: " in output and str(LIMIT_BYTES) in output, output
    assert sorted(call(node.resp, "KEYS", "*")) == ["after", "before"]


def test_oversized_string_in_utf_16_is_skipped(testbed: Testbed) -> None:
    node = Cluster(testbed, size=1, groups=1).start().node(1)
    before, after = (part.decode() for part in SOURCES["line"])
    with (testbed.directory / "source").open("wb") as file:
        file.write(f"\ufeff{before}".encode("utf-16-le"))
        file.seek(2 * OVERSIZED_BYTES, 1)
        file.write(after.encode("utf-16-le"))

    output = import_in_container(node, testbed.directory / "source")
    assert "skipped: line 2" in output and str(LIMIT_BYTES) in output, output
    assert sorted(call(node.resp, "KEYS", "*")) == ["after", "before"]


def test_first_start_reports_an_oversized_string(testbed: Testbed) -> None:
    node = Cluster(testbed, size=1, groups=1).node(1)
    node.data.mkdir()
    write_source(node.data / "dump.rdb", "dumped string")
    # Only a node without peers imports the dump in its directory.
    seeds = node.command.index("--seeds")
    del node.command[seeds : seeds + 4]
    container = Container(node, 256)

    assert node.start().wait() != 0 and container.kills() == 0
    assert f"a string has {OVERSIZED_BYTES} bytes" in node.output() and "--value-max" in node.output()


@pytest.mark.parametrize("flags", [[], ["--rdb"]], ids=["lines", "dump"])
def test_export_of_collections_above_the_limit_imports(testbed: Testbed, flags: list[str]) -> None:
    node = Cluster(testbed, size=1, groups=1).start().node(1)
    with Connection(node.resp) as connection:
        # A dump has all entries of this stream in one string.
        for _ in range(9):
            connection.call("XADD", "stream", "*", "field", b"x" * 8 * MIB)
            connection.call("RPUSH", "list", b"x" * 10 * MIB)

    path = testbed.directory / "export"
    if flags:
        node.cli("export", *flags, path)
    else:
        path.write_text(node.cli("export").stdout)
    call(node.resp, "FLUSHALL")
    node.cli("import", path)
    assert (call(node.resp, "XLEN", "stream"), call(node.resp, "LLEN", "list")) == (9, 9)
