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

IOREDIS_VERSION = "6.2.0"
# Earlier versions of valkey-benchmark cannot run for a duration.
VALKEY_VERSION_MIN = (9, 1)


def find(configurations, load_generator, with_etcd):
    """Returns the local files to copy, by their path on the machines."""
    files = {f"bin/{configuration.program}": configuration.binary for configuration in configurations}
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


def install(machines, files, with_ioredis):
    with tempfile.TemporaryDirectory() as directory:
        if with_ioredis:
            npm = ["npm", "install", "--silent", "--no-fund", "--no-audit", "--prefix", directory]
            if not shutil.which("npm") or subprocess.run([*npm, f"ioredis@{IOREDIS_VERSION}"]).returncode != 0:
                raise Fatal("cannot install ioredis with npm; the ioredis workloads and the faults need it")
            scripts = {script.name: script for script in SOURCE.glob("*.js")}
            files = {**files, **scripts, "node_modules": Path(directory, "node_modules")}
        machines.install(files)


def versions(machines, configurations, with_ioredis, with_etcd):
    """Returns the programs' versions. Runs them on every machine, to detect an incompatible one before measuring."""
    found = {}
    try:
        for machine in machines.all:
            for configuration in configurations:
                build = json.loads(machine.run(configuration.program, "version", "--output", "json"))
                found[configuration.name] = "{version}, commit {commit}, profile {profile}".format(**build)
            found["Valkey"] = re.search(r"v=(\S+)", machine.run("valkey-server", "--version"))[1]
            if with_etcd:
                found["etcd"] = re.search(r"Version: (\S+)", machine.run("etcd", "--version"))[1]
        machines.client.run("quorate-bench", "--version")
        if with_ioredis:
            found["Node.js"] = machines.client.run("node", "--version").strip().lstrip("v")
            found["ioredis"] = IOREDIS_VERSION
    except Failure as failure:
        raise Fatal(f"cannot run a program on {failure}") from None
    if tuple(map(int, found["Valkey"].split(".")[:2])) < VALKEY_VERSION_MIN:
        raise Fatal("Valkey {} is too old; install {}.{} or newer".format(found["Valkey"], *VALKEY_VERSION_MIN))
    return found
