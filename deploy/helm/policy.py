"""Checks the manifests against security and availability rules, and checks that each rule can fail.

Usage: policy.py MANIFEST [MANIFEST…]        (needs PyYAML)

Each rule has a name, a test and a mutation. The test must pass on the manifests and fail on a mutated copy.
"""

import copy
import sys

import yaml

LABEL = "app.kubernetes.io/name"


class Manifests:
    """All objects of the files."""

    def __init__(self, objects):
        self.objects = objects

    def kind(self, kind):
        return [item for item in self.objects if item["kind"] == kind]

    @property
    def set(self):
        return self.kind("StatefulSet")[0]

    @property
    def pod(self):
        return self.set["spec"]["template"]["spec"]

    @property
    def pods(self):
        return [self.pod] + [job["spec"]["template"]["spec"] for job in self.kind("Job")]

    @property
    def containers(self):
        return [item for pod in self.pods for item in pod["containers"] + pod.get("initContainers", [])]

    @property
    def labels(self):
        return self.set["spec"]["template"]["metadata"]["labels"]


def every(test):
    """A rule about every container."""
    return lambda manifests: all(test(item) for item in manifests.containers)


def every_pod(test):
    """A rule about the nodes' pods and the jobs' pods."""
    return lambda manifests: all(test(item) for item in manifests.pods)


def secured(name, value):
    return every(lambda item: item.get("securityContext", {}).get(name) == value)


def pinned(image):
    """A tag other than latest, or a digest."""
    return "@sha256:" in image or (":" in image.split("/")[-1] and not image.endswith(":latest"))


def budget(manifests):
    """At most one node is disrupted at a time, because three voters tolerate one failure."""
    return any(item["spec"].get("maxUnavailable") == 1 for item in manifests.kind("PodDisruptionBudget"))


def headless(manifests):
    """The StatefulSet's service exists, is headless, and publishes pod addresses before the pods are ready."""
    name = manifests.set["spec"]["serviceName"]
    found = [item for item in manifests.kind("Service") if item["metadata"]["name"] == name]
    return any(item["spec"].get("clusterIP") == "None" and item["spec"]["publishNotReadyAddresses"] for item in found)


def has_network_policy(manifests):
    """A network policy selects the pods and allows ingress only from listed sources."""
    policies = [item["spec"] for item in manifests.kind("NetworkPolicy")]
    selected = [
        item for item in policies if item["podSelector"].get("matchLabels", {}).items() <= manifests.labels.items()
    ]
    return any(
        "Ingress" in item["policyTypes"] and all(rule.get("from") for rule in item["ingress"]) for item in selected
    )


def selected(manifests):
    """Every selector matches the pods of the nodes, and none matches the pod of a job."""
    selectors = [item["spec"]["selector"] for item in manifests.kind("Service")]
    selectors += [
        item["spec"]["selector"]["matchLabels"] for item in manifests.kind("PodDisruptionBudget") + [manifests.set]
    ]
    jobs = [job["spec"]["template"]["metadata"]["labels"] for job in manifests.kind("Job")]
    matches_job = any(item.items() <= labels.items() for item in selectors for labels in jobs)
    return not matches_job and all(item and item.items() <= manifests.labels.items() for item in selectors)


def jobs_admitted(manifests):
    """The network policy admits the jobs to the HTTP port."""
    rules = [
        rule
        for item in manifests.kind("NetworkPolicy")
        for rule in item["spec"]["ingress"]
        if {"port": 7070} in rule["ports"]
    ]
    sources = [
        source["podSelector"]["matchLabels"] for rule in rules for source in rule["from"] if "podSelector" in source
    ]
    jobs = [job["spec"]["template"]["metadata"]["labels"] for job in manifests.kind("Job")]
    return all(any(source.items() <= labels.items() for source in sources) for labels in jobs)


def spread_out(manifests):
    """No two nodes on one machine, and spread over zones."""
    affinity = manifests.pod.get("affinity", {}).get("podAntiAffinity", {})
    never = [item["topologyKey"] for item in affinity.get("requiredDuringSchedulingIgnoredDuringExecution", [])]
    zones = [item["topologyKey"] for item in manifests.pod.get("topologySpreadConstraints", [])]
    return "kubernetes.io/hostname" in never and "topology.kubernetes.io/zone" in zones


