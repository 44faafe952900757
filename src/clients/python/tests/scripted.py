"""An endpoint on the loopback interface whose responses come from a function of the test."""

import asyncio
import inspect
import json
import re
import unittest
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import quorate.asyncio

DEADLINE_SECONDS = 10
MISS = {"type": "/problems/miss", "status": 404}
DROP = "drop"  # Closes the connection without a response.
SILENCE = "silence"


@dataclass
class Received:
    head: str
    operations: list[dict[str, Any]]
    closed: asyncio.Event = field(default_factory=asyncio.Event)  # It is set when the client leaves a silent request.

    @property
    def route(self) -> str:
        """The method and the path."""
        return re.split(r"\?| HTTP/", self.head)[0]


class ScriptedEndpoint:
    """`respond` returns DROP, SILENCE, a list of results, a document with its `status`, or the bytes of a 200."""

    address = ""

    def __init__(self, respond: Callable[[Received], Any]) -> None:
        self.requests: list[Received] = []
        self.arrivals: asyncio.Queue[Received] = asyncio.Queue()
        self._respond = respond

    def routes(self) -> list[str]:
        return [request.route for request in self.requests]

    async def next_request(self) -> Received:
        return await asyncio.wait_for(self.arrivals.get(), DEADLINE_SECONDS)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await self._serve_request(reader, writer):
                pass
        except (asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
            pass
        finally:
            writer.close()

    async def _serve_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = re.search(r"Content-Length: (\d+)", head)
        document = json.loads(await reader.readexactly(int(length[1]))) if length else {}
        request = Received(head, document.get("operations", []))

        response: Any = {"status": 200}
        if "/readyz" not in request.route:
            self.requests.append(request)
            self.arrivals.put_nowait(request)
            response = self._respond(request)
        if inspect.isawaitable(response):
            response = await response

        if response == SILENCE:
            await reader.read()
            request.closed.set()
        if response in (SILENCE, DROP):
            return False

        status = response["status"] if isinstance(response, dict) else 200
        if not isinstance(response, bytes):
            response = json.dumps({"results": response} if isinstance(response, list) else response).encode()
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (status, len(response), response))
        return True


class ScriptedTestCase(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)  # It would log each turn that starts hundreds of calls.

    async def endpoint(self, respond: Callable[[Received], Any], host: str = "127.0.0.1") -> ScriptedEndpoint:
        endpoint = ScriptedEndpoint(respond)
        server = await asyncio.start_server(endpoint.serve, host)
        self.addCleanup(server.close)
        endpoint.address = f"{f'[{host}]' if ':' in host else host}:{server.sockets[0].getsockname()[1]}"
        return endpoint

    async def connect(self, *endpoints: ScriptedEndpoint | str, **options: Any) -> quorate.asyncio.Client:
        """By default, the client does not hedge, so that a busy machine cannot change the number of requests."""
        addresses = [endpoint if isinstance(endpoint, str) else endpoint.address for endpoint in endpoints]
        options = {"hedge_delay": 600, "timeout": 60} | options
        return await self.enterAsyncContext(quorate.asyncio.Client(addresses, **options))
