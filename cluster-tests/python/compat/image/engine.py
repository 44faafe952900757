"""A stand-in for a container engine. Runs the services of a Compose file in the image's root file system, each in its own
mount, process and network namespaces, connected by a bridge."""

import itertools
import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

from support import ROOT
from support.processes import run, wait_until

DEPLOY = ROOT / "deploy"
DEADLINE_SECONDS = 120
# The fields of a Compose service that are emulated, or irrelevant here. Any other field fails the test, so
# that it is not ignored silently.
FIELDS = {
    "image",
    "command",
    "environment",
    "volumes",
    "healthcheck",
    "user",
    "read_only",
    "cap_drop",
    "tmpfs",
    "build",
    "pull_policy",
    "ports",
    "restart",
    "security_opt",
    "stop_grace_period",
    "ulimits",
}


def until(what, condition):
    wait_until(what, condition, DEADLINE_SECONDS, interval=0.1)


def unescape(value):
    """Compose writes a literal $ as $$."""
    return str(value).replace("$$", "$")


class Engine:
    """The image, the named volumes and the network. The caller is in new mount and network namespaces."""

    def __init__(self, binary, directory):
        self.directory, self.image = directory, directory / "image"
        # The last byte of the next container's address. The bridge has 10.9.0.1.
        self.serials = itertools.count(2)
        self.addresses, self.containers = {}, []
        run(DEPLOY / "image-root", binary, self.image)
        stage = (DEPLOY / "Containerfile").read_text().split("FROM scratch")[1]

        def instructions(name):
            return re.findall(f"^{name} (.*)$", stage, re.MULTILINE)

        assert not instructions("USER"), "USER is not emulated"
        self.environment = dict(pair.split("=", 1) for line in instructions("ENV") for pair in shlex.split(line))
        self.entry_point, self.command = (json.loads(instructions(name)[0]) for name in ("ENTRYPOINT", "CMD"))
        self.working_directory = instructions("WORKDIR")[0]
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        for command in (
            "link set lo up",
            "link add services type bridge",
            "address add 10.9.0.1/24 dev services",
            "link set services up",
        ):
            run("ip", *command.split())

    def address(self, name):
        """Returns a new address for the service, as for a container that is created again."""
        self.addresses[name] = f"10.9.0.{next(self.serials)}"
        self.hosts.write_text(
            "127.0.0.1 localhost\n" + "".join(f"{ip} {host}\n" for host, ip in self.addresses.items())
        )
        return self.addresses[name]

    def volume(self, name, mount_point="/data"):
        """Returns the directory of a named volume. A new one takes the owner and the mode of its mount point."""
        path = self.directory / "volumes" / name
        if not path.exists():
            path.parent.mkdir(exist_ok=True)
            run("cp", "-a", f"{self.image}{mount_point}", path)
        return path

    def remove_containers(self):
        for container in self.containers:
            container.process.kill()
            container.process.wait()
        self.containers = []


class Container:
    """A running service. `project` is the directory of its relative paths."""

    def __init__(self, engine, name, service, project):
        assert set(service) <= FIELDS, f"not emulated: {set(service) - FIELDS}"
        self.name, self.service, self.address = name, service, engine.address(name)
        self.root = engine.directory / f"root-{self.address}"
        self.log = engine.directory / f"{name}-{self.address}.log"
        self.working_directory = engine.working_directory
        given = service.get("environment", {})
        given = given if isinstance(given, dict) else dict(pair.split("=", 1) for pair in given)
        self.environment = {**engine.environment, **{key: unescape(value) for key, value in given.items()}}
        self.mount(engine, project)
        self.connect()
        command = service.get("command", engine.command)
        command = [unescape(word) for word in (shlex.split(command) if isinstance(command, str) else command)]
        namespaces = [
            "nsenter",
            f"--net={self.network}",
            "unshare",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            f"--mount-proc={self.root}/proc",
        ]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*namespaces, *self.in_root(*engine.entry_point, *command)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        engine.containers.append(self)

    def mount(self, engine, project):
        run("cp", "-al", engine.image, self.root)
        (self.root / "proc").mkdir()
        run("mount", "--bind", self.root, self.root)
        mounts = [
            (engine.hosts, "/etc/hosts", "ro"),
            (Path("/dev/null"), "/dev/null", "rw"),
            (Path("/dev/urandom"), "/dev/urandom", "rw"),
        ]
        for volume in self.service.get("volumes", []):
            source, target, mode = (*volume.split(":"), "rw")[:3]
            source = project / source if source.startswith(".") else engine.volume(source, target)
            if not source.exists():
                source.mkdir()
            mounts.append((source, target, mode))
        for source, target, mode in mounts:
            target = self.root / target.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            target.mkdir(exist_ok=True) if source.is_dir() else target.touch()
            run("mount", "--bind", "-o", mode, source, target)
        for target in self.service.get("tmpfs", []):
            run("mount", "-t", "tmpfs", "tmpfs", f"{self.root}{target}")
        if self.service.get("read_only"):
            run("mount", "-o", "remount,bind,ro", self.root)

    def connect(self):
        self.network = self.root.with_name(f"net-{self.address}")
        self.network.touch()
        link = "veth" + self.address.rsplit(".", 1)[1]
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
            link,
            "netns",
            os.getpid(),
        )
        run("ip", "link", "set", link, "master", "services", "up")
        for command in (
            "link set lo up",
            f"address add {self.address}/24 dev eth0",
            "link set eth0 up",
            "route add default via 10.9.0.1",
        ):
            run("nsenter", f"--net={self.network}", "ip", *command.split())

    def in_root(self, *command):
        user, group = self.service.get("user", "0:0").split(":")
        privileges = ["--bounding-set=-all", "--no-new-privs"] if self.service.get("cap_drop") == ["ALL"] else []
        return [
            "unshare",
            f"--root={self.root}",
            f"--wd={self.working_directory}",
            "/usr/bin/setpriv",
            *privileges,
            f"--reuid={user}",
            f"--regid={group}",
            "--clear-groups",
            "/usr/bin/env",
            "-i",
            *(f"{key}={value}" for key, value in self.environment.items()),
            *command,
        ]

    def exec(self, *command):
        """Runs a command as `docker exec` does, but in the caller's process namespace."""
        return subprocess.run(
            ["nsenter", f"--net={self.network}", *self.in_root(*command)],
            capture_output=True,
            text=True,
            stdin=subprocess.DEVNULL,
            timeout=DEADLINE_SECONDS,
        )

    def is_healthy(self):
        assert self.process.poll() is None, f"{self.name} has exited"
        test = self.service["healthcheck"]["test"]
        kind, *words = ["CMD-SHELL", test] if isinstance(test, str) else test
        return self.exec(*(["/bin/sh", "-c"] if kind == "CMD-SHELL" else []), *map(unescape, words)).returncode == 0

    def server(self):
        """Returns the process id of the server, which is process 1 or the child of a shell."""
        pid = self.process.pid
        while children := Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            pid = int(children[0])
        return pid

    def stop(self):
        os.kill(self.server(), signal.SIGTERM)
        assert self.process.wait(DEADLINE_SECONDS) == 0, f"{self.name} did not stop cleanly"
