"""Finds or downloads what a suite needs. A missing prerequisite is a failure, and no system package is installed."""

import functools
import os
import shutil
import sys

from support import ROOT, TARGET
from support.processes import run


def require(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    assert not missing, f"this suite needs {', '.join(missing)} on the PATH; .ci/run and .ci/suite list the packages"


def require_root(purpose):
    assert os.geteuid() == 0, f"this suite must run as root, {purpose}"


@functools.cache
def server_binary(features="", release=False):
    """Returns QUORATE_BIN, or else builds the server with these options."""
    if binary := os.environ.get("QUORATE_BIN"):
        return (ROOT / binary).resolve(strict=True)
    profile = ["--release"] if release else []
    run("cargo", "build", "--locked", "-p", "quorate", "--features", features, *profile, cwd=ROOT, timeout=None)
    return TARGET / ("release" if release else "debug") / "quorate"


def workspace_binary(variable, path):
    """Returns the binary that the environment variable names, or else one that `cargo test --workspace` builds.

    A caller that sets QUORATE_BIN is in charge of all builds.
    """
    if binary := os.environ.get(variable):
        return (ROOT / binary).resolve(strict=True)
    if not os.environ.get("QUORATE_BIN"):
        run("cargo", "test", "--locked", "--workspace", "--no-run", cwd=ROOT, timeout=None)

    binary = TARGET / "debug" / path
    assert binary.exists(), f"{binary} is missing: run `cargo test --workspace --no-run`, or set {variable}"
    return binary


def redis_server():
    program = os.environ.get("REDIS_SERVER", "redis-server")
    program = str(ROOT / program) if "/" in program else program
    require(program)
    return program


def pip(python, *arguments):
    run(sys.executable, "-m", "pip", "--python", python, "--quiet", "--disable-pip-version-check", *arguments)


def virtual_environment(directory, *requirements):
    """Installs third-party software under test, whose versions may conflict with ours. Returns its interpreter."""
    run(sys.executable, "-m", "venv", "--without-pip", directory)
    python = directory / "bin/python"
    pip(python, "install", *requirements)
    return python


def npm_install(directory, *arguments):
    """Returns the directory of the installed modules."""
    require("node", "npm")
    run("npm", "install", "--no-fund", "--no-audit", "--no-package-lock", "--prefix", directory, *arguments)
    return directory / "node_modules"


def debian_source(release, package, directory, patched=True):
    require("apt-get", "dpkg-source")
    run(
        ROOT / "cluster-tests/python/compat/debian-source.sh",
        release,
        package,
        directory,
        *([] if patched else ["--upstream"]),
    )
    return directory
