"""Finds the programs that a run needs, and installs them on the machines."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from . import Failure, Fatal
from .machines import SOURCE

# The package and the version of each client that comes from npm.
NPM_CLIENTS = {"ioredis": ("ioredis", "6.2.0"), "grpc": ("@grpc/grpc-js", "1.14.7")}
PACKAGES = SOURCE.parent.parent / "deploy/packages"
# Earlier versions of valkey-benchmark cannot run for a duration.
VALKEY_VERSION_MIN = (9, 1)


def find(configurations, load_generator, with_etcd):
    """Returns the local files to copy, by their path on the machines. The load generator may be None."""
    files = {f"bin/{configuration.program}": configuration.binary for configuration in configurations}
    if load_generator:
        files["bin/quorate-bench"] = load_generator
    for binary in files.values():
        if not (os.path.isfile(binary) and os.access(binary, os.X_OK)):
            raise Fatal(f"{binary} is not an executable file; run cargo build --release -p quorate -p bench")
    files["probe.py"] = SOURCE / "probe.py"
    for name in ("valkey-server", "valkey-cli", "valkey-benchmark", *(["etcd"] if with_etcd else [])):
        if not (binary := shutil.which(name)):
            raise Fatal(f"{name} is not on the PATH; bench/README.md shows how to install it")
        files[f"bin/{name}"] = binary
        files.update(bundled_libraries(binary))
    return files


def bundled_libraries(binary):
    """Returns the libraries that a binary loads from ../lib, as those from conda-forge do."""
    listing = subprocess.run(["ldd", binary], capture_output=True, text=True).stdout
    return {f"lib/{Path(path).name}": path for path in re.findall(r"=> (\S+/\.\./lib/\S+)", listing)}


def install(machines, files, clients):
    """Copies the files to the machines, and those of the clients `ioredis`, `grpc`, `http` and `go` that are named."""
    with tempfile.TemporaryDirectory() as directory:
        packages = ["@".join(package) for name, package in NPM_CLIENTS.items() if name in clients]
        if "http" in clients:
            tarball = build("the Node.js package, which --clients http needs", PACKAGES, directory, "node")
            packages.append(Path(directory, tarball.strip()))

        if packages:
            npm = ["npm", "install", "--loglevel", "error", "--no-fund", "--no-audit", "--prefix", directory]
            build("the Node.js clients, which the faults and the workload ioredis need", *npm, *packages)
            scripts = {script.name: script for script in SOURCE.glob("*.js")}
            files = {**files, **scripts, "node_modules": Path(directory, "node_modules")}

        if "go" in clients:
            binary = Path(directory, "go-load")
            go = ["env", "CGO_ENABLED=0", "go", "build", "-buildvcs=false", "-o", binary]
            build("the Go client, which the workload discovery needs", *go, cwd=SOURCE / "go-load")
            files = {**files, "bin/go-load": binary}

        machines.install(files)


def build(description, *command, cwd=None):
    """Runs a local command, and returns its output."""
    if not shutil.which(command[0]):
        raise Fatal(f"cannot build {description}: {command[0]} is not on the PATH")
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    if result.returncode != 0:
        raise Fatal(f"cannot build {description}: {(result.stderr or result.stdout).strip()}")
    return result.stdout


def versions(machines, configurations, clients, with_etcd):
    """Returns the programs' versions. Runs them on every machine, to detect an incompatible one before measuring."""
    found = {}
    try:
        for machine in machines.all:
            for configuration in configurations:
                version = json.loads(machine.run(configuration.program, "version", "--output", "json"))
                found[configuration.name] = "{version}, commit {commit}, profile {profile}".format(**version)
            found["Valkey"] = re.search(r"v=(\S+)", machine.run("valkey-server", "--version"))[1]
            if with_etcd:
                found["etcd"] = re.search(r"Version: (\S+)", machine.run("etcd", "--version"))[1]
        # "generator" stands for quorate-bench.
        if "generator" in clients:
            machines.client.run("quorate-bench", "--version")
        if clients & {*NPM_CLIENTS, "http"}:
            found["Node.js"] = machines.client.run("node", "--version").strip().lstrip("v")
        found.update(package for name, package in NPM_CLIENTS.items() if name in clients)
        if "go" in clients:
            found["Go"] = machines.client.run("go-load", "-version").strip().removeprefix("go")
    except Failure as failure:
        raise Fatal(f"cannot run a program on {failure}") from None
    if tuple(map(int, found["Valkey"].split(".")[:2])) < VALKEY_VERSION_MIN:
        raise Fatal("Valkey {} is too old; install {}.{} or newer".format(found["Valkey"], *VALKEY_VERSION_MIN))
    return found
