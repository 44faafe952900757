"""A reverse proxy that simulates authentication: without the bearer token, every path except the console returns 401.
If no token is configured, it passes every request on.

With `files`, the console is served from a directory, so that it can be developed without rebuilding the server:

    proxy.py PORT 7070     serves src/http/console at http://127.0.0.1:PORT/console and all else from the node at 7070
"""

import http.client
import http.server
import pathlib
import sys
import threading

SOURCE = pathlib.Path(__file__).resolve().parents[3] / "src/http/console"
TYPES = {".html": "text/html; charset=utf-8", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
UNAUTHENTICATED = (
    b'{"type":"/problems/unauthenticated","title":"A token is needed","status":401,'
    b'"detail":"send Authorization: Bearer","outcome":"not_applied"}'
)
HOP_BY_HOP = {"connection", "transfer-encoding", "keep-alive", "host"}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do(self):
        page = self.path.split("?")[0]
        if page.startswith("/console") and self.server.files:
            return self.file(page.removeprefix("/console").strip("/") or "index.html")
        expected = self.server.token and f"Bearer {self.server.token}"
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if expected and not page.startswith("/console") and self.headers.get("Authorization") != expected:
            self.server.refused += 1
            return self.respond(401, [("Content-Type", "application/problem+json")], UNAUTHENTICATED)
        headers = {name: value for name, value in self.headers.items() if name.lower() not in HOP_BY_HOP}
        try:
            upstream = http.client.HTTPConnection("127.0.0.1", self.server.upstream, timeout=40)
            upstream.request(self.command, self.path, body, headers)
            response = upstream.getresponse()
            if response.getheader("Content-Type") == "text/event-stream":
                return self.stream(response)
            self.respond(response.status, response.getheaders(), response.read())
        except (OSError, http.client.HTTPException):
            self.close_connection = True

    do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = do_HEAD = do

    def stream(self, response: http.client.HTTPResponse) -> None:
        """Passes the events of a watch on as they arrive."""
        self.send_response(response.status)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        while events := response.read1():
            self.wfile.write(events)

    def file(self, name):
        path = pathlib.Path(self.server.files) / name
        if not path.is_file():
            return self.respond(404, [], b"")
        policy = (
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
            "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
            "require-trusted-types-for 'script'; trusted-types 'none'"
        )
        headers = [
            ("Content-Type", TYPES[path.suffix]),
            ("Content-Security-Policy", policy),
            ("Cache-Control", "no-store"),
        ]
        return self.respond(200, headers, path.read_bytes())

    def respond(self, status, headers, body):
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in HOP_BY_HOP | {"content-length", "date"}:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *_):
        pass


def start(upstream, token="", files="", port=0):
    """Starts the proxy in a background thread and returns the server. It listens on `server_port`."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
    server.upstream, server.token, server.files, server.refused = upstream, token, files, 0
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


if __name__ == "__main__":
    start(int(sys.argv[2]), files=SOURCE, port=int(sys.argv[1]))
    threading.Event().wait()
