"""Compares a topic with a cluster: `compare.py BROKER TOPIC HTTP-PORT NAMESPACE…`.

Reads until the last record of each key is what the cluster has. The namespaces must not share a key name.
"""

import json
import sys
import time
import urllib.request

from kafka import KafkaConsumer, TopicPartition

SECONDS_MAX = 60


def stored(port, namespace):
    """The version of each key in a namespace."""
    versions, cursor = {}, ""
    while cursor is not None:
        url = f"http://127.0.0.1:{port}/v1/kv/{namespace}?limit=1000{cursor and '&cursor=' + cursor}"
        page = json.load(urllib.request.urlopen(url))
        versions.update((entry["key"], entry["version"]) for entry in page["entries"])
        cursor = page["cursor"]
    return versions


def main(broker, topic, port, *namespaces):
    consumer = KafkaConsumer(bootstrap_servers=broker, enable_auto_commit=False)
    consumer.assign([TopicPartition(topic, number) for number in consumer.partitions_for_topic(topic)])
    consumer.seek_to_beginning()
    expected = {key: version for namespace in namespaces for key, version in stored(port, namespace).items()}
    mirrored, records = {}, 0
    deadline = time.monotonic() + SECONDS_MAX
    while mirrored != expected:
        if time.monotonic() > deadline:
            differing = {key for key in expected | mirrored if expected.get(key) != mirrored.get(key)}
            print(f"{len(differing)} keys differ after {records} records, such as", *sorted(differing)[:5])
            return 1
        for batch in consumer.poll(timeout_ms=500).values():
            for record in batch:
                records += 1
                key = record.key.decode()
                if record.value is None:
                    mirrored.pop(key, None)
                else:
                    mirrored[key] = json.loads(record.value)["version"]
    print(f"{len(expected)} keys are the same in the cluster and in the topic, after {records} records")
    return 0


sys.exit(main(*sys.argv[1:]))
