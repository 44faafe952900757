"""Runs the chart's pods as processes, in place of Helm's hooks, the StatefulSet controller, the kubelet and DNS.

Each pod has a network namespace, a new address at every start, and a root directory with only the binary, its libraries
and the pod's volumes. Its user, arguments, environment and probes come from the rendered manifests. Resource limits are
cgroup files that nothing enforces. Scheduling, network policies and disruption budgets are not emulated.

The caller must be root in its own network, mount, PID and cgroup namespaces.
"""

import http.client
import itertools
import os
import re
import shutil
import ssl
import subprocess
import time
from pathlib import Path

import yaml

RELEASE = "cache"
NAMESPACE = "shop"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
ENTRYPOINT = "/usr/bin/quorate"
DEADLINE_SECONDS = 120
# A field that is not emulated must not be ignored silently.
CONTAINER_FIELDS = {
    "name",
    "image",
    "imagePullPolicy",
    "securityContext",
    "command",
    "args",
    "env",
    "envFrom",
    "ports",
    "resources",
    "volumeMounts",
    "startupProbe",
    "livenessProbe",
    "readinessProbe",
}
serial_numbers = itertools.count(2)


def run(*command):
    result = subprocess.run([str(word) for word in command], capture_output=True, text=True)
    assert result.returncode == 0, f"{command}: {result.stderr}"
    return result.stdout


