"""Finds the programs that a run needs, and installs them on the machines."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
from pathlib import Path

from . import Failure, Fatal
from .machines import SOURCE, Machine

# The package and the version of each client that comes from npm.
NPM_CLIENTS = {"ioredis": ("ioredis", "6.2.0"), "grpc": ("@grpc/grpc-js", "1.14.7")}
# redis-py recommends the parser hiredis, and uses it if it is installed.
PYPI_CLIENTS = {"redis": "8.2.1", "hiredis": "3.5.0"}
# The version of go-redis, and the Go that it requires.
GO_REDIS, GO_VERSION_MIN = "9.24.1", "1.26.0"
ROOT = SOURCE.resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute()
PACKAGES = ROOT / "deploy/packages"
LIBRARY_LOAD = SOURCE / "library-load"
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
    """Copies the files to the machines, and those of the named clients.

    The clients are `ioredis`, `grpc`, `http`, `go`, and the keys of LOAD_BUILDERS.
    """
    with tempfile.TemporaryDirectory() as directory:
        packages = ["@".join(package) for name, package in NPM_CLIENTS.items() if name in clients]
        if "http" in clients:
            tarball = build(
                "the Node.js package, which --clients http and --languages node need", PACKAGES, directory, "node"
            )
            packages.append(Path(directory, tarball.strip()))

        if packages:
            npm = ["npm", "install", "--loglevel", "error", "--no-fund", "--no-audit", "--prefix", directory]
            build(
                "the Node.js clients, which the faults, the workload ioredis and --languages node need", *npm, *packages
            )
            scripts = {script.name: script for script in (*SOURCE.glob("*.js"), LIBRARY_LOAD / "load.mts")}
            files = {**files, **scripts, "node_modules": Path(directory, "node_modules")}

        if "go" in clients:
            binary = Path(directory, "go-load")
            go = ["env", "CGO_ENABLED=0", "go", "build", "-buildvcs=false", "-o", binary]
            build("the Go client, which the workload discovery needs", *go, cwd=SOURCE / "go-load")
            files = {**files, "bin/go-load": binary}

        for name, build_load in LOAD_BUILDERS.items():
            if name in clients:
                files = {**files, **build_load(Path(directory))}

        machines.install(files)


def build_python_load(directory: Path) -> dict[str, Path]:
    description, packages = "the Python clients, which --languages python and asyncio need", directory / "python"
    wheel = directory / build(description, PACKAGES, directory, "python").strip()

    # Debian's Python has pip only in a virtual environment.
    build(description, "python3", "-m", "venv", directory / "venv")
    requirements = ["==".join(package) for package in PYPI_CLIENTS.items()]
    build(description, directory / "venv/bin/pip", "install", "--quiet", "--target", packages, wheel, *requirements)
    return {"load.py": LIBRARY_LOAD / "load.py", "python-packages": packages}


def build_go_load(directory: Path) -> dict[str, Path]:
    # A go.mod in the source tree would make every check of the Go modules need a newer Go and a module proxy.
    module, binary = directory / "go", directory / "library-load-go"
    module.mkdir()
    shutil.copy(LIBRARY_LOAD / "load.go", module)
    (module / "go.mod").write_text(
        f"module library-load-go\ngo {GO_VERSION_MIN}\n"
        f"require github.com/redis/go-redis/v9 v{GO_REDIS}\n"
        "require example.com/quorate v0.0.0\n"
        f"replace example.com/quorate => {json.dumps(str(ROOT / 'src/clients/go'), ensure_ascii=False)}\n"
    )

    # The record names the installed Go, so it must not download another.
    go = ["env", "CGO_ENABLED=0", "GOTOOLCHAIN=local", "go", "build", "-buildvcs=false", "-mod=mod", "-o", binary]
    build(f"the program of --languages go, which needs Go {GO_VERSION_MIN} and a module proxy", *go, cwd=module)
    return {"bin/library-load-go": binary}


def build_rust_load(_directory: Path) -> dict[str, Path]:
    # The build takes minutes, so it is kept for the next run.
    cargo = ["cargo", "build", "--quiet", "--release", "--locked", "--target-dir", TARGET / "library-load"]
    build("the program of --languages rust", *cargo, cwd=LIBRARY_LOAD / "rust")
    return {"bin/library-load-rust": TARGET / "library-load/release/library-load-rust"}


# Each builds a load program of libraries.py with both of its clients, and returns the files to copy.
LOAD_BUILDERS = {"redis-py": build_python_load, "go-redis": build_go_load, "redis-rs": build_rust_load}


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
        found.update(library_versions(machines.client, clients))
    except Failure as failure:
        raise Fatal(f"cannot run a program on {failure}") from None
    if tuple(map(int, found["Valkey"].split(".")[:2])) < VALKEY_VERSION_MIN:
        raise Fatal("Valkey {} is too old; install {}.{} or newer".format(found["Valkey"], *VALKEY_VERSION_MIN))
    return found


def library_versions(machine: Machine, clients: set[str]) -> dict[str, str]:
    """Returns the versions of the languages and the Redis clients of LOAD_BUILDERS."""
    found = {}
    if "redis-py" in clients:
        found["Python"] = machine.run("python3", "--version").split()[1]
        found["redis-py"] = "{redis} with hiredis {hiredis}".format(**PYPI_CLIENTS)

    if "go-redis" in clients:
        found["Go"] = build("the Go program", "go", "env", "GOVERSION").strip().removeprefix("go")
        found["go-redis"] = GO_REDIS

    if "redis-rs" in clients:
        found["Rust"] = build("the Rust program", "rustc", "--version", cwd=LIBRARY_LOAD / "rust").split()[1]
        crates = tomllib.loads((LIBRARY_LOAD / "rust/Cargo.lock").read_text())["package"]
        found["redis-rs"] = next(crate["version"] for crate in crates if crate["name"] == "redis")
    return found
