"""Uses the client that test_generated_clients.py has generated. The argument is the URL of a node."""

import sys

from quorate_client import Client, models
from quorate_client.api.entries import delete_entry, get_entry, set_entry, txn
from quorate_client.api.groups import list_voters

client = Client(sys.argv[1], raise_on_unexpected_status=True)
key = {"ns": "default", "key": "python/a b", "client": client}

written = set_entry.sync(**key, body=models.ValueBody(value={"name": "Ann"}, ttl_ms=60_000), if_none_match="*")
entry = get_entry.sync(**key)
assert (entry.key, entry.value, entry.version) == (key["key"], {"name": "Ann"}, written.version), entry

swap = {"body": models.ValueBody(value=2), "if_match": f'"{entry.version}"'}
swapped = set_entry.sync(**key, **swap)
refused = set_entry.sync(**key, **swap)
assert isinstance(refused, models.Problem), refused
assert (refused.type_, refused.current_version) == ("/problems/version-mismatch", swapped.version), refused

body = models.TxnBody(
    compare=[models.Comparison(key=key["key"], version=swapped.version)],
    then=[models.SetOperation(op="set", key="python", value=3), models.GetOperation(op="get", key=key["key"])],
)
done = txn.sync(client=client, body=body)
assert done.succeeded and [result.status for result in done.results] == [201, 200], done
assert done.results[1].value == 2, done

assert delete_entry.sync(**key).deleted
assert get_entry.sync(**key).type_ == "/problems/miss"
assert list_voters.sync(1, client=client).voters == [1]
