"""Values that travel as bytes. QUORATE_URL is the HTTP endpoint of a running node."""

import math
import os
import unittest
import uuid
from typing import Any
from unittest import mock

import quorate
from quorate._http.connection import Connection

LARGE = bytes(range(256)) * 400


class RawValueTests(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(quorate.Client(os.environ["QUORATE_URL"], timeout=60, hedge_delay=60))
        self.key = uuid.uuid4().hex
        self.send = self.enterContext(mock.patch.object(Connection, "send", autospec=True, side_effect=Connection.send))

    def last_request(self) -> bytes:
        request: bytes = self.send.call_args.args[1]
        return request

    def entry(self) -> quorate.Entry:
        entry = self.client.get(self.key)
        assert entry is not None
        return entry

    def test_large_bytes_are_written_without_base64(self) -> None:
        for value in (LARGE, b"text" * 1000, bytearray(LARGE), memoryview(LARGE)):
            written = self.client.set(self.key, value, ttl=600)
            self.assertTrue(self.last_request().endswith(bytes(value)))

            entry = self.entry()
            self.assertEqual((entry.value, entry.version), (value, written.version))
            self.assertTrue(0 < (entry.expires_in_ms or 0) <= 600_000)

    def test_conditions_apply_to_large_bytes(self) -> None:
        self.assertRaises(quorate.Refused, self.client.set, self.key, LARGE, if_present=True)
        first = self.client.set(self.key, LARGE, if_absent=True)
        self.assertRaises(quorate.VersionMismatch, self.client.set, self.key, LARGE, if_absent=True)
        self.assertIsNotNone(self.client.compare_and_swap(self.key, first.version, LARGE))
        self.assertIsNone(self.client.compare_and_swap(self.key, first.version, LARGE))

        with self.client.lock(self.key) as lock:
            self.client.set(self.key, LARGE, ttl=600, lock=lock)
        self.assertRaises(quorate.StaleFence, self.client.set, self.key, LARGE, ttl=600, lock=lock)

    def test_large_bytes_keep_their_tags_and_ttl_options(self) -> None:
        for tags in ("a", ["a"], iter(["a"])):
            self.client.set(self.key, LARGE, ttl=600, tags=tags)
            self.assertEqual(self.entry().tags, ("a",))

        self.client.set(self.key, LARGE, keep_ttl=True)
        self.assertIsNotNone(self.entry().expires_in_ms)
        self.client.set(self.key, LARGE, ttl=math.inf)
        self.assertIsNone(self.entry().expires_in_ms)

    def test_raw_read_returns_the_same_value_as_get(self) -> None:
        self.assertEqual(self.client._get_value(self.key, "missing"), "missing")

        values: list[Any] = [LARGE, b"", b"12", "", "é", '"a"', 12, None, {"a": [1.5]}]
        for key in (self.key, f"{self.key}/é"):
            for value in values:
                self.client.set(key, value)
                self.assertEqual(repr(self.client._get_value(key, "missing")), repr(value))

    def test_metadata_has_no_value(self) -> None:
        self.assertIsNone(self.client._get_metadata(self.key))

        for value in (LARGE, {"a": 1}, 7):
            written = self.client.set(self.key, value, ttl=600)
            entry = self.client._get_metadata(self.key)
            assert entry is not None
            self.assertEqual((entry.version, bool(entry.value)), (written.version, False))
            self.assertIsNotNone(entry.expires_in_ms)
