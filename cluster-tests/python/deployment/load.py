"""Writes ten new keys a second to each target until stdin ends, and then reads back the acknowledged ones.

Usage: load.py [--ca FILE] [--token TOKEN] URL…        (redis://, sentinel:// or http://HOST:PORT)

It runs in the client's container. It prints a line once every target has acknowledged a write, and at the end a report in JSON.
Nothing is retried, so that every error shows.
"""

import argparse
import json
import socket
import ssl
import sys
import threading
import time
import urllib.parse
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

TIMEOUT_SECONDS = 5
# A JVM and the DNS of Kubernetes cache addresses for this long. Caching them here makes the tests independent of the cluster's DNS.
DNS_TTL_SECONDS = 30
READ_BACK_SECONDS = 60


def with_cache(resolve):
    cache = {}

    def cached(host, port, *_, **__):
        expiry, addresses = cache.get((host, port), (0, None))
        if time.monotonic() >= expiry:
            addresses = resolve(host, port, 0, socket.SOCK_STREAM)
            cache[host, port] = time.monotonic() + DNS_TTL_SECONDS, addresses
        return addresses

    return cached


class Http:
    def __init__(self, address, options):
        self.url = f"{'https' if options.ca else 'http'}://{address}/v1/raw/default/"
        self.headers = {"Authorization": f"Bearer {options.token}"} if options.token else {}
        self.tls = ssl.create_default_context(cafile=options.ca) if options.ca else None

    def request(self, method, key, body=None):
        request = urllib.request.Request(self.url + key, body, self.headers, method=method)
        with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS, context=self.tls) as response:
            return response.read()

    def set(self, key, value):
        self.request("PUT", key, value.encode())

    def mget(self, keys):
        return [self.request("GET", key) for key in keys]


def connect(target, options):
    url = urllib.parse.urlsplit(target)
    if url.scheme == "http":
        return Http(url.netloc, options)
    settings = {"socket_timeout": TIMEOUT_SECONDS, "socket_connect_timeout": TIMEOUT_SECONDS}
    settings |= {"retry": Retry(NoBackoff(), 0), "password": options.token}
    if options.ca:
        settings |= {"ssl": True, "ssl_ca_certs": options.ca, "ssl_check_hostname": True}
    if url.scheme == "sentinel":
        return redis.Sentinel([(url.hostname, url.port)], sentinel_kwargs=settings, **settings).master_for("quorate")
    return redis.Redis(url.hostname, url.port, **settings)


def write(client, started, stop):
    # A pause is the time since the last acknowledged write, in seconds.
    written, errors, longest_pause = [], [], 0
    last = time.monotonic()
    # The last write follows the fault, so that a lasting outage counts as a pause or an error.
    is_last = False
    while not is_last:
        is_last = stop.wait(0.1)
        key = uuid.uuid4().hex
        try:
            client.set(key, key)
        except (redis.RedisError, OSError) as error:
            errors.append(f"{time.strftime('%T')} {error}")
            longest_pause = max(longest_pause, time.monotonic() - last)
            continue
        written.append(key)
        started.set()
        longest_pause = max(longest_pause, time.monotonic() - last)
        last = time.monotonic()
    return written, errors, longest_pause


def count_lost(client, keys):
    deadline = time.monotonic() + READ_BACK_SECONDS
    while True:
        try:
            return sum(value != key.encode() for key, value in zip(keys, client.mget(keys), strict=True))
        except (redis.RedisError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ca")
    parser.add_argument("--token")
    parser.add_argument("targets", nargs="+")
    options = parser.parse_args()
    socket.getaddrinfo = with_cache(socket.getaddrinfo)
    stop = threading.Event()
    report = {}
    with ThreadPoolExecutor(len(options.targets)) as pool:
        writers = []
        for target in options.targets:
            client, started = connect(target, options), threading.Event()
            writers.append((target, client, pool.submit(write, client, started, stop)))
            if not started.wait(READ_BACK_SECONDS):
                stop.set()
                sys.exit(f"{target} accepts no write: {writers[-1][2].result()[1][-1]}")
        print("started", flush=True)
        sys.stdin.read()
        stop.set()
        for target, client, writer in writers:
            written, errors, pause = writer.result()
            lost = count_lost(client, written) if written else 0
            report[target] = {"acknowledged": len(written), "lost": lost, "pause": round(pause, 1), "errors": errors}
    print(json.dumps(report))


if __name__ == "__main__":
    main()
