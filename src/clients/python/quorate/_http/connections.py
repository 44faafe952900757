"""Sends single HTTP requests with aiohttp. It never retries, follows no redirect and uses no proxy."""

import ssl
import time
from collections.abc import Callable
from time import monotonic
from typing import Any

import aiohttp
from yarl import URL

from .endpoints import Endpoint
from .event_stream import EventStream
from .messages import Fault, Kind, NoResponse, Request, Response


class _Lost(aiohttp.ClientError):
    """The connection broke after it had been established."""


async def _prevent_retry(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Replaces the errors of a broken connection with `_Lost`, because aiohttp would repeat the request after them.

    If that repetition then failed to connect, a write that may have been applied would look as if it had never been
    sent.
    """
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise _Lost(str(error)) from None


class Connections:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._streams: set[EventStream] = set()

        # Any limit on connections would let the attempts at a silent node block their own hedges.
        # The empty ClientTimeout disables the timeouts of aiohttp, because the caller has its own deadline.
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=tls or True),
            timeout=aiohttp.ClientTimeout(),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers={"User-Agent": "quorate-python", "Accept-Encoding": "identity"},
            middlewares=[_prevent_retry],
        )

    async def exchange(
        self, endpoint: Endpoint, request: Request[Any], on_bytes: Callable[[], None]
    ) -> Response | NoResponse:
        """Sends the request. It calls `on_bytes` whenever a part of the response arrives."""
        # The errors of aiohttp are reduced to their text, because some contain the request's headers and so the token.
        try:
            return await self._exchange(endpoint, request, on_bytes)
        except aiohttp.ClientConnectorCertificateError as error:
            fault, reason = Fault.CERTIFICATE, str(error.certificate_error)
        except aiohttp.ClientConnectorError as error:
            fault, reason = Fault.UNCONNECTED, str(error.os_error)
        except (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError) as error:
            fault, reason = Fault.LOST, str(error) or type(error).__name__

        if request.token:  # A server that is no node may have echoed the request.
            reason = reason.replace(request.token.secret, repr(request.token))
        return NoResponse(fault, f"{endpoint.url}: {reason}")

    async def _exchange(self, endpoint: Endpoint, request: Request[Any], on_bytes: Callable[[], None]) -> Response:
        headers = dict(request.headers)
        if request.body is not None:
            headers["Content-Type"] = "application/json"
        # A probe may go to an address that is not yet known to belong to the cluster, so it has no credential.
        if request.token and request.kind is not Kind.PROBE:
            headers["Authorization"] = f"Bearer {request.token.secret}"
        # Only a discovered address has the id. A node of another cluster refuses a request with this header.
        if endpoint.cluster_id is not None:
            headers["X-Quorate-Cluster-Id"] = endpoint.cluster_id

        sent_at, sent_at_wall = monotonic(), time.time()
        url = URL(endpoint.url + request.target, encoded=True)
        response = await self._session.request(
            request.method, url, headers=headers, data=request.body, allow_redirects=False
        )

        body, stream = b"", None
        try:
            on_bytes()
            if request.kind is Kind.STREAM and response.status == 200:
                stream = await self._open_stream(response)
            else:
                body = await _read_body(response, on_bytes)
        except BaseException:
            response.close()
            raise
        return Response(response.status, response.headers, body, sent_at, sent_at_wall, monotonic() - sent_at, stream)

    async def _open_stream(self, response: aiohttp.ClientResponse) -> EventStream:
        """Opens a watch. It is open once the first event has brought a cursor (its id), from which it can resume."""
        stream = EventStream(response, on_close=self._streams.discard)
        while not stream.events:
            if not await stream.receive(silence_max=None):
                break
        if not stream.events or stream.events[0].id is None:
            raise _Lost("the stream ended before its first cursor")

        self._streams.add(stream)
        return stream

    async def close(self) -> None:
        for stream in list(self._streams):
            stream.close()
        await self._session.close()


async def _read_body(response: aiohttp.ClientResponse, on_bytes: Callable[[], None]) -> bytes:
    chunks = []
    while chunk := await response.content.readany():
        chunks.append(chunk)
        on_bytes()
    response.release()
    return b"".join(chunks)
