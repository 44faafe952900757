"""Tests backups against a real S3-compatible server, SeaweedFS. The tests share a cluster, and run in this order.

The server needs the feature `s3`. WEED is SeaweedFS's program (default: weed). Needs curl 7.75 or later.
"""

import base64
import json
import os
import re

import pytest

from support import HOST
from support.cluster import Cluster
from support.prerequisites import require, server_binary
from support.processes import free_port, run, wait_until

WAIT_SECONDS_MAX = 90
# Random bytes in each of four values. Together they need several parts of an upload.
RANDOM_BYTES = 3_000_000
MANUAL = "s3://backups/manual"
SCHEDULED = "s3://scheduled/cache"
SCHEDULE = ("backup", "schedule", SCHEDULED, "--every", "10s", "--full-every", "19s", "--keep", "5s")
HOURLY = ("--every", "1h", "--keep", "1d")
ADMIN = {"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": "admin-secret-key"}
READER = {"AWS_ACCESS_KEY_ID": "reader", "AWS_SECRET_ACCESS_KEY": "reader-secret-key"}
WRONG = ADMIN | {"AWS_SECRET_ACCESS_KEY": "wrong-secret-key"}
CURL = ("curl", "--silent", "--show-error", "--fail", "--max-time", 20)


def s3(method, path, status=0):
    """Sends a request with curl, which is independent of Quorate's S3 client."""
    flags = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(ADMIN.values())]
    flags += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method]
    return run(*CURL, *flags, f"{os.environ['AWS_ENDPOINT']}/{path}", status=status)


def objects(bucket):
    return re.findall("<Key>(.*?)</Key>", s3("GET", f"{bucket}?list-type=2").stdout)


def has_incremental_backup(bucket):
    return re.search("-full-.*-incremental-", " ".join(objects(bucket)))


def prints(pattern, node, *arguments):
    """Whether the output of a command matches, whatever its exit status."""
    done = node.cli(*arguments, status=None)
    return re.search(pattern, done.stdout + done.stderr, re.S)


def assert_refused(pattern, node, *arguments, env=None):
    done = node.cli(*arguments, status=None, env=env)
    output = done.stdout + done.stderr
    assert done.returncode != 0
    assert re.search(pattern, output, re.S)
    assert "secret-key" not in output


def eventually(what, condition):
    wait_until(what, condition, WAIT_SECONDS_MAX, interval=0.3)


def restart_with(node, credentials):
    if node.is_running():
        node.stop()
    node.env |= credentials
    node.restart()


@pytest.fixture(scope="module")
def weed(module_testbed):
    program = os.environ.get("WEED", "weed")
    require(program, "curl")
    assert "aws-sigv4" in run("curl", "--help", "all").stdout, "this suite needs curl 7.75 or later"
    work = module_testbed.directory / "weed"
    work.mkdir()
    identities = [
        {"name": name, "credentials": [{"accessKey": name, "secretKey": f"{name}-secret-key"}], "actions": actions}
        for name, actions in {"admin": ["Admin", "Read", "Write", "List"], "reader": ["Read", "List"]}.items()
    ]
    (work / "s3.json").write_text(json.dumps({"identities": identities}))
    ports = {service: free_port() for service in ("master", "volume", "filer", "s3")}
    flags = [f"-dir={work}", f"-ip={HOST}", f"-ip.bind={HOST}", "-s3", f"-s3.config={work}/s3.json"]
    for service, port in ports.items():
        flags += [f"-{service}.port={port}", f"-{service}.port.grpc={free_port()}"]
    flags += [f"-s3.localSocket={work}/s3.sock", f"-filer.localSocket={work}/filer.sock"]
    flags += ["-s3.port.iceberg=0", "-master.telemetry=false"]
    # Each bucket reserves several volumes, so they must be small and many.
    flags += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=100MiB"]
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("AWS_"):
                patch.delenv(name)
        module_testbed.start("weed", program, "server", *flags)
        settings = {"AWS_ENDPOINT": f"http://{HOST}:{ports['s3']}", "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true"}
        for name, value in (settings | ADMIN).items():
            patch.setenv(name, value)
        for bucket in ("backups", "scheduled"):
            eventually(f"the bucket {bucket} exists", lambda: s3("PUT", bucket, status=None).returncode == 0)
        # The server accepts objects only once its volume server has registered.
        assign = f"http://{HOST}:{ports['master']}/dir/assign"
        eventually("SeaweedFS has a volume", lambda: run(*CURL, assign, status=None).returncode == 0)
        yield


