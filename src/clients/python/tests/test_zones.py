"""IPv6 addresses with a zone. The sockets are mocks, because a machine need not have a link-local address."""

import ssl
import unittest
from unittest import mock

import quorate

MISS = b'HTTP/1.1 404 X\r\nConnection: close\r\nContent-Length: 25\r\n\r\n{"type":"/problems/miss"}'


class ZoneTests(unittest.TestCase):
    def setUp(self) -> None:
        self.socket = self.enterContext(mock.patch("quorate._http.connection.RawSocket")).return_value
        self.socket.getsockopt.return_value = 0
        self.socket.send.side_effect = len
        self.socket.recv.return_value = MISS
        self.enterContext(mock.patch("quorate._http.drivers._poll"))
        self.enterContext(mock.patch("socket.if_nametoindex", {"eth0": 2, "Br.10": 3}.__getitem__))

    def test_zone_selects_the_interface_and_is_not_in_the_host_header(self) -> None:
        cases = {
            "[fe80::1%eth0]": 2,
            "[fe80::1%25eth0]:7070": 2,
            "http://[fe80::1%eth0]:7070": 2,
            "http://[fe80::1%25Br.10]:7070/": 3,
            "[fe80::1%25]": 25,
            "[fe80::1%251]": 251,
            "http://[fe80::1%251]:7070": 1,
        }
        for endpoint, interface in cases.items():
            with self.subTest(endpoint), quorate.Client(endpoint) as client:
                self.assertIsNone(client.get("a"))
                self.socket.connect.assert_called_with(("fe80::1", 7070, 0, interface))
                self.assertIn(b"\r\nHost: [fe80::1]:7070\r\n", self.socket.send.call_args.args[0])

    def test_zone_is_not_in_the_name_that_the_certificate_must_have(self) -> None:
        context = self.enterContext(mock.patch("ssl.create_default_context")).return_value
        context.wrap_bio.side_effect = ssl.SSLCertVerificationError
        with quorate.Client("https://[fe80::1%25eth0]") as client:
            self.assertRaises(quorate.CertificateRejected, client.get, "a")
        self.assertEqual(context.wrap_bio.call_args.kwargs, {"server_hostname": "fe80::1"})
