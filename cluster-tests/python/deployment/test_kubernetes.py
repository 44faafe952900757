"""Follows docs/operations/kubernetes.md on the cluster that `kubectl` uses. It needs five machines and a default storage class.

In the names of chart values, `__` stands for a dot. `status=1` expects Helm to refuse. `members()` waits until the
cluster has settled, and returns the node ids in the order of the pods. Three values of the chart recur: `bootstrap`
lets pods with empty volumes form a new cluster, `maintenance` stops all nodes but keeps their pods for a repair, and
`forceRevision` overrides a refusal for the one Helm revision that it names. To drain a node is to move its data to the
others before it is removed.
"""

import json
import re
import secrets

import pytest

from deployment.release import CHART, KIND_VALUES, Release, until
from support.prerequisites import require

DATA = "/var/lib/quorate/data"
# Five pods must fit on small machines.
SMALL = {"resources__requests__cpu": "100m"}


def install_with_secrets(release):
    release.install("--wait", **SMALL)


@pytest.fixture(scope="module")
def documented(module_testbed, options):
    require("kubectl", "helm")
    release = Release(module_testbed, options)
    release.create_secrets()
    install_with_secrets(release)
    token = release.cli(
        "token", "create", "--name", "app", "--allow", "~* &* +@all -@admin -flushdb -flushall +role db=default"
    )
    release.cli("set", "greeting", "hello")
    release.upgrade(bootstrap=False)
    release.start_client()
    release.client.use_credentials((release.directory / "certs/ca.pem").read_text(), token)
    return release


@pytest.fixture
def release(documented):
    """The documented installation, which the tests share. Each leaves it with three healthy nodes and its data."""
    yield documented
    assert len(documented.members()) == 3
    assert documented.cli("get", "greeting") == "hello"


@pytest.fixture
def empty(testbed, options):
    """A new namespace in which nothing is installed yet."""
    require("kubectl", "helm")
    return Release(testbed, options)


def new_template():
    """Values that change only the pod template, so that an upgrade restarts every pod."""
    return {"podAnnotations__rolled": secrets.token_hex(4)}


def override(refusal):
    """The value that a refusal names as its override."""
    return {"forceRevision": int(re.search(r"--set forceRevision=(\d+)", refusal)[1])}


def test_installation_needs_tls_and_tokens(release):
    def status(scheme, path):
        url = f"{scheme}://quorate.{release.domain}:7070{path}"
        return release.client.curl("--insecure", "-o", "/dev/null", "-w", "%{http_code}", url)

    assert (status("https", "/v1/cluster"), status("https", "/metrics")) == ("401", "200")
    assert status("http", "/metrics") != "200"
    nodes = json.loads(release.cli("status", "-o", "json"))["nodes"]
    assert {node["memory_max_bytes"] for node in nodes} == {1290 << 20}, "memory-max is not 63 % of the limit"


def test_deleted_pod_causes_no_error(release):
    with release.writing():
        release.delete_pods(0)
        release.wait_for_rollout()


def test_rolling_upgrade_causes_no_error_although_clients_cache_addresses(release):
    members, pods = release.members(), release.pod_ids()
    with release.writing():
        release.upgrade(**new_template())
        release.wait_for_rollout()
    assert release.members() == members
    assert not pods.items() & release.pod_ids().items()


def test_all_pods_restart_with_new_addresses(release):
    with release.writing(may_fail=True, pause_max=None):
        release.delete_pods(0, 1, 2)
        release.wait_for_rollout()


def test_pod_without_its_volume_joins_as_a_new_node(release):
    before = release.members()
    with release.writing():
        release.delete_volumes(1)
        after = release.members()
    assert [old == new for old, new in zip(before, after, strict=True)] == [True, False, True]


def test_eviction_takes_one_pod_at_a_time(release):
    """This is what `kubectl drain` does, which would also move the pods of others."""

    def evict(ordinal, status):
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"quorate-{ordinal}"}}
        url = f"/api/v1/namespaces/{release.namespace}/pods/quorate-{ordinal}/eviction"
        release.kubectl("create", "--raw", url, "-f", "-", input=json.dumps(body), status=status)

    until("the budget allows one eviction", lambda: release.get("pdb/quorate")["status"]["disruptionsAllowed"])
    with release.writing():
        evict(1, status=0)
        evict(2, status=1)
        release.wait_for_rollout()


