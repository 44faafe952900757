"""A pipelining RESP2 and RESP3 client that preserves every detail of a reply.

A bulk string is `bytes`. An aggregate is a list whose first item is its type character: `['*', b'a']`. Any other reply is
its line as `str`, with the type character: `':1'`, `'-ERR syntax error'`, `'$-1'`, `',1.5'`.
"""

import socket

REPLY_TIMEOUT_SECONDS = 60
SHOWN_BYTES_MAX = 600


class Connection:
    def __init__(self, name, port, pipelines=True):
        self.name = name
        self.pipelines = pipelines
        self.socket = socket.create_connection(("127.0.0.1", port), REPLY_TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def call(self, request):
        self.socket.sendall(request)
        return self.read()

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError(f"{self.name} closed the connection")
        kind = chr(line[0])
        if kind not in "$*~%" or line[1:2] == b"-":
            return line[:-2].decode("latin-1")
        length = int(line[1:])
        if kind == "$":
            return self.input.read(length + 2)[:-2]
        return [kind] + [self.read() for _ in range(2 * length if kind == "%" else length)]


def execute(connections, commands):
    """Sends the commands to all servers, as one pipeline where that is enabled. Returns the replies of each server."""
    requests = [b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in command) for command in commands]
    for connection in connections:
        if connection.pipelines:
            connection.socket.sendall(b"".join(requests))
    return [[connection.read() if connection.pipelines else connection.call(request) for request in requests] for connection in connections]


def is_error(reply):
    return isinstance(reply, str) and reply.startswith("-")


def is_null(reply):
    return reply in ("$-1", "*-1", "_")


def show_command(command):
    """Formats a command so that it can be pasted into redis-cli."""
    return " ".join(quote(argument) for argument in command)


def quote(argument):
    if argument and all(32 < byte < 127 and byte not in b"\"'\\" for byte in argument):
        return argument.decode()
    escaped = (chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in argument)
    return '"' + "".join(escaped) + '"'


def show_reply(reply):
    text = repr(reply)
    return text if len(text) <= SHOWN_BYTES_MAX else text[:SHOWN_BYTES_MAX] + "…"