def has_probes(item):
    """Liveness and readiness use different endpoints, because restarting a pod does not restore quorum."""

    def path(name):
        return item.get(name, {}).get("httpGet", {}).get("path")

    return (path("livenessProbe"), path("startupProbe"), path("readinessProbe")) == ("/livez", "/livez", "/readyz")


def has_resources(item):
    """CPU and memory requests and a memory limit are set. There is no CPU limit: a throttled leader misses heartbeats."""
    resources = item.get("resources", {})
    requests, limits = resources.get("requests", {}), resources.get("limits", {})
    return (
        {"cpu", "memory"} <= requests.keys() and limits.keys() == {"memory"} and limits["memory"] == requests["memory"]
    )


def remove(locate, *names):
    """Breaks a rule by taking a field away."""

    def broken(manifests):
        found = locate(manifests)
        for name in names[:-1]:
            found = found[name]
        del found[names[-1]]

    return broken


def without(kind):
    """Breaks a rule by taking all objects of a kind away."""
    return lambda manifests: manifests.objects.__setitem__(
        slice(None), [item for item in manifests.objects if item["kind"] != kind]
    )


# Locators for `remove`: the pod of the nodes, and its first container.
pod, first = (lambda manifests: manifests.pod), (lambda manifests: manifests.containers[0])
RULES = [
    (
        "no root",
        every_pod(
            lambda item: item["securityContext"].get("runAsNonRoot") and item["securityContext"]["runAsUser"] > 0
        ),
        remove(pod, "securityContext", "runAsNonRoot"),
    ),
    (
        "seccomp",
        every_pod(lambda item: item["securityContext"].get("seccompProfile") == {"type": "RuntimeDefault"}),
        remove(pod, "securityContext", "seccompProfile"),
    ),
    (
        "no service account token",
        every_pod(lambda item: item.get("automountServiceAccountToken") is False),
        remove(pod, "automountServiceAccountToken"),
    ),
    (
        "no host namespaces",
        every_pod(lambda item: not any(item.get(name) for name in ("hostNetwork", "hostPID", "hostIPC"))),
        lambda a: a.pod.update(hostNetwork=True),
    ),
    (
        "read-only root",
        secured("readOnlyRootFilesystem", True),
        remove(first, "securityContext", "readOnlyRootFilesystem"),
    ),
    (
        "no privilege escalation",
        secured("allowPrivilegeEscalation", False),
        remove(first, "securityContext", "allowPrivilegeEscalation"),
    ),
    ("no capabilities", secured("capabilities", {"drop": ["ALL"]}), remove(first, "securityContext", "capabilities")),
    (
        "pinned image",
        every(lambda item: pinned(item["image"])),
        lambda a: a.containers[0].update(image="quorate:latest"),
    ),
    ("probes", lambda a: all(map(has_probes, a.pod["containers"])), remove(first, "readinessProbe")),
    ("requests and limits", every(has_resources), remove(first, "resources", "limits")),
    ("anti-affinity", spread_out, remove(pod, "affinity")),
    ("budget", budget, without("PodDisruptionBudget")),
    ("headless service", headless, lambda a: [item["spec"].pop("clusterIP", None) for item in a.kind("Service")]),
    ("network policy", has_network_policy, without("NetworkPolicy")),
    ("jobs admitted", jobs_admitted, without("NetworkPolicy")),
    ("selectors", selected, lambda a: a.labels.update({LABEL: "other"})),
    (
        "volumes retained",
        lambda a: set(a.set["spec"]["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"},
        lambda a: a.set["spec"]["persistentVolumeClaimRetentionPolicy"].update(whenScaled="Delete"),
    ),
]


def main(paths):
    objects = [item for path in paths for item in yaml.safe_load_all(open(path, encoding="utf-8")) if item]
    failed = []
    for name, test, break_ in RULES:
        broken = Manifests(copy.deepcopy(objects))
        break_(broken)
        if test(broken):
            failed.append(f"{name}: the rule cannot fail")
        if not test(Manifests(objects)):
            failed.append(f"{name}: violated{'. ' + test.__doc__ if test.__doc__ else ''}")
    print("\n".join(failed) if failed else f"{len(RULES)} rules hold, and each can fail")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
