"""The cluster's nodes, groups and slots, and the order of preference that follows from them."""

import binascii
import bisect
import random
from typing import Any

_SLOTS = 16_384


def slot_of(key: bytes) -> int:
    """Returns the slot of a key, or of its hash tag, as in Redis Cluster."""
    _, _, rest = key.partition(b"{")
    tag, closing, _ = rest.partition(b"}")
    return binascii.crc_hqx(tag if tag and closing else key, 0) % _SLOTS


class Topology:
    def __init__(self, document: Any) -> None:
        self.cluster_id = str(document["cluster_id"])
        if not self.cluster_id.isprintable():  # It is sent in a header.
            raise ValueError("the cluster's id is not printable")
        self.urls = {int(node["id"]): str(node["url"]) for node in document["nodes"] if node.get("url")}

        groups = {group["id"]: (group.get("leader"), list(group["replicas"])) for group in document["groups"]}
        spans = sorted((int(span["first"]), int(span["last"]), span["group"]) for span in document["slots"])
        self._spans = [(first, last, groups.get(group, (None, []))) for first, last, group in spans]

        # If some nodes lead no group, sending to the leaders would leave those nodes idle.
        self._prefers_leaders = self.urls.keys() <= {leader for leader, _ in groups.values()}

    def order(self, key: bytes | None) -> list[int]:
        """Returns the ids of all nodes, in the order of preference for a key."""
        leader, replicas = self._group_of(key) if key is not None else (None, [])
        if not self._prefers_leaders:
            leader = None

        nodes = list(self.urls)
        random.shuffle(nodes)
        return sorted(nodes, key=lambda node: (node != leader, node not in replicas))

    def first_choices(self, key: bytes) -> frozenset[int]:
        """Returns the nodes of which `order` puts a random one first. An empty set stands for all nodes."""
        leader, replicas = self._group_of(key)
        return frozenset([leader] if self._prefers_leaders and leader is not None and leader in self.urls else replicas)

    def _group_of(self, key: bytes) -> tuple[int | None, list[int]]:
        slot = slot_of(key)
        index = bisect.bisect_right(self._spans, slot, key=lambda span: span[0]) - 1
        if index < 0 or slot > self._spans[index][1]:
            return None, []
        return self._spans[index][2]
