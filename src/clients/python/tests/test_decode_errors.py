"""Stored JSON that exceeds the limits of Python's parser. QUORATE_URL and QUORATE_PORT belong to a running node."""

import asyncio
import os
import pickle
import unittest
import urllib.request
import uuid

import redis

import quorate
import quorate.asyncio

URL = os.environ["QUORATE_URL"]
TEXTS = [b"1" * 5000, b'{"value":' * 20_000 + b'"]\\"}"' + b"}" * 20_000]


class DecodeErrorTests(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(quorate.Client(URL))
        self.prefix = uuid.uuid4().hex
        self.key, self.other, self.missing = (f"{self.prefix}:{name}" for name in ("key", "other", "missing"))
        self.client.set(self.other, {"value": 1})

    def store(self, text: bytes) -> None:
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"{URL}/v1/raw/default/{self.key}", text, headers, method="PUT")
        urllib.request.urlopen(request).close()

    def test_every_read_names_the_key(self) -> None:
        client, keys = self.client, [self.other, self.missing, self.key]
        cache = quorate.Cache(self.enterContext(redis.Redis(port=int(os.environ["QUORATE_PORT"]))))
        reads = {
            "get": lambda: client.get(self.key),
            "Django's get": lambda: client._get_value(self.key),
            "get_many": lambda: client.get_many(keys),
            "scan": lambda: list(client.scan(self.prefix)),
            "get_or_load": lambda: client.get_or_load(self.key, self.fail, fail_open=True),
            "get_or_load_many": lambda: client.get_or_load_many(keys, self.fail, fail_open=True),
            "get_or_load over Redis": lambda: cache.get_or_load(self.key, self.fail),
        }
        for text in TEXTS:
            self.store(text)
            for name, read in reads.items():
                with self.subTest(name, text=text[:10]):
                    self.assertRaisesRegex(quorate.DecodeError, self.key, read)
        self.assertEqual(client.get_or_load(self.missing, lambda: 1, wait=0), 1, "no lease is left behind")

    def test_concurrent_load_of_another_key_succeeds(self) -> None:
        async def load_both() -> list[object]:
            async with quorate.asyncio.Client(URL) as client:
                loads = [client.get_or_load(key, self.fail) for key in (self.key, self.other)]
                return await asyncio.gather(*loads, return_exceptions=True)

        self.store(TEXTS[0])
        error, value = asyncio.run(load_both())
        self.assertEqual((type(error), value), (quorate.DecodeError, {"value": 1}))

    def test_watch_continues_after_a_value_that_the_serializer_refuses(self) -> None:
        client = self.enterContext(quorate.Client(URL, serializer=pickle))
        with client.watch(self.key) as changes:
            self.client.set(self.key, b"\xff")
            event = next(changes)
            self.assertEqual((event.key, event.entry, event.large), (self.key, None, True))

            client.set(self.key, {1})
            self.assertEqual(next(changes).entry.value, {1})
