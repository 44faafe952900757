"""Executes the examples of one Markdown page in a shell, checks their output, and prints the result as JSON.

test_docs.py starts this as process 1 of new network, process and mount namespaces. The examples can therefore use fixed
ports, and their processes end with the page. pages.py parses the page.

README.md in this directory describes the kinds of steps and their options.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pages

# In seconds: the default limit for one command, and the interval of polling.
TIMEOUT = 60
POLL = 0.02
# redis-cli formats replies for people only on a terminal. Pipes and substitutions still get raw replies.
REDIS_CLI = '#!/bin/bash\n[[ /dev/stdout -ef $EXAMPLE_OUTPUT ]] && set -- --no-raw "$@"\nexec stdbuf -oL %s "$@"\n'


class Failure(Exception):
    """Has two arguments: the line and the message."""


def prepare(directory, binary):
    home, programs = directory / "home", directory / "bin"
    for link in (programs / "quorate", home / "target/release/quorate"):
        link.parent.mkdir(parents=True)
        link.symlink_to(binary)
    if redis_cli := shutil.which("redis-cli"):
        (programs / "redis-cli").write_text(REDIS_CLI % redis_cli)
        (programs / "redis-cli").chmod(0o755)
    nodes = range(1, 10)
    hosts = "".join(f"10.0.0.{n} node{n} node{n}.example\n" for n in nodes)
    (directory / "hosts").write_text("127.0.0.1 localhost\n" + hosts)
    network = "link set lo up\n" + "".join(f"address add 10.0.0.{n}/32 dev lo\n" for n in nodes)
    subprocess.run(["ip", "-batch", "-"], input=network, text=True, check=True)
    subprocess.run(["mount", "--bind", directory / "hosts", "/etc/hosts"], check=True)
    os.chdir(home)
    return {
        "PATH": f"{programs}:{os.environ['PATH']}",
        "HOME": str(home),
        "TMPDIR": str(directory),
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        "QUORATE_CLUSTER_VERSION_MAX": os.environ["NEWEST_VERSION"],
        "REPOSITORY": str(Path(__file__).resolve().parents[3]),
    }


def read(path):
    return path.read_text(errors="replace") if path.exists() else ""


def wait(condition, options, interval=POLL):
    deadline = time.monotonic() + int(options.get("timeout", TIMEOUT))
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def report(command, problem, expected, actual):
    return f"{problem}\n$ {command}\n--- expected\n{expected}--- actual\n{actual}"


class Page:
    def __init__(self, directory, environment):
        # `started` counts the commands, and names their files. `background` has the background commands
        # whose output is not checked yet.
        self.directory, self.started, self.background = directory, 0, []
        self.result = {"examples": 0, "skipped": [], "failures": []}
        self.shell = subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=environment,
            text=True,
        )

    def start(self, line, command, options, background=False):
        """Returns the exit status and the output file, which a background command continues to write."""
        self.started += 1
        script, output, status = (self.directory / f"{self.started}.{suffix}" for suffix in ("sh", "out", "status"))
        script.write_text(command + "\n")
        source = f"source {script} </dev/null >>{output} 2>&1"
        if background:
            # Job control gives the command its own process group, and lets it receive SIGINT.
            source = f"set -m; {source} & set +m"
        print(f"export EXAMPLE_OUTPUT={output}; {source}; echo $? >{status}", file=self.shell.stdin, flush=True)
        wait(lambda: read(status) or self.shell.poll() is not None, options)
        if not read(status):
            raise Failure(line, report(command, "timed out, or ended the shell", "", read(output)))
        return int(read(status)), output

    def check(self, line, command, expected, options, may_fail=False):
        """Returns the exit status. `expected` is None if any output is acceptable."""
        status = actual = None

        def attempt():
            nonlocal status, actual
            status, output = self.start(line, command, options)
            actual = read(output)
            return (status == 0 or may_fail) and (expected is None or pages.matches(expected, actual, options))

        if not (wait(attempt, options, 0.2) if "eventually" in options else attempt()):
            problem = f"exit status {status}" if status and not may_fail else "wrong output"
            self.result["failures"].append((line, report(command, problem, expected or "", actual)))
        return status

    def check_background(self):
        while self.background:
            line, command, expected, options, output = self.background.pop(0)
            if not wait(lambda: pages.matches(expected + "...\n", read(output), options), options):
                raise Failure(line, report(command, "wrong output", expected, read(output)))

    def console(self, step):
        commands, options, statuses = pages.commands(step), step.options, []
        if not commands:
            raise Failure(step.line, "a console block must start with `$ `")
        last = commands.pop() if "background" in options else None
        for line, command, expected in commands:
            statuses.append(self.check(line, command, expected, options, "fails" in options))
        if "fails" in options and not any(statuses):
            self.result["failures"].append((step.line, "the block is marked `fails`, but every command succeeded"))
        if last:
            self.background.append((*last, options, self.start(last[0], last[1], options, background=True)[1]))

    def step(self, step):
        options = step.options
        missing = [program for program in options.get("needs", "").split() if not shutil.which(program)]
        if step.kind == "error":
            raise Failure(step.line, step.text)
        elif step.kind == "setup":
            self.check(step.line, step.text, None, {})
        elif step.kind == "cluster":
            command = f"quorate demo {step.text}"
            _, output = self.start(step.line, command, {}, background=True)
            if not wait(lambda: re.search(r"\bready\b", read(output)), {}):
                raise Failure(step.line, report(command, "the cluster did not start", "", read(output)))
        elif step.kind == "packages":
            installed = shlex.quote(os.environ["QUORATE_PACKAGES"])
            self.check(step.line, f"PATH={installed}/python/bin:$PATH; ln -s {installed}/node/node_modules", "", {})
        elif step.kind == "check background":
            self.check_background()
        elif "skip" in options:
            self.result["skipped"].append((step.line, options["skip"]))
        elif missing:
            self.result["failures"].append((step.line, f"this example needs {', '.join(missing)} on the PATH"))
        elif step.kind == "console" and "file" not in options:
            self.result["examples"] += 1
            self.console(step)
        elif "file" in options or "run" in options and step.kind in pages.INTERPRETERS:
            name = shlex.quote(options.get("file", f"example-{step.line}.{step.kind}"))
            self.check(step.line, f'mkdir -p "$(dirname {name})" && printf %s {shlex.quote(step.text)} >{name}', "", {})
            if "run" in options:
                self.result["examples"] += 1
                self.check(step.line, f"{pages.INTERPRETERS[step.kind]} {name}", None, options, "fails" in options)
        elif step.kind in pages.INTERPRETERS or options:
            raise Failure(
                step.line, f"this {step.kind} block is not executed: mark it `run`, `file NAME` or `skip REASON`"
            )


def main():
    path, directory, binary = map(Path, sys.argv[1:])
    page = Page(directory, prepare(directory, binary))
    try:
        for step in pages.steps(path.read_text()):
            page.step(step)
        page.check_background()
    except Failure as failure:
        page.result["failures"].append(failure.args)
    print(json.dumps(page.result))


if __name__ == "__main__":
    main()
