"""The keys and tags of `cached` never depend on a memory address. QUORATE_URL is a running node."""

import os
import unittest
import uuid
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import quorate


class User:
    id = 7

    @property
    def team(self) -> object:
        return object()


class NamedUser:
    def __str__(self) -> str:
        return "ann"


@dataclass
class Box:
    content: Any


class CachedKeyTests(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(quorate.Client(os.environ["QUORATE_URL"], ttl=60))

    def call(self, key: Any, user: object, tags: Any = ()) -> Any:
        return self.client.cached(key, tags=tags)(lambda page, user: "inbox")(1, user)

    def test_address_is_refused_with_the_name_of_its_field(self) -> None:
        templates = ["inbox:{page}:{user}", "inbox:{1}", "{}:{}", "inbox:{user!r}", lambda page, user: f"inbox:{user}"]
        users = [User(), object(), [User()], {"a": (User(),)}, {User(): 1}, Box(User()), lambda: 1, (n for n in "a")]
        for template in templates:
            for user in users:
                with self.subTest(template=template, user=user):
                    self.assertRaisesRegex(TypeError, "invalid key .* field 'user'", self.call, template, user)
                    self.assertRaisesRegex(TypeError, "invalid tag .* field 'user'", self.call, "k", user, template)

    def test_address_is_found_in_conversions_attributes_and_bytes(self) -> None:
        cases = [
            ("{user!r}", NamedUser(), "field 'user'"),
            ("{user}", [NamedUser()], "field 'user'"),
            ("{user.content}", Box(User()), "field 'user'"),
            ("{user.team}", User(), "user.team"),
            (lambda page, user: f"{user}".encode(), User(), "field 'user'"),
            (lambda page, user: quote(str(user)), User(), "field 'user'"),
            (lambda page, user: quote(str(User())), 1, "computed object"),
            (lambda page, user: str(user).replace(" ", "_").upper(), User(), "field 'user'"),
            (lambda page, user: hex(id(user)), User(), "field 'user'"),
        ]
        for template, user, message in cases:
            with self.subTest(template):
                self.assertRaisesRegex(TypeError, message, self.call, template, user)

    def test_stable_text_and_data_that_looks_like_an_address_are_accepted(self) -> None:
        data = "<User object at 0x7f5d2c1b3e50>"
        cases = [("{user.id}", User()), ("{user}", NamedUser()), ("{user:#x}", 0x7F5D2C1B3E50)]
        cases += [("{user}", value) for value in (data, data.encode(), [Box(data)], {data: 1})]
        for template, user in cases:
            with self.subTest(user):
                self.assertEqual(self.call(uuid.uuid4().hex + template, user), "inbox")
