"""Installs, changes and inspects a release of the Helm chart for test_kubernetes.py, through `helm` and `kubectl`.

Each release has a Kubernetes namespace of its own, and can have a client pod. An ordinal is the number in the name of a
node's pod, such as 0 in `quorate-0`.
"""

import json
import secrets

from deployment.client import Client
from support import ROOT
from support.prerequisites import server_binary
from support.processes import run, wait_until

CHART = ROOT / "deploy/helm/quorate"
KIND_VALUES = ROOT / "deploy/helm/values/kind.yaml"
WAIT_SECONDS = 240
# The group that stores the cluster's metadata and no keys.
META_GROUP = 0
KEYS = [f"key:{number}" for number in range(200)]


def until(what, condition):
    return wait_until(what, condition, WAIT_SECONDS, interval=1)


def as_flags(values):
    """Converts chart values to Helm flags. In their names, `__` stands for a dot."""
    return [f"--set-json={name.replace('__', '.')}={json.dumps(value)}" for name, value in values.items()]


def is_data_on_every_node(cluster):
    """A new node gets a replica of the meta group at once, but replicas of data groups only when the rebalancer has run."""
    groups = [group for group in cluster["groups"] if group["id"] != META_GROUP]
    voters = {voter for group in groups for voter in group["voters"]}
    is_moving = cluster["transfers"] or any(group["learners"] or not group["slots"] for group in groups)
    return not is_moving and all(node["state"] == "active" and node["id"] in voters for node in cluster["nodes"])