def test_upgrade_is_refused_while_a_pod_is_down(release):
    release.break_pods(0)
    pods, change = release.pod_ids(), new_template()
    with release.writing():
        refusal = release.upgrade(status=1, **change).stderr
        assert "while quorate-0 is not ready" in refusal
        # This upgrade restarts nothing.
        release.upgrade(bootstrap=False)
    assert release.pod_ids() == pods

    release.upgrade(**override(release.upgrade(status=1, **change).stderr), **change)
    until("pod 2 is replaced", lambda: release.pod_ids().get(2) != pods[2])
    release.delete_pods(0)
    release.wait_for_rollout()

    # The override has expired, although --reuse-values keeps it.
    release.break_pods(1)
    assert "while quorate-1 is not ready" in release.upgrade(status=1, **new_template()).stderr
    release.delete_pods(1)


@pytest.mark.parametrize("remedy", ["rollback", "upgrade"])
def test_wrong_image_stops_at_the_first_pod_and_is_repaired(release, remedy):
    pods = release.pod_ids()
    with release.writing():
        release.upgrade(image__tag="missing")
        until("pod 2 is replaced", lambda: release.pod_ids().get(2) not in (None, pods[2]))
        if remedy == "rollback":
            release.helm("rollback", "quorate", "--wait")
        else:
            release.upgrade(image__tag=release.tag)
        release.wait_for_rollout()
    assert [release.pod_ids()[ordinal] for ordinal in (0, 1)] == [pods[0], pods[1]]


def test_upgrade_repairs_a_cluster_that_is_down(release):
    release.break_pods(0, 1, 2)
    release.upgrade("--wait", **new_template())


def test_rollback_repairs_a_cluster_that_is_down(release):
    release.break_pods(0, 1, 2)
    notes = release.upgrade(image__tag="missing").stdout
    release.helm("rollback", "quorate", "--no-hooks")
    release.kubectl(*re.search(r"kubectl (delete pod .*)", notes)[1].split())


def test_scaling_up_and_down_and_up_causes_no_error(release):
    members, pods = release.members(), release.pod_ids()
    with release.writing():
        release.upgrade(replicas=5)
        removed = release.members()[3:]
        release.upgrade("--wait", replicas=3)
        assert release.members() == members
        # The volumes of the removed nodes still exist.
        release.upgrade(replicas=5)
        assert not set(release.members()) & set(removed)
        assert f"removed-node-{removed[0]}" in release.exec(3, "ls", DATA)
        release.helm("rollback", "quorate")
    assert release.members() == members
    assert release.pod_ids() == pods, "scaling has restarted a pod"


def test_reinstallation_finds_the_data(release):
    release.uninstall()
    install_with_secrets(release)


def wait_for_peers(release, *ordinals):
    """Waits until the pods have found that they cannot form or join a cluster."""

    def is_waiting(ordinal):
        log = release.kubectl("logs", f"quorate-{ordinal}", status=None).splitlines()
        # The first report is only informational. The warning follows if nothing has changed.
        return any("WARN" in line and "not part of a cluster yet" in line for line in log)

    until("the pods are waiting", lambda: all(map(is_waiting, ordinals)))
    assert not release.ready_pods()


def test_maintenance_recovers_from_two_lost_volumes(release):
    lost = release.members()[1:]
    release.delete_volumes(1, 2)
    wait_for_peers(release, 1, 2)

    release.upgrade("--wait", maintenance=True)
    release.exec(0, "cp", "-a", DATA, "/var/lib/quorate/before-repair")
    release.cli("repair", "--data-dir", DATA, "--report", "/tmp/0.json")
    release.cli(
        "repair", "--data-dir", DATA, "--recover", "/tmp/0.json", "--lost-nodes", ",".join(map(str, lost)), "--yes"
    )
    slices = release.get("endpointslices", "-l", "kubernetes.io/service-name=quorate")["items"]
    assert not any(item.get("ports") for item in slices), "clients are sent to the stopped nodes"
    release.upgrade("--wait", maintenance=False)
    assert not set(release.members()) & set(lost)


def test_wrong_image_at_installation_is_corrected_by_an_upgrade(empty):
    empty.install("--values", KIND_VALUES, "--wait", "--timeout=10s", image__tag="missing", status=1)
    empty.upgrade("--wait", image__tag=empty.tag)
    assert len(empty.members()) == 3

    # Without `bootstrap`, the loss of all volumes is an outage instead of an empty cluster.
    empty.upgrade(bootstrap=False)
    empty.delete_volumes(0, 1, 2)
    wait_for_peers(empty, 0, 1, 2)


