"""One HTTP/1.1 connection on a non-blocking socket. No method waits, and none repeats a request."""

import contextlib
import errno
import functools
import os
import socket
import ssl

# gevent replaces `socket.socket` with a class that belongs to one thread. A socket that never blocks needs no patch.
from _socket import socket as RawSocket

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from .drivers import Interest

_READ_BYTES = 64 * 1024


@functools.lru_cache
def _header_name(name: bytes) -> str:
    return name.decode("latin-1").lower()


class ResponseReader:
    """Collects one response at a time. The parser calls the methods whose names begin with `on_`."""

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        self.reset()

    def reset(self) -> None:
        self.status = 0  # It is 0 until all headers have arrived.
        self.headers: dict[str, str] = {}
        self.chunks: list[bytes] = []
        self.is_complete = False
        self.keeps_alive = False

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade):
            self.keeps_alive = False
            # The error shows none of the bytes, because a server that is no node may have echoed the token.
            if not self.is_complete:
                raise ConnectionError("the response is not valid HTTP") from None

    def feed_end(self) -> None:
        self.keeps_alive = False
        has_length = "content-length" in self.headers or "transfer-encoding" in self.headers
        if not self.is_complete and (has_length or not self.status):
            raise ConnectionError("the connection was closed before the end of the response")
        self.is_complete = True

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("a second response to one request")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[_header_name(name)] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()

    def on_body(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        if self.status < 200:  # An interim response precedes the real one.
            self.reset()
        else:
            self.is_complete = True
            self.keeps_alive = self._parser.should_keep_alive()


class Connection:
    """Its methods raise OSError if the connection fails."""

    slots: set[int] | None = None  # While the connection counts towards a limit, its id is in this set of its pool.
    _socket: RawSocket | None = None

    def __init__(self) -> None:
        self.response = ResponseReader()
        self.is_established = False  # Whether the dial has ended, including the TLS handshake.
        self.idle_since = 0.0
        self._is_connected = False
        self._is_unused = True
        self._unsent: bytes | memoryview = b""
        self._tls: tuple[ssl.SSLObject, ssl.MemoryBIO, ssl.MemoryBIO] | None = None

    @property
    def is_dialled(self) -> bool:
        return self._socket is not None

    @property
    def is_reusable(self) -> bool:
        return self.is_established and not self._unsent and (self._is_unused or self.response.keeps_alive)

    @property
    def _open_socket(self) -> RawSocket:
        if self._socket is None:
            raise ConnectionError("the connection is closed")
        return self._socket

    def interest(self) -> Interest:
        return self._open_socket, not self._is_connected or bool(self._unsent)

    def dial(self, address: str, port: int, tls: ssl.SSLContext | None, name: str) -> None:
        if tls is not None:
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            self._tls = tls.wrap_bio(incoming, outgoing, server_hostname=name), incoming, outgoing

        host, _, scope = address.partition("%")
        target: tuple[object, ...] = (host, port)
        if scope:
            target += (0, int(scope) if scope.isdecimal() else socket.if_nametoindex(scope))

        # The socket is stored last, so that an interrupted call leaves no dial behind that has never started.
        sock = RawSocket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with contextlib.suppress(BlockingIOError):
                sock.connect(target)
        except BaseException:
            sock.close()
            raise
        self._socket = sock

    def continue_dial(self) -> bool:
        """Returns whether the connection is established."""
        if not self._is_connected:
            if code := self._open_socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code))
            try:
                self._open_socket.getpeername()
            except OSError as error:
                if error.errno in (errno.ENOTCONN, errno.EINVAL):
                    return False
                raise
            self._is_connected = True

        self.is_established = self._tls is None or self._continue_handshake(*self._tls)
        return self.is_established

    def _continue_handshake(self, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> bool:
        data = self._read()
        if data == b"":
            raise ConnectionError("the connection was closed during the TLS handshake")
        incoming.write(data or b"")

        is_done = False
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
            is_done = True

        self._unsent = bytes(self._unsent) + outgoing.read()
        self._flush()
        return is_done

    def send(self, request: bytes) -> None:
        self._is_unused = False
        self.response.reset()
        if self._tls is not None:
            tls, _, outgoing = self._tls
            tls.write(request)
            request = bytes(self._unsent) + outgoing.read()

        self._unsent = request
        self._flush()

    def _flush(self) -> None:
        try:
            sent = self._open_socket.send(self._unsent)
        except (BlockingIOError, BrokenPipeError, ConnectionResetError):
            return  # A server may refuse a large request before its end. The next read shows the response or the error.
        self._unsent = memoryview(self._unsent)[sent:] if sent < len(self._unsent) else b""

    def receive(self) -> bool:
        """Continues to send the request and to read the response. Returns whether bytes of the response arrived."""
        if self._unsent:
            self._flush()

        data = self._read()
        if data is None:
            return False

        has_ended = not data
        if data and self._tls is not None:
            data, has_ended = _decrypt(data, *self._tls[:2])
        if data:
            self.response.feed(data)
        if has_ended:
            self.response.feed_end()
        return bool(data)

    def _read(self) -> bytes | None:
        try:
            return self._open_socket.recv(_READ_BYTES)
        except BlockingIOError:
            return None

    def is_alive(self) -> bool:
        """Returns whether an idle connection is still open. A write on a closed one would have an unknown outcome."""
        try:
            data = self._read()
            # TLS can send messages of its own, such as session tickets.
            if data and self._tls is not None:
                return _decrypt(data, *self._tls[:2]) == (b"", False)
        except OSError:
            return False
        return data is None

    def free_slot(self) -> None:
        if self.slots is not None:
            self.slots.discard(id(self))
            self.slots = None

    def close(self) -> None:
        """Sends nothing, because a forked process also closes its copies of the parent's sockets."""
        self.is_established = False
        self.free_slot()
        sock, self._socket = self._socket, None
        if sock is not None:
            sock.close()

    # A KeyboardInterrupt can strike while a connection passes between a pool and a call, so that neither has it.
    __del__ = close


def _decrypt(data: bytes, tls: ssl.SSLObject, incoming: ssl.MemoryBIO) -> tuple[bytes, bool]:
    """Returns the plain text, and whether the server has ended the TLS session."""
    incoming.write(data)
    chunks = []
    try:
        while chunk := tls.read(_READ_BYTES):
            chunks.append(chunk)
    except ssl.SSLWantReadError:
        return b"".join(chunks), False
    except ssl.SSLZeroReturnError:
        pass
    return b"".join(chunks), True
