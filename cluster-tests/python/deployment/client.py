"""The client side of the deployment tests: a container with Python and curl, which stands for an application.

`Client` copies load.py and the pinned redis-py into the container. `Client.writing` keeps writing while a test disrupts
the deployment, and then checks that no acknowledged write was lost.
"""

import contextlib
import io
import json
import subprocess
import tarfile
from pathlib import Path

import redis

from support.processes import run

DIRECTORY = "/tmp/client"


class Client:
    def __init__(self, *prefix):
        """`prefix` runs a command in the container, with stdin."""
        self.prefix = prefix
        self.credentials = []
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w") as files:
            files.add(Path(redis.__file__).parent, "redis")
            files.add(Path(__file__).with_name("load.py"), "load.py")
        unpack = f"mkdir {DIRECTORY} && tar -x --no-same-owner -C {DIRECTORY}"
        subprocess.run([*prefix, "sh", "-c", unpack], input=archive.getvalue(), check=True)

    def run(self, *command, **options):
        return run(*self.prefix, *command, **options)

    def curl(self, *arguments):
        return self.run("curl", "-sS", "--max-time", 40, "--noproxy", "*", *arguments, status=None).stdout

    def use_credentials(self, ca, token):
        self.run("tee", f"{DIRECTORY}/ca.pem", input=ca)
        self.credentials = ["--ca", f"{DIRECTORY}/ca.pem", "--token", token]

    @contextlib.contextmanager
    def writing(self, *targets, may_fail=False, pause_max=5):
        """Writes during the block. No acknowledged write may be lost, and no write may fail unless `may_fail`.

        `pause_max` limits the seconds between two acknowledged writes, unless it is None.
        """
        command = [*self.prefix, "python3", f"{DIRECTORY}/load.py", *self.credentials, *targets]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
            assert load.stdout.readline() == "started\n"
            yield
            report = json.loads(load.communicate()[0])
        print(report)
        for target, result in report.items():
            assert result["acknowledged"] and not result["lost"], (target, result)
            assert may_fail or not result["errors"], (target, result)
            assert pause_max is None or result["pause"] <= pause_max, (target, result)