class Release:
    def __init__(self, testbed, options):
        self.directory, self.client_image = testbed.directory, options.client_image
        self.namespace = f"quorate-test-{secrets.token_hex(4)}"
        self.domain = f"{self.namespace}.svc.cluster.local"
        self.repository, _, self.tag = options.image.rpartition(":")
        self.client = None
        self.kubectl("create", "namespace", self.namespace)
        testbed.callback(self.kubectl, "delete", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, *arguments, **options):
        return run("kubectl", "-n", self.namespace, *arguments, **options).stdout.strip()

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def helm(self, *arguments, **options):
        return run("helm", "-n", self.namespace, *arguments, **options)

    def install(self, *flags, status=0, **values):
        values = {"image__repository": self.repository, "image__tag": self.tag} | values
        return self.helm("install", "quorate", CHART, *flags, *as_flags(values), status=status)

    def upgrade(self, *flags, status=0, **values):
        return self.helm("upgrade", "quorate", CHART, "--reuse-values", *flags, *as_flags(values), status=status)

    def uninstall(self):
        self.helm("uninstall", "quorate")
        until("the pods are gone", lambda: not self.pods())

    def create_secrets(self):
        certs, token = self.directory / "certs", self.directory / "root-token"
        hosts = [f"--host={name}.{self.domain}" for name in ("*.quorate-peers", "quorate", "quorate-sentinel")]
        run(server_binary(), "tls", "init", certs, "--nodes", 1, *hosts)
        token.write_text(secrets.token_hex(24))
        files = {"tls.crt": "node-1.pem", "tls.key": "node-1.key", "ca.crt": "ca.pem"}
        flags = [f"--from-file={key}={certs / name}" for key, name in files.items()]
        self.kubectl("create", "secret", "generic", "quorate-tls", *flags)
        self.kubectl("create", "secret", "generic", "quorate-root-token", f"--from-file={token}")

    def start_client(self):
        container = {"name": "client", "image": self.client_image, "command": ["sleep", "infinity"]}
        container["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        user = {"runAsNonRoot": True, "runAsUser": 65532, "seccompProfile": {"type": "RuntimeDefault"}}
        spec = {"containers": [container], "securityContext": user, "terminationGracePeriodSeconds": 1}
        spec["automountServiceAccountToken"] = False
        self.create("v1", "Pod", {"name": "client", "labels": {"quorate-client": "true"}}, spec)
        self.kubectl("wait", "--for=condition=Ready", f"--timeout={WAIT_SECONDS}s", "pod/client")
        self.client = Client("kubectl", "-n", self.namespace, "exec", "-i", "client", "--")

    def create(self, version, kind, metadata, spec):
        manifest = {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}
        self.kubectl("create", "-f", "-", input=json.dumps(manifest))

    def writing(self, **limits):
        # 7270 is the port of the Redis protocol, and 7070 that of HTTP.
        targets = [f"redis://quorate.{self.domain}:7270", f"sentinel://quorate-sentinel.{self.domain}:26379"]
        return self.client.writing(*targets, f"http://quorate.{self.domain}:7070", **limits)

    def exec(self, ordinal, *command, **options):
        return self.kubectl("exec", "-i", f"quorate-{ordinal}", "--", *command, **options)

    def cli(self, *arguments, ordinal=0, **options):
        return self.exec(ordinal, "/usr/bin/quorate", *arguments, **options)

    def pods(self):
        """The nodes' pods, by ordinal."""
        pods = self.get("pods", "-l", "app.kubernetes.io/component=node")["items"]
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in pods}

    def pod_ids(self):
        return {ordinal: pod["metadata"]["uid"] for ordinal, pod in self.pods().items()}

    def ready_pods(self):
        def is_ready(pod):
            conditions = {item["type"]: item["status"] for item in pod["status"].get("conditions", [])}
            return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

        return {ordinal for ordinal, pod in self.pods().items() if is_ready(pod)}

    def wait_for_rollout(self):
        """Waits until exactly the requested pods exist, are ready and have the latest template."""

        def is_done():
            found = self.get("statefulset/quorate")
            status, ordinals = found["status"], set(range(found["spec"]["replicas"]))
            if status.get("observedGeneration") != found["metadata"]["generation"]:
                return False
            pods = self.pods()
            revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods.values()}
            return revisions == {status["updateRevision"]} and set(pods) == ordinals == self.ready_pods()

        until("the pods are up to date and ready", is_done)

    def members(self):
        """Waits until the members are the pods, and each stores data. Returns their ids, in the order of the pods.

        Do not use it with four pods: they have a single data group, so one of them stores no data.
        """
        self.wait_for_rollout()
        count = len(self.pods())

        def settled():
            cluster = json.loads(self.cli("status", "-o", "json", status=None) or "{}")
            nodes = cluster.get("nodes", [])
            is_settled = len(nodes) == count and is_data_on_every_node(cluster)
            return is_settled and [node["id"] for node in sorted(nodes, key=lambda node: node["peer"])]

        return until(f"the cluster has {count} members with data", settled)

    def write_keys(self):
        """Writes enough keys to reach every data group. The release must have neither TLS nor tokens."""
        replies = self.exec(0, "redis-cli", "-p", 7270, input="".join(f"SET {key} {key}\n" for key in KEYS))
        assert replies.split() == ["OK"] * len(KEYS)

    def has_keys(self):
        return self.exec(0, "redis-cli", "-p", 7270, "MGET", *KEYS).split() == KEYS

    def claims(self):
        """The ordinals of the data volume claims that Kubernetes is not about to delete."""
        claims = [item["metadata"] for item in self.get("pvc", "-l", "app.kubernetes.io/component=node")["items"]]
        kept = [claim for claim in claims if not claim.keys() & {"deletionTimestamp", "ownerReferences"}]
        return {int(claim["name"].rpartition("-")[2]) for claim in kept}

    def break_pods(self, *ordinals):
        """Keeps pods from starting until they are replaced."""
        self.kubectl("set", "image", *(f"pod/quorate-{n}" for n in ordinals), f"quorate={self.repository}:missing")
        until("the pods are down", lambda: not self.ready_pods() & set(ordinals))

    def delete_pods(self, *ordinals):
        self.kubectl("delete", "pod", *(f"quorate-{n}" for n in ordinals))

    def delete_volumes(self, *ordinals):
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-quorate-{n}" for n in ordinals))
        self.delete_pods(*ordinals)
