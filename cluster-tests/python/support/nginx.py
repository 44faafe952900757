"""Runs a real nginx in front of a cluster, for the tests of the HTTP API and its clients.

The configuration `book` is the one in docs/operations/deployment.md. `bare` has only a `proxy_pass` to node 1.
"""

import contextlib
import http.client
import re
import ssl

from support import HOST, ROOT
from support.prerequisites import require
from support.processes import free_port, is_listening, run

NAME = "cache.example.com"


class Nginx:
    """With `cache`, it stores every response that does not forbid it. With `gzip`, its `http` block compresses."""

    def __init__(self, testbed, cluster, configuration, cache=False, gzip=False):
        require("nginx", "openssl")
        self.port = free_port()
        self.is_bare = configuration == "bare"
        self.prefix = "" if self.is_bare else "/quorate"
        directory = testbed.directory / f"nginx-{self.port}"
        directory.mkdir()
        if self.is_bare:
            text = f"server {{ listen {HOST}:{self.port}; location / {{ proxy_pass {cluster.node(1).url}; }} }}"
        else:
            text = self.from_book(cluster, directory)
        for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"):
            text += f"{name}_temp_path {directory}/{name};"
        if cache:
            text += f"proxy_cache_path {directory}/cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid any 1h;"
        if gzip:
            text += "gzip on; gzip_types *;"
        main = f"daemon off; master_process off; pid {directory}/pid; error_log stderr; events {{}}"
        (directory / "nginx.conf").write_text(f"{main} http {{ access_log off; {text} }}")
        process = testbed.start(directory.name, "nginx", "-e", "stderr", "-c", directory / "nginx.conf")
        process.wait_until("listens", lambda: is_listening(self.port))

    def from_book(self, cluster, directory):
        text = re.search(r"```nginx\n(.*?)```", (ROOT / "docs/operations/deployment.md").read_text(), re.S)[1]
        for node in cluster.nodes:
            text = text.replace(f"10.0.0.{node.id}:7070", node.endpoint)
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={NAME} -addext subjectAltName=IP:{HOST}"
        # rustls refuses a server's certificate that is also a CA's, which is OpenSSL's default.
        command += " -addext basicConstraints=critical,CA:FALSE"
        run(*command.split(), "-keyout", "key.pem", "-out", "cert.pem", cwd=directory)
        self.ca_file = directory / "cert.pem"
        self.tls = ssl.create_default_context(cafile=self.ca_file)
        return text.replace("listen 443", f"listen {HOST}:{self.port}").replace("/etc/nginx/tls", str(directory))

    @contextlib.contextmanager
    def open(self, method, path, body=None, headers=(), timeout=60):
        if self.is_bare:
            connection = http.client.HTTPConnection(HOST, self.port, timeout=timeout)
        else:
            connection = http.client.HTTPSConnection(HOST, self.port, timeout=timeout, context=self.tls)
        with contextlib.closing(connection):
            connection.request(method, self.prefix + path, body, {"Host": f"{NAME}:{self.port}", **dict(headers)})
            yield connection.getresponse()

    def request(self, *arguments, **options):
        with self.open(*arguments, **options) as response:
            response.body = response.read()
        return response
