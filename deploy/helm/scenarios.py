"""Tests the chart's pods as real processes. `check` runs this in new namespaces.

Usage: scenarios.py BINARY CHART WORK_DIRECTORY [SCENARIO…]
"""

import json
import os
import secrets
import ssl
import sys
import time
from pathlib import Path

from kubelet import DOMAIN, Release, create_network, run, until

sys.path.append(str(Path(__file__).resolve().parents[2] / "cluster-tests"))
from support.resp import Connection, decode

NAME = "cache-quorate"
KEYS = 200
# Longer than a bootstrap takes, including the expiry of a promise from an earlier attempt.
OBSERVATION_SECONDS = 12
BACKUP_VOLUME = ("--values", "values/backup-volume.yaml")
INSECURE = ("--values", "values/insecure.yaml")


def create_secrets(release):
    """Follows docs/operations/kubernetes.md."""
    certs = release.directory / "certs"
    run(
        release.binary,
        "tls",
        "init",
        certs,
        "--nodes",
        1,
        "--host",
        f"*.{NAME}-peers.{DOMAIN}",
        "--host",
        f"{NAME}.{DOMAIN}",
        "--host",
        f"{NAME}-sentinel.{DOMAIN}",
    )
    files = {"tls.crt": "node-1.pem", "tls.key": "node-1.key", "ca.crt": "ca.pem"}
    release.secrets[f"{NAME}-tls"] = {key: (certs / name).read_text() for key, name in files.items()}
    release.secrets[f"{NAME}-root-token"] = {"root-token": secrets.token_urlsafe(32)}


def redis(release, commands, service=NAME, port=7270, authenticate=True):
    """Sends commands through a Service, with TLS. Returns the replies as `Connection.read_exact` does."""
    context = ssl.create_default_context(cadata=release.secrets[f"{NAME}-tls"]["ca.crt"])
    host, port = release.service_address(service, port)
    with Connection(port, host, tls=context, tls_name=f"{service}.{DOMAIN}") as connection:
        if authenticate:
            connection.call("AUTH", release.secrets[f"{NAME}-root-token"]["root-token"])
        return connection.pipeline_exact([command.split() for command in commands])


def write_keys(release, prefix):
    assert redis(release, [f"SET {prefix}:{n} {n}" for n in range(KEYS)]) == ["+OK"] * KEYS


def check_keys(release, *prefixes):
    """Every pod serves all keys."""
    expected = {f"{prefix}:{n}": str(n) for prefix in prefixes for n in range(KEYS)}
    for pod in release.pods.values():
        exported = until(f"{pod.name} exports the keys", lambda: pod.exec("export"))
        assert {item["key"]: item["value"] for item in map(json.loads, exported.splitlines())} == expected


def settled(release):
    """Waits until the members are exactly the pods, and every group has three voters among them. Returns the status."""

    def status():
        output = release.pods[min(release.pods)].exec("status", "-o", "json")
        if not output:
            return None
        view = json.loads(output)
        members = sorted((node["peer"], node["state"]) for node in view["nodes"])
        if members != sorted((f"{release.host(ordinal)}:7170", "active") for ordinal in release.pods):
            return None
        known = set(ids(view))
        healthy = all(len(group["voters"]) >= 3 and set(group["voters"]) <= known for group in view["groups"])
        return view if healthy else None

    release.wait_until_ready()
    return until("the members are the pods, and all groups are fully replicated", status)


def ids(view):
    """The node ids, in the order of the pods."""
    return [node["id"] for node in sorted(view["nodes"], key=lambda node: node["peer"])]


def install(release, *flags):
    release.apply(*flags)
    view = settled(release)
    write_keys(release, "first")
    return view


def check_pods_wait(release, *ordinals):
    """The pods stay alive, but neither become ready nor accept a write."""
    pods = [release.pods[ordinal] for ordinal in ordinals]
    for pod in pods:
        until(f"{pod.name} is alive", lambda: pod.passes("livenessProbe"))
    end = time.monotonic() + OBSERVATION_SECONDS
    while time.monotonic() < end:
        for pod in pods:
            assert not pod.passes("readinessProbe"), f"{pod.name} became ready without a majority"
        time.sleep(0.2)
    for pod in pods:
        assert pod.passes("livenessProbe")
        assert pod.exec("set", "stray", "1", "--timeout", "1s") is None, (
            f"{pod.name} accepted a write without a majority"
        )


def installation_has_tls_tokens_and_backups(release):
    release.zones = {f"{NAME}-{ordinal}": f"zone-{ordinal}" for ordinal in range(3)}
    view = install(release, *BACKUP_VOLUME)
    check_keys(release, "first")
    assert {node["zone"] for node in view["nodes"]} == set(release.zones.values())
    assert {node["memory_max_bytes"] for node in view["nodes"]} == {1 << 30}, "memory-max is not half of the limit"

    pod = release.pods[0]
    assert redis(release, ["GET first:1"], authenticate=False)[0].startswith("-NOAUTH")
    assert pod.get("/v1/cluster") == 401
    assert pod.get("/metrics") == 200
    assert pod.exec("status", "--endpoint", f"http://{release.host(0)}:7070", "--timeout", "1s") is None
    [address] = redis(release, ["SENTINEL GET-MASTER-ADDR-BY-NAME quorate"], f"{NAME}-sentinel", 26379)
    host, port = decode(address, text=True)
    assert host in map(release.host, release.pods) and port == "7270"

    until(
        "a scheduled backup has all keys",
        lambda: f" {KEYS} keys" in (pod.exec("backup", "verify", "/var/backups/quorate") or ""),
    )
    files = list((release.claims / "backups").rglob("*.quorate"))
    assert files and not any(path.stat().st_mode & 0o007 for path in files), "backups are world-readable"


