"""Checks what the chart renders for an upgrade, against a fake API server: python rendering.py CHART."""

import json
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import yaml

STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/cache-quorate"
# Helm 4 looks up every kind that the chart has.
KINDS = {
    "v1": ["ConfigMap", "Service"],
    "apps/v1": ["StatefulSet"],
    "batch/v1": ["Job"],
    "policy/v1": ["PodDisruptionBudget"],
    "networking.k8s.io/v1": ["NetworkPolicy"],
}
GROUPS = [
    {"name": version.partition("/")[0], "versions": [{"groupVersion": version, "version": "v1"}]}
    for version in KINDS
    if version != "v1"
]
OBJECTS = {
    "/version": {"major": "1", "minor": "31", "gitVersion": "v1.31.0"},
    "/api": {"versions": ["v1"]},
    "/apis": {"groups": GROUPS},
    "/api/v1/namespaces/default/configmaps/kube-root-ca.crt": {"apiVersion": "v1", "kind": "ConfigMap"},
}
for version, kinds in KINDS.items():
    resources = [{"name": kind.lower() + "s", "kind": kind, "namespaced": True} for kind in kinds]
    OBJECTS[("/api/" if version == "v1" else "/apis/") + version] = {"groupVersion": version, "resources": resources}


class Api(BaseHTTPRequestHandler):
    def do_GET(self):
        found = OBJECTS.get(self.path.partition("?")[0])
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {}).encode())

    def log_message(self, *_):
        pass


def render(kind, *flags):
    command = ["helm", "template", "cache", sys.argv[1], "--namespace", "default", "--kube-version", "1.31", *flags]
    (found,) = [item for item in yaml.safe_load_all(subprocess.check_output(command)) if item["kind"] == kind]
    return found


def drains_before_upgrade(*flags):
    return "pre-upgrade" in render("Job", *flags)["metadata"]["annotations"]["helm.sh/hook"]


def main():
    server = HTTPServer(("127.0.0.1", 0), Api)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    live = ["--dry-run=server", "--is-upgrade", "--disable-openapi-validation"]
    live += ["--kube-apiserver", f"http://127.0.0.1:{server.server_port}"]
    assert drains_before_upgrade(), "without a cluster to look at, any pod might go away"
    assert not drains_before_upgrade(*live), "the installation has failed before it created any pod"
    for running, expected in [(3, False), (5, True)]:
        OBJECTS[STATEFUL_SET] = {"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"replicas": running}}
        assert drains_before_upgrade(*live) == expected, f"from {running} pods to 3"

    pod = render("StatefulSet", "--set", "settings.allowed-hosts=cache.example")["spec"]["template"]["spec"]
    (hosts,) = [item["value"] for item in pod["containers"][0]["env"] if item["name"] == "QUORATE_ALLOWED_HOSTS"]
    assert {"cache.example", "cache-quorate"} <= set(hosts.split(",")), hosts


main()
