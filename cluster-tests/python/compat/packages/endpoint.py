"""An HTTP endpoint in front of a real node, with which tests inject faults into the requests of an HTTP client.

An attempt is one HTTP request that the client sends for a call of the application. The endpoint's script decides what
happens to each attempt. A script is a coroutine function that gets a `Request`. It returns a `Response`, or None to
close the connection.
"""

import asyncio
import itertools
import json
import socket
import ssl
import time
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote, urlsplit

from support import HOST

# The client sends these for its own needs, so they are not attempts of the application's calls.
BACKGROUND_PATHS = ("/readyz", "/v1/topology")
HEAD_BYTES_MAX = 1 << 20
CONNECTION_ERRORS = (asyncio.IncompleteReadError, ConnectionError, ssl.SSLError)


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict = field(default_factory=dict)

    def encode(self):
        return encode(f"HTTP/1.1 {self.status} Scripted", self.headers, self.body)


def success(document, **headers):
    """Returns a success that is marked as stored, which means that it is the result of every attempt of its call.

    The names of the headers have underscores in place of hyphens.
    """
    headers = {"content_type": "application/json", "x_quorate_stored": "true"} | headers
    return Response(200, json.dumps(document).encode(), {name.replace("_", "-"): headers[name] for name in headers})


def problem_document(status, name, outcome="not_applied", **fields):
    document = {"type": f"/problems/{name}", "title": "Refused", "status": status, "detail": "scripted"}
    return document | ({"outcome": outcome} if outcome else {}) | fields


def problem(status, name, outcome="not_applied", *, stored=False, headers=(), **fields):
    headers = {"content-type": "application/problem+json", "x-quorate-stored": json.dumps(stored), **dict(headers)}
    return Response(status, json.dumps(problem_document(status, name, outcome, **fields)).encode(), headers)


NO_LEADER = problem(503, "no-leader")


def encode(first_line, headers, body):
    headers = {name: value for name, value in headers.items() if name != "transfer-encoding"}
    lines = [f"{name}: {value}" for name, value in (headers | {"content-length": len(body)}).items()]
    return "\r\n".join([first_line, *lines, "", ""]).encode("latin-1") + body


async def read_message(reader):
    """Returns the words of the first line, the headers with names in lower case, and the body."""
    first_line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")[:-2]
    headers = {name.lower(): value.strip() for name, value in (line.split(":", 1) for line in lines)}
    if "transfer-encoding" not in headers:
        return first_line.split(), headers, await reader.readexactly(int(headers.get("content-length", 0)))

    body = b""
    while size := int(await reader.readuntil(b"\r\n"), 16):
        body += (await reader.readexactly(size + 2))[:-2]
    await reader.readuntil(b"\r\n")
    return first_line.split(), headers, body


class Request:
    """`at` is the monotonic time of its arrival. It `is_open` until its script has ended."""

    def __init__(self, endpoint, reader, writer, message):
        (self.method, self.target, _), self.headers, self.body = message
        self.endpoint = endpoint
        self.reader = reader
        self.writer = writer
        self.path = urlsplit(self.target).path
        self.query = dict(parse_qsl(urlsplit(self.target).query))
        self.idempotency_key = self.headers.get("idempotency-key")
        self.at = time.monotonic()
        self.is_open = True

    def __repr__(self):
        return f"{self.method} {self.target:.200}"

    @property
    def is_shared(self) -> bool:
        return self.query.get("shared") == "true"

    def operations(self) -> list[dict]:
        return json.loads(self.body)["operations"]

    def keys(self) -> list[str]:
        """Returns the text keys of a batch, or the key in the path."""
        if self.method == "POST":
            return [operation["key"] for operation in self.operations()]
        return [unquote(self.path.rsplit("/", 1)[1])]

    def content(self):
        """Returns everything that must be the same in all attempts of a call."""
        headers = {name: value for name, value in self.headers.items() if name != "host"}
        return self.method, self.target, headers, self.body


def expect_not_before(request, start, seconds):
    # Timers may be rounded to milliseconds.
    assert request.at - start > seconds - 0.01, f"{request} came after {request.at - start:.3f} s, not {seconds} s"