def insecure_installation_serves_its_service_names(release):
    release.secrets.clear()
    release.apply(*INSECURE)
    assert {node["memory_max_bytes"] for node in settled(release)["nodes"]} == {512 << 20}
    assert release.pods[0].get("/v1/cluster", host=f"{NAME}:7070") == 200
    assert release.pods[0].get("/v1/cluster", host="attacker.example:7070") not in (200, None)


def rolling_restart_does_not_drain(release):
    before = install(release)
    pods = dict(release.pods)
    # The metrics token changes the pod template, and the settings cover each type of value.
    release.apply(
        "--set",
        "metrics.tokenSecretName=metrics",
        "--set-json",
        'settings={"value-max":2000000,"log-keys":true,"slow-log":"1s"}',
    )
    assert all(release.pods[ordinal] is not pod and pod.process.returncode == 0 for ordinal, pod in pods.items())
    after = settled(release)
    assert ids(after) == ids(before)
    assert [group["voters"] for group in after["groups"]] == [group["voters"] for group in before["groups"]]
    assert release.pods[0].get("/metrics") == 401
    check_keys(release, "first")


def pod_with_lost_volume_rejoins_as_new_member(release):
    first = before = install(release)
    # In the end, no original volume is left.
    for ordinal in range(3):
        release.stop(ordinal)
        release.delete_volume(ordinal)
        release.start(ordinal)
        until("the pod is a member", lambda: ids(settled(release))[ordinal] != ids(before)[ordinal])
        after = settled(release)
        assert after["cluster_id"] == first["cluster_id"]
        assert len(set(ids(after)) & set(ids(before))) == 2
        before = after
    check_keys(release, "first")


def pod_with_lost_volume_waits_for_majority(release):
    before = install(release)
    release.stop(0, 1)
    release.delete_volume(0)
    release.start(0)
    check_pods_wait(release, 0)
    release.start(1)
    until("the pod is a member", lambda: ids(settled(release))[0] != ids(before)[0])
    assert settled(release)["cluster_id"] == before["cluster_id"]
    check_keys(release, "first")


def one_surviving_volume_prevents_bootstrap(release):
    # With five pods, the empty ones are a majority, and enough for the replication factor.
    install(release, "--set", "replicas=5")
    release.stop(0, 1, 2, 3, 4)
    release.delete_volume(0, 1, 2, 3)
    release.start(0, 1, 2, 3)
    check_pods_wait(release, 0, 1, 2, 3)
    release.start(4)
    check_pods_wait(release, 0, 1, 2, 3, 4)


def disabled_bootstrap_prevents_empty_cluster(release):
    install(release)
    release.apply("--set", "bootstrap=false")
    release.stop(0, 1, 2)
    release.delete_volume(0, 1, 2)
    release.start(0, 1, 2)
    check_pods_wait(release, 0, 1, 2)


def scaling_from_3_to_5_to_3_keeps_data(release):
    before = install(release)
    pods = dict(release.pods)
    release.apply("--set", "replicas=5")
    until("the new pods have replicas", lambda: all(node["replicas"] for node in settled(release)["nodes"]))
    write_keys(release, "second")
    removed = ids(settled(release))[3:]

    release.apply("--set", "replicas=3")
    # The hook has finished before the pods stopped, so there is nothing to wait for.
    after = json.loads(release.pods[0].exec("status", "-o", "json"))
    assert ids(after) == ids(before)
    assert all(sorted(group["voters"]) == sorted(ids(before)) for group in after["groups"])
    assert release.pods == pods, "scaling restarted a pod"
    check_keys(release, "first", "second")

    # The same ordinal can be used again, as a new member.
    release.delete_volume(3, 4)
    release.apply("--set", "replicas=4")
    assert ids(settled(release))[3] not in removed
    check_keys(release, "first", "second")


SCENARIOS = [
    installation_has_tls_tokens_and_backups,
    insecure_installation_serves_its_service_names,
    rolling_restart_does_not_drain,
    pod_with_lost_volume_rejoins_as_new_member,
    pod_with_lost_volume_waits_for_majority,
    one_surviving_volume_prevents_bootstrap,
    disabled_bootstrap_prevents_empty_cluster,
    scaling_from_3_to_5_to_3_keeps_data,
]


def main(binary, chart, work, *names):
    os.umask(0o022)
    create_network()
    by_name = {scenario.__name__: scenario for scenario in SCENARIOS}
    for name in names or by_name:
        release = Release(binary, chart, Path(work) / name)
        create_secrets(release)
        start = time.monotonic()
        try:
            by_name[name](release)
        except Exception:
            for log in sorted(release.directory.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
            for pod in release.pods.values():
                print(f"--- status of {pod.name}", pod.exec("status", "--timeout", "1s"), sep="\n")
            print(f"{name}: FAILED", flush=True)
            raise
        release.stop(*release.pods)
        print(f"{name}: ok, {time.monotonic() - start:.0f} s", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