@pytest.fixture(scope="module")
def cluster(module_testbed, weed):
    cluster = Cluster(module_testbed, binary=server_binary("s3"), flags=["--value-max", "8MiB"]).start()
    assert not prints("no S3 support", cluster.node(1), "backup", "list", MANUAL), "the binary lacks the feature s3"
    return cluster


def test_backups_and_restores(testbed, cluster):
    first, second, _ = cluster.nodes
    values = {f"small:{number}": str(number) for number in range(1000)}
    values |= {f"large:{number}": base64.b64encode(os.urandom(RANDOM_BYTES)).decode() for number in range(4)}
    first.cli("import", "-", input="".join(json.dumps({"key": key, "value": values[key]}) + "\n" for key in values))
    first.cli("backup", "create", MANUAL)
    first.cli("del", "small:1")
    first.cli("set", "small:2", "changed")
    first.cli("set", "added", "new")
    second.cli("backup", "create", MANUAL, "--incremental")
    assert has_incremental_backup("backups")
    # A location below another one is separate from it.
    first.cli("backup", "create", f"{MANUAL}/below")
    assert first.cli("backup", "list", MANUAL).stdout.count("\n") == 3
    assert prints("-incremental-.* is intact", first, "backup", "verify", MANUAL)

    [restored] = Cluster(testbed, size=1, groups=1, binary=cluster.binary, flags=["--value-max", "8MiB"]).start().nodes
    restored.cli("backup", "restore", MANUAL)
    if sorted(restored.cli("export").stdout.splitlines()) != sorted(first.cli("export").stdout.splitlines()):
        pytest.fail("the restored cluster differs")


def test_wrong_credentials(cluster):
    first, _, third = cluster.nodes
    before = objects("backups")
    assert_refused("403", first, "backup", "create", MANUAL, env=WRONG)
    assert_refused("403", first, "backup", "restore", MANUAL, env=WRONG)
    assert_refused("403", first, "backup", "create", MANUAL, env=READER)
    assert_refused("NoSuchBucket", first, "backup", "list", "s3://missing/path")

    # One node that may only read is enough to refuse a schedule.
    restart_with(third, READER)
    eventually("all nodes are up", lambda: prints("3/3 nodes up", first, "status"))
    assert_refused("node 3 cannot use the backup location.*403", first, "backup", "schedule", MANUAL, *HOURLY)
    assert prints("No backups are scheduled", first, "backup", "schedule")
    assert objects("backups") == before
    third.stop()
    assert prints(r"not tested on nodes \[3\]", first, "backup", "schedule", "s3://backups/untested", *HOURLY)
    first.cli("backup", "schedule", "--off")
    restart_with(third, ADMIN)


def test_schedule_retention_and_failing_backups(cluster):
    first, second, third = cluster.nodes
    first.cli(*SCHEDULE)
    eventually("an incremental backup follows a full one", lambda: has_incremental_backup("scheduled"))
    oldest = objects("scheduled")[0]

    def is_replaced():
        names = " ".join(objects("scheduled"))
        return "-full-" in names and oldest not in names

    # The leader of group 0, the meta group, runs the schedule. The next leader continues it, and deletes
    # the backups of the previous one.
    third.make_leader(0)
    eventually("the oldest backup is deleted", is_replaced)
    eventually("the status is ok", lambda: prints("BACKUPS  ok", second, "status"))
    eventually("the backups are intact", lambda: first.cli("backup", "verify", SCHEDULED, status=None).returncode == 0)

    def is_failing():
        third.make_leader(0)
        return prints("BACKUPS  failing.*node 3.*403", second, "status")

    # The nodes test their access to the location only when a schedule is set, so only the next backup can
    # notice the wrong credentials.
    restart_with(third, WRONG)
    eventually("the status shows the failure", is_failing)
    assert_refused("backups +scheduled backups are failing.*node 3.*403", second, "doctor")
    assert b"quorate_backup_failing 1" in second.api("GET", "/metrics")
    restart_with(third, ADMIN)
    first.cli(*SCHEDULE)
    eventually("backups resume", lambda: prints(r"BACKUPS  ok: the last backup was taken \ds ago", second, "status"))