async def forward(request):
    """Passes the request to the node, by default without its token, which a node without authentication refuses."""
    reader, writer = await asyncio.open_connection(HOST, request.endpoint.node_port)
    try:
        dropped = None if request.endpoint.passes_token else "authorization"
        headers = {name: value for name, value in request.headers.items() if name != dropped}
        target = request.target.removeprefix(request.endpoint.prefix)
        writer.write(encode(f"{request.method} {target} HTTP/1.1", headers, request.body))
        first_line, headers, body = await read_message(reader)
    finally:
        writer.close()
    return Response(int(first_line[1]), body, headers)


def forward_after(seconds):
    async def script(request):
        await asyncio.sleep(seconds)
        return await forward(request)

    return script


async def forward_and_close(request):
    """Makes the client dial again for its next attempt."""
    response = await forward(request)
    response.headers["connection"] = "close"
    return response


async def lose_response(request):
    await forward(request)


async def lose_request(request):
    return None


async def stay_silent(request):
    """Ends when the client closes the connection."""
    await request.reader.read()


def stream(*events, then=stay_silent):
    """Returns a script that sends events, each with a type, a cursor and data, and then continues with another."""

    async def script(request):
        request.writer.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\r\n")
        for event in events:
            send_event(request, *event)
        await then(request)

    return script


def send_event(request, name, cursor, data):
    cursor_line = f"id: {cursor}\n" if cursor else ""
    request.writer.write(f"event: {name}\n{cursor_line}data: {json.dumps(data)}\n\n".encode())


def in_order(*steps):
    """Returns a script that uses each response or script once, and then repeats the last."""
    remaining = itertools.chain(steps, itertools.repeat(steps[-1]))

    async def script(request):
        step = next(remaining)
        return step if isinstance(step, Response) else await step(request)

    return script


class Endpoint:
    """`script` gets the `attempts`. `background_script` gets the other `requests`. Both forward by default."""

    def __init__(self, node_port, script=None, *, background_script=None, prefix="", tls=None, passes_token=False):
        self.node_port = node_port
        self.script = script or forward
        # `prefix` is a path before every route, as behind a reverse proxy. `tls` is a server's
        # `SSLContext`.
        self.background_script = background_script or forward
        self.prefix = prefix
        self.tls = tls
        self.passes_token = passes_token
        self.requests = []
        self.attempts = []
        # `connections` counts all that were accepted, and `tasks` has one task for each that is still open.
        self.connections = 0
        self.tasks = set()

    async def start(self, listener=None):
        """Accepts connections on this listening socket, or else on a free port."""
        listener = listener or socket.create_server((HOST, 0))
        self.server = await asyncio.start_server(
            self.serve, sock=listener, backlog=1024, limit=HEAD_BYTES_MAX, ssl=self.tls
        )
        self.host, port = listener.getsockname()
        self.url = f"{'https' if self.tls else 'http'}://{self.host}:{port}{self.prefix}"

    async def serve(self, reader, writer):
        self.connections += 1
        self.tasks.add(asyncio.current_task())
        try:
            while response := await self.respond(Request(self, reader, writer, await read_message(reader))):
                writer.write(response.encode())
        except (*CONNECTION_ERRORS, asyncio.CancelledError):
            pass  # The client has closed the connection, or the scenario has ended.
        finally:
            self.tasks.discard(asyncio.current_task())
            writer.close()

    async def respond(self, request):
        self.requests.append(request)
        try:
            if request.path.endswith(BACKGROUND_PATHS):
                return await self.background_script(request)
            self.attempts.append(request)
            return await self.script(request)
        finally:
            request.is_open = False

    def follow(self, *steps):
        """Forgets the earlier attempts, and treats the next ones as `in_order` does."""
        self.attempts = []
        self.script = in_order(*steps)

    def pause(self):
        """Accepts connections and sends no response, like a node whose process is stopped."""
        self.script = self.background_script = stay_silent

    def resume(self):
        self.script = self.background_script = forward

    def probes(self):
        return [request for request in self.requests if request.path.endswith("/readyz")]

    def open_attempts(self):
        return [request for request in self.attempts if request.is_open]

    def close(self):
        self.server.close()
        for task in self.tasks:
            task.cancel()