def test_installation_on_one_machine_is_corrected_by_an_upgrade(empty):
    empty.start_client()
    machine = empty.get("node", empty.get("pod/client")["spec"]["nodeName"])["metadata"]["labels"]
    selector = {"kubernetes.io/hostname": machine["kubernetes.io/hostname"]}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    empty.create("v1", "PersistentVolumeClaim", {"name": "backups"}, claim)
    empty.install("--values", KIND_VALUES, nodeSelector=selector, placement__onePodPerMachine=True)
    until("one pod runs", lambda: any(pod["status"]["phase"] == "Running" for pod in empty.pods().values()))

    empty.upgrade("--wait", placement__onePodPerMachine=False, backup__claimName="backups", backup__every="10s")
    assert len(empty.members()) == 3
    url = f"quorate.{empty.namespace}:7070/v1/raw/default/greeting"
    empty.client.curl("-X", "PUT", url, "-d", "hello")
    assert empty.client.curl(url) == "hello"
    assert empty.client.curl("-H", "Host: attacker.example", url) != "hello"
    until(
        "a backup has the key", lambda: " 1 key" in empty.cli("backup", "verify", "/var/backups/quorate", status=None)
    )


def test_scaling_down_is_refused_during_maintenance(empty):
    """The stopped nodes cannot be drained, and their volumes would be deleted."""
    empty.install("--values", KIND_VALUES, "--wait", replicas=4, maintenance=True, scaleDown__deleteVolumes=True)
    assert "cannot be drained" in empty.upgrade(replicas=3, status=1).stderr
    assert "cannot be drained" in empty.upgrade(replicas=3, maintenance=False, status=1).stderr


def test_single_pod_with_the_usual_values_grows_to_three(empty):
    values = {"podSecurityContext__runAsUser": 1234, "podLabels__team": "web", "service__type": "NodePort"}
    empty.install("--values", KIND_VALUES, "--wait", replicas=1, **values)
    empty.cli("set", "greeting", "hello")
    assert empty.exec(0, "id", "-u") == "1234"
    assert empty.pods()[0]["metadata"]["labels"]["team"] == "web"
    assert all(port["nodePort"] for port in empty.get("service/quorate")["spec"]["ports"])

    empty.upgrade(replicas=3)
    assert len(empty.members()) == 3
    assert empty.cli("get", "greeting", ordinal=2) == "hello"
    assert "cannot be drained" in empty.upgrade(replicas=1, status=1).stderr


def on_four_machines(release):
    """Values with which a fifth pod cannot start."""
    machines = [node for node in release.get("nodes")["items"] if not node["spec"].get("taints")][:4]
    names = [machine["metadata"]["labels"]["kubernetes.io/hostname"] for machine in machines]
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": names}]}
    affinity = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    return {"affinity__nodeAffinity": affinity, "placement__onePodPerMachine": True}


def test_cluster_that_has_not_formed_shrinks_only_with_an_override_that_expires(empty):
    empty.install("--values", KIND_VALUES, replicas=5, scaleDown__deleteVolumes=True, **on_four_machines(empty))
    until("four pods run", lambda: sum(pod["status"]["phase"] == "Running" for pod in empty.pods().values()) == 4)

    assert "no pod is ready" in empty.upgrade(replicas=3, scaleDown__drain=False, status=1).stderr
    refusal = empty.upgrade(replicas=3, status=1).stderr
    empty.upgrade("--wait", replicas=3, placement__onePodPerMachine=False, **override(refusal))
    assert len(empty.members()) == 3
    assert empty.claims() == set(range(5))

    # --reuse-values keeps the override, but it applies to no later revision.
    empty.write_keys()
    empty.upgrade(replicas=5)
    empty.members()
    empty.break_pods(*range(5))
    assert "no pod is ready" in empty.upgrade(replicas=3, status=1).stderr
    empty.delete_pods(*range(5))
    empty.members()

    empty.upgrade("--wait", replicas=3)
    assert len(empty.members()) == 3 and empty.has_keys()
    assert empty.claims() == {0, 1, 2}


@pytest.fixture
def grown(empty):
    """Five nodes with data. Revision 1 had three, and both revisions have disabled the drain."""
    empty.install("--values", KIND_VALUES, "--wait", scaleDown__drain=False, scaleDown__deleteVolumes=True)
    empty.write_keys()
    empty.upgrade(replicas=5)
    empty.members()
    return empty