def until(description, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out after {DEADLINE_SECONDS} s waiting until {description}"
        time.sleep(0.2)
    return result


def create_network():
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", "10.1.0.1/16", "dev", "pods")
    run("ip", "link", "set", "pods", "up")


def write(path, text):
    """Replaces a file atomically, because pods read /etc/hosts at any time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(path.name + ".new")
    temporary.write_text(text)
    temporary.replace(path)


class Pod:
    """A pod with one container."""

    def __init__(self, release, name, template, claims=()):
        assert "initContainers" not in template["spec"]
        (self.container,) = template["spec"]["containers"]
        assert self.container.keys() <= CONTAINER_FIELDS, self.container.keys() - CONTAINER_FIELDS
        self.release = release
        self.name = name
        self.template = template
        self.security = template["spec"]["securityContext"]
        self.serial = next(serial_numbers)
        self.address = f"10.1.{self.serial // 256}.{self.serial % 256}"
        self.root = release.directory / f"root-{self.serial}"
        self.log = release.directory / f"{name}.log"
        self.process = None
        self.mounts = []
        self.create_root()
        self.mount_volumes(claims)
        self.connect()
        self.env = self.environment()

    def bind(self, source, path):
        target = self.root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        if Path(source).is_dir():
            target.mkdir(exist_ok=True)
        else:
            target.touch()
        run("mount", "--rbind", source, target)
        self.mounts.append(target)

    def create_root(self):
        assert self.container["command"] == [ENTRYPOINT], "the entry point of the image is not emulated"
        self.bind(self.release.binary, ENTRYPOINT)
        for path in [*self.release.libraries, "/proc", "/dev/null", "/dev/urandom"]:
            self.bind(path, path)
        write(self.root / "etc/nsswitch.conf", "hosts: files\n")
        limits = self.container["resources"]["limits"]
        memory = int(limits["memory"][:-2]) << {"Mi": 20, "Gi": 30}[limits["memory"][-2:]]
        quota = limits.get("cpu", 0) * 100000
        # Both cgroup versions, because /proc/self/cgroup shows those of this machine.
        files = {
            "cgroup.controllers": "cpu memory",
            "memory.max": memory,
            "cpu.max": f"{quota or 'max'} 100000",
            "memory/memory.limit_in_bytes": memory,
            "cpu/cpu.cfs_quota_us": quota or -1,
            "cpu/cpu.cfs_period_us": 100000,
        }
        for name, value in files.items():
            write(self.root / "sys/fs/cgroup" / name, f"{value}\n")

    def mount_volumes(self, claims):
        volumes = {item["name"]: item for item in self.template["spec"]["volumes"]}
        volumes.update({name: {"persistentVolumeClaim": {"claimName": f"{name}-{self.name}"}} for name in claims})
        for mount in self.container["volumeMounts"]:
            volume = volumes[mount["name"]]
            directory = self.root / mount["mountPath"].lstrip("/")
            if "secret" in volume:
                for key, value in self.release.secrets[volume["secret"]["secretName"]].items():
                    write(directory / key, value)
                    os.chown(directory / key, 0, self.security["fsGroup"])
                    os.chmod(directory / key, volume["secret"]["defaultMode"])
                continue
            if "emptyDir" not in volume:
                directory = self.release.claims / volume["persistentVolumeClaim"]["claimName"]
            directory.mkdir(parents=True, exist_ok=True)
            os.chown(directory, 0, self.security["fsGroup"])
            os.chmod(directory, 0o2775)
            if "emptyDir" not in volume:
                self.bind(directory, mount["mountPath"])

    def connect(self):
        self.network = self.release.directory / f"net-{self.serial}"
        self.network.touch()
        self.mounts.append(self.network)
        run(
            "unshare",
            f"--net={self.network}",
            "ip",
            "link",
            "add",
            "name",
            "eth0",
            "type",
            "veth",
            "peer",
            "name",
            f"pod{self.serial}",
            "netns",
            os.getpid(),
        )
        run("ip", "link", "set", f"pod{self.serial}", "master", "pods", "up")
        for command in ("link set lo up", f"address add {self.address}/16 dev eth0", "link set eth0 up"):
            run("nsenter", f"--net={self.network}", "ip", *command.split())

    def environment(self):
        env = {}
        for source in self.container.get("envFrom", []):
            if "secretRef" in source:
                env.update(self.release.secrets[source["secretRef"]["name"]])
            else:
                env.update(self.release.find("ConfigMap", source["configMapRef"]["name"])["data"])
        fields = {
            "metadata.name": self.name,
            "metadata.labels['topology.kubernetes.io/zone']": self.release.zones.get(self.name, ""),
        }
        for item in self.container["env"]:
            if "valueFrom" in item:
                env[item["name"]] = fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                env[item["name"]] = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], item["value"])
        return env

    def spawn(self, args, **streams):
        user = f"--userspec={self.security['runAsUser']}:{self.security['runAsGroup']}"
        command = [
            shutil.which("nsenter"),
            f"--net={self.network}",
            shutil.which("chroot"),
            user,
            self.root,
            ENTRYPOINT,
            *args,
        ]
        return subprocess.Popen(command, env=self.env, stdin=subprocess.DEVNULL, text=True, **streams)

    def start(self):
        with self.log.open("a") as log:
            self.process = self.spawn(self.container["args"], stdout=log, stderr=log)

    def exec(self, *args):
        """Runs the CLI as `kubectl exec` does. Returns its output, or None if it failed."""
        with self.log.open("a") as log:
            process = self.spawn(args, stdout=subprocess.PIPE, stderr=log)
            output, _ = process.communicate(timeout=DEADLINE_SECONDS)
        return output if process.returncode == 0 else None

    def port(self, name):
        return next(item["containerPort"] for item in self.container["ports"] if item["name"] == name)

    def get(self, path, host=None):
        """Returns the status of a request without a token, or None. Like the kubelet, it does not verify the certificate."""
        probe = self.container["readinessProbe"]
        target = (self.address, self.port(probe["httpGet"]["port"]))
        if probe["httpGet"]["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(
                *target, timeout=probe["timeoutSeconds"], context=ssl._create_unverified_context()
            )
        else:
            connection = http.client.HTTPConnection(*target, timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", path, headers={"Host": host} if host else {})
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def passes(self, probe):
        assert self.process.poll() is None, f"{self.name} exited with {self.process.returncode}"
        request = self.container[probe]["httpGet"]
        assert {**request, "path": ""} == {**self.container["readinessProbe"]["httpGet"], "path": ""}
        return self.get(request["path"]) == 200

    def delete(self, graceful):
        if self.process and self.process.poll() is None:
            if graceful:
                self.process.terminate()
                self.process.wait(self.template["spec"]["terminationGracePeriodSeconds"])
            else:
                self.process.kill()
                self.process.wait()
        run("ip", "link", "delete", f"pod{self.serial}")
        run("umount", "--lazy", *self.mounts)


class Release:
    """One installation of the chart."""

    def __init__(self, binary, chart, directory):
        self.binary = binary
        self.libraries = re.findall(r"(/\S+) \(0x", run("ldd", binary))
        self.chart = chart
        self.directory = directory
        self.claims = directory / "claims"
        self.secrets = {}
        # The zone label of each pod, by name.
        self.zones = {}
        self.objects = []
        # The running pods of the StatefulSet, by ordinal.
        self.pods = {}

    def find(self, kind, name=None):
        (found,) = [item for item in self.objects if item["kind"] == kind and name in (None, item["metadata"]["name"])]
        return found

    @property
    def spec(self):
        return self.find("StatefulSet")["spec"]

    def pod_name(self, ordinal):
        return f"{self.find('StatefulSet')['metadata']['name']}-{ordinal}"

    def host(self, ordinal):
        return f"{self.pod_name(ordinal)}.{self.spec['serviceName']}.{DOMAIN}"

    def apply(self, *flags):
        """Does what `helm upgrade --install --wait` does."""
        action = "upgrade" if self.objects else "install"
        manifests = run(
            "helm", "template", RELEASE, self.chart, "--namespace", NAMESPACE, "--kube-version", "1.31", *flags
        )
        objects = [item for item in yaml.safe_load_all(manifests) if item]
        self.run_hooks(objects, f"pre-{action}")
        self.objects = objects
        replicas = self.spec["replicas"]
        for ordinal in [ordinal for ordinal in self.pods if ordinal >= replicas]:
            self.stop(ordinal, graceful=True)
            if self.spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete":
                self.delete_volume(ordinal)
        self.start(*(ordinal for ordinal in range(replicas) if ordinal not in self.pods))
        self.wait_until_ready()
        for ordinal in reversed(range(replicas)):
            if self.pods[ordinal].template != self.spec["template"]:
                self.stop(ordinal, graceful=True)
                self.start(ordinal)
                self.wait_until_ready()
        self.run_hooks(objects, f"post-{action}")

    def run_hooks(self, objects, event):
        for job in objects:
            if event not in job["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(","):
                continue
            pod = Pod(self, job["metadata"]["name"], job["spec"]["template"])
            self.publish_names(pod)
            for _ in range(job["spec"]["backoffLimit"] + 1):
                pod.start()
                if pod.process.wait(DEADLINE_SECONDS) == 0:
                    break
            pod.delete(graceful=False)
            assert pod.process.returncode == 0, f"the job {pod.name} failed"

    def publish_names(self, *jobs):
        hosts = "".join(f"{pod.address} {self.host(ordinal)}\n" for ordinal, pod in self.pods.items())
        for pod in [*self.pods.values(), *jobs]:
            write(pod.root / "etc/hosts", "127.0.0.1 localhost\n" + hosts)

    def start(self, *ordinals):
        claims = [item["metadata"]["name"] for item in self.spec["volumeClaimTemplates"]]
        for ordinal in ordinals:
            self.pods[ordinal] = Pod(self, self.pod_name(ordinal), self.spec["template"], claims)
        self.publish_names()
        for ordinal in ordinals:
            self.pods[ordinal].start()

    def stop(self, *ordinals, graceful=False):
        for ordinal in ordinals:
            self.pods.pop(ordinal).delete(graceful)
        self.publish_names()

    def delete_volume(self, *ordinals):
        for ordinal in ordinals:
            shutil.rmtree(self.claims / f"data-{self.pod_name(ordinal)}")

    def wait_until_ready(self):
        for pod in self.pods.values():
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                until(f"{pod.name} passes its {probe}", lambda: pod.passes(probe))

    def service_address(self, name, port):
        """Returns a ready pod's address for a port of a Service."""
        (target,) = [item["targetPort"] for item in self.find("Service", name)["spec"]["ports"] if item["port"] == port]
        pod = next(pod for pod in self.pods.values() if pod.passes("readinessProbe"))
        return pod.address, pod.port(target)
