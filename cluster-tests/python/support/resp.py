"""The RESP client of the suites and the benchmark scripts. Unlike a client library, it never retries a command."""

import contextlib
import socket

from support import HOST

REPLY_SECONDS_MAX = 60


class ReplyError(Exception):
    """An error reply."""


def bulk(value):
    value = value if isinstance(value, bytes) else str(value).encode()
    return b"$%d\r\n%b\r\n" % (len(value), value)


def encode(*arguments, count=0, body=b""):
    """Encodes a command. `body` contains `count` further arguments that are already encoded."""
    return b"".join([b"*%d\r\n" % (len(arguments) + count), *map(bulk, arguments), body])


def decode(reply, text=False):
    """Converts the result of `read_exact` for RESP2 to Python values. Raises `ReplyError` if it contains an error."""
    if isinstance(reply, bytes):
        return reply.decode() if text else reply
    if isinstance(reply, list):
        return [decode(item, text) for item in reply[1:]]
    if is_error(reply):
        raise ReplyError(reply[1:])
    if is_null(reply):
        return None
    return int(reply[1:]) if reply.startswith(":") else reply[1:]


def is_error(reply):
    return isinstance(reply, str) and reply.startswith("-")


def is_null(reply):
    return reply in ("$-1", "*-1", "_")


class Connection(contextlib.AbstractContextManager):
    """With `text`, bulk strings are decoded. `tls` is an `SSLContext`, which verifies the name `tls_name`."""

    def __init__(self, port, host=HOST, *, text=False, tls=None, tls_name="localhost"):
        self.port = port
        self.text = text
        self.socket = socket.create_connection((host, port), REPLY_SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=tls_name)
        self.input = self.socket.makefile("rb")

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.input.close()
        self.socket.close()

    def send(self, encoded):
        self.socket.sendall(encoded)

    def read_line(self):
        line = self.input.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError(f"the server on port {self.port} closed the connection")
        return line[:-2].decode("latin-1")

    def read_bytes(self, length):
        data = self.input.read(length)
        if len(data) < length:
            raise ConnectionError(f"the server on port {self.port} closed the connection within a reply")
        return data

    def read_exact(self):
        """Returns a RESP2 or RESP3 reply with every detail.

        A bulk string is `bytes`. An aggregate is a list whose first item is its type character: `['*', b'a']`. Any
        other reply is its line as `str`, with the type character: `':1'`, `'-ERR syntax error'`, `'$-1'`, `',1.5'`.
        """
        line = self.read_line()
        kind = line[0]
        if kind not in "$*~%" or line[1] == "-":
            return line
        length = int(line[1:])
        if kind == "$":
            return self.read_bytes(length + 2)[:-2]
        return [kind] + [self.read_exact() for _ in range(2 * length if kind == "%" else length)]

    def read(self):
        return decode(self.read_exact(), self.text)

    def request(self, encoded):
        self.send(encoded)
        return self.read()

    def call(self, *arguments):
        return self.request(encode(*arguments))

    def pipeline_exact(self, commands):
        """Sends the commands in one write. Returns the replies as `read_exact` does, including errors."""
        self.send(b"".join(encode(*command) for command in commands))
        return [self.read_exact() for _ in commands]

    def pipeline(self, commands):
        return [decode(reply, self.text) for reply in self.pipeline_exact(commands)]

    def stream(self, requests, depth=4):
        """Sends encoded requests with small replies, keeping `depth` of them in flight."""
        replies = []
        in_flight = 0
        for request in requests:
            self.send(request)
            in_flight += 1
            if in_flight == depth:
                replies.append(self.read())
                in_flight -= 1
        return replies + [self.read() for _ in range(in_flight)]

    def request_array(self, encoded, count, length):
        """Returns the encoded elements of a reply, which must be an array of `count` elements and `length` bytes."""
        self.send(encoded)
        header = self.read_line()
        assert header == f"*{count}", f"expected an array of {count} elements, got {header}"
        return self.read_bytes(length)

    def refusal(self, *arguments):
        """Returns the error of a command that must fail."""
        try:
            self.call(*arguments)
        except ReplyError as error:
            return str(error)
        raise AssertionError(f"{arguments[0]} was not refused")


def call(port, *arguments):
    """Sends one command on a new connection, and returns its reply as text."""
    with Connection(port, text=True) as connection:
        return connection.call(*arguments)