def test_running_cluster_does_not_shrink_without_a_drain(grown):
    pods = grown.pod_ids()
    for values in ({"replicas": 4}, {"replicas": 3}, {"replicas": 3, "forceRevision": 3}):
        assert "--set scaleDown.drain=true" in grown.upgrade(status=1, **values).stderr
    assert "maintenance" in grown.upgrade(replicas=3, maintenance=True, status=1).stderr
    assert grown.pod_ids() == pods

    # The nodes are still members when their pods have been taken away without Helm.
    grown.kubectl("scale", "statefulset/quorate", "--replicas=0")
    assert "--set replicas=5" in grown.upgrade(replicas=3, status=1).stderr
    assert grown.claims() == set(range(5))


def test_rollback_drains_although_the_earlier_revision_disabled_the_drain(grown):
    grown.helm("rollback", "quorate", 1, "--wait")
    assert len(json.loads(grown.cli("status", "-o", "json", status=None))["nodes"]) == 3
    assert grown.has_keys()


def test_first_revision_in_a_new_namespace_has_the_rollback_hooks(empty):
    flags = ["--namespace", f"{empty.namespace}-new", "--create-namespace", "--dry-run=server"]
    manifests = empty.helm("install", "quorate", CHART, *flags, "--set", "scaleDown.drain=false").stdout
    assert "helm.sh/hook: pre-rollback\n" in manifests


def test_installation_is_refused_over_the_volumes_of_more_members(empty):
    flags = ["--values", KIND_VALUES, "--wait"]
    empty.install(*flags, replicas=5)
    empty.write_keys()
    members = empty.members()
    empty.uninstall()

    for replicas in (3, 4, 1):
        assert "--set replicas=5" in empty.install(*flags, replicas=replicas, status=1).stderr
    assert "WARNING" not in empty.install(*flags, replicas=5).stdout
    assert empty.members() == members

    # The claims that a drain leaves behind cause only a warning.
    empty.upgrade("--wait", replicas=3)
    empty.uninstall()
    assert "no pod for data-quorate-3, data-quorate-4" in empty.install(*flags, replicas=3).stdout
    assert empty.members() == members[:3] and empty.has_keys()

    empty.uninstall()
    empty.install(*flags, replicas=5)
    assert empty.members()[:3] == members[:3] and empty.has_keys()

    # The remaining volumes still count the deleted ones as members. Without any of them, the cluster is a new one.
    empty.uninstall()
    empty.kubectl("delete", "pvc", "data-quorate-3", "data-quorate-4")
    assert "--set replicas=5" in empty.install(*flags, replicas=3, status=1).stderr
    empty.kubectl("delete", "pvc", "-l", "app.kubernetes.io/instance=quorate")
    empty.install(*flags, replicas=1)


def test_cluster_name_does_not_change_while_pods_are_added(empty):
    empty.install("--values", KIND_VALUES, "--wait")
    refusal = empty.upgrade(clusterName="renamed", replicas=4, status=1).stderr
    assert f'"{empty.namespace}/quorate"' in refusal and "upgrade with replicas=3 first" in refusal

    # The chart cannot see whether a pod that is down has joined the cluster.
    empty.break_pods(2)
    refusal = empty.upgrade(clusterName="renamed", status=1).stderr
    assert "wait until quorate-2 is ready" in refusal

    # The wrong image stops the rollout, so that two pods keep the old name.
    empty.upgrade(clusterName="renamed", image__tag="missing", **override(refusal))
    assert "upgrade with replicas=3 first" in empty.upgrade(replicas=4, status=1).stderr
    empty.upgrade(image__tag=empty.tag)
    empty.wait_for_rollout()

    empty.upgrade(replicas=4)
    empty.wait_for_rollout()


def test_rollback_that_changes_the_cluster_name_and_adds_a_pod_is_completed_by_restarts(empty):
    empty.install("--values", KIND_VALUES, "--wait", replicas=4, scaleDown__deleteVolumes=True)
    empty.write_keys()
    empty.upgrade("--wait", replicas=3, clusterName="renamed")
    empty.wait_for_rollout()

    empty.helm("rollback", "quorate")
    until("pod 3 reports the other name", lambda: "renamed" in empty.kubectl("logs", "quorate-3", status=None))
    assert empty.ready_pods() == {0, 1, 2}

    for ordinal in (2, 1, 0):
        empty.delete_pods(ordinal)
        until("the members are ready", lambda: empty.ready_pods() >= {0, 1, 2})
    empty.wait_for_rollout()
    assert empty.has_keys()
