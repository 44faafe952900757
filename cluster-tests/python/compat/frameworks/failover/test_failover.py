"""Runs Celery, Sidekiq, BullMQ and Django's cache through kills, a rolling restart and a loss of the majority.

The test fails if a worker exits or a client does not resume. It prints each client's errors and pauses, which report.py
describes. The clients' configurations, and HAProxy's, are the examples in docs/guides/redis-clients.md.
"""

import re
import shutil
import time
from pathlib import Path

from compat.frameworks.failover import report
from compat.frameworks.failover.deployments import Quorate, RedisWithSentinel
from docs import pages
from support import HOST, ROOT
from support.prerequisites import npm_install, require, virtual_environment
from support.processes import free_port, wait_until

HERE = Path(__file__).parent
# How long the majority of the nodes stays down.
OUTAGE_SECONDS = 20
# Celery's delay between connection attempts grows to 32 s.
RESUME_SECONDS_MAX = 60


def write_configurations(directory, deployment, haproxy_port):
    """Writes the files of the guide, with the addresses of the test's nodes."""

    def localise(address):
        ports = deployment.ports(deployment.nodes[int(address[1]) - 1])
        return HOST + re.sub(r"\d+", lambda port: str(ports[port[0]]), address[2])

    directory.mkdir()
    for step in pages.steps((ROOT / "docs/guides/redis-clients.md").read_text()):
        if "file" in step.options:
            text = re.sub(r"\bnode(\d)(\D+\d+(?: check port \d+)?)", localise, step.text)
            (directory / step.options["file"]).write_text(text.replace("bind :6379", f"bind {HOST}:{haproxy_port}"))


class Application:
    """The running clients, and the faults that they have gone through."""

    def __init__(self, testbed, deployment, python, modules):
        self.deployment = deployment
        self.clients = ["celery", "sidekiq", "bullmq", "django", "sentinel", *deployment.extra_clients]
        self.faults = []
        self.events = testbed.directory / "events"
        self.events.mkdir()
        config = testbed.directory / "config"
        haproxy_port = free_port()
        write_configurations(config, deployment, haproxy_port)
        ports = ",".join(str(deployment.sentinel_port(node)) for node in deployment.nodes)
        commands = {"haproxy": ["haproxy", "-db", "-f", config / "haproxy.cfg"]} if "haproxy" in self.clients else {}
        commands |= {
            "celery-worker": [python, "-m", "celery", "--app", "celery_jobs", "worker", "--concurrency", 2],
            "sidekiq-worker": ["sidekiq", "--require", HERE / "sidekiq_jobs.rb"],
            "sidekiq-producer": ["ruby", HERE / "sidekiq_jobs.rb"],
            "bullmq-worker": ["node", HERE / "bullmq_jobs.js", "worker"],
            "bullmq-producer": ["node", HERE / "bullmq_jobs.js", "producer"],
            "celery-producer": [python, HERE / "celery_jobs.py"],
            "counters": [python, HERE / "counters.py", haproxy_port, ports, *self.clients],
        }
        env = {"PYTHONPATH": f"{HERE}:{config}", "NODE_PATH": f"{modules}:{config}", "RUBYLIB": config}
        env |= {"EVENTS_DIR": self.events, "LC_ALL": "C.UTF-8"}
        self.programs = [testbed.start(name, *command, env=env) for name, command in commands.items()]

    def await_clients(self):
        """Waits until each client completes a new operation, except for a client whose only node is down."""
        since = time.time()

        def has_progressed(client):
            for program in self.programs:
                assert program.is_running(), f"{program.name} exited"
            return any(
                kind == "done" and float(began) > since
                for _, kind, began, *_ in report.read_lines(self.events / client)[-50:]
            )

        down = [node.name for node in self.deployment.nodes if not node.is_running()]
        for client in self.clients:
            if client not in down:
                wait_until(f"{client} makes progress", lambda: has_progressed(client), RESUME_SECONDS_MAX, 0.2)

    def inject(self, fault, *nodes):
        """Applies a fault to these nodes, and waits for the recovery. Returns the new master."""
        names = [node.name for node in nodes]
        print(f"{fault.__name__}:", *names)
        self.deployment.lead_from(nodes[0])
        start = time.time()
        fault([process for node in nodes for process in self.deployment.processes(node)])
        self.deployment.revive()
        master = self.deployment.await_master()
        self.await_clients()
        self.faults.append(report.Fault(start, time.time(), fault.__name__, names))
        return master

    def kill_9(self, processes):
        for process in processes:
            process.kill()
        # The clients must resume without the node.
        self.await_clients()

    def rolling_restart(self, processes):
        # Redis gets the same plain SIGTERM as Quorate. A careful operator would run SENTINEL FAILOVER first.
        for process in processes:
            process.stop()

    def majority_loss(self, processes):
        for process in processes:
            process.kill()
        time.sleep(OUTAGE_SECONDS)


def test_clients_resume(testbed, options):
    require("sidekiq", "haproxy")
    shutil.copy(HERE.parent / "js/package.json", testbed.directory)
    modules = npm_install(testbed.directory, "--omit=optional")
    python = virtual_environment(testbed.directory / "venv", "--requirement", HERE / "requirements.txt")
    # With --reference, the same faults hit Redis with Sentinel, for comparison.
    deployment = RedisWithSentinel(testbed) if options.reference else Quorate(testbed)
    nodes = deployment.nodes
    master = deployment.await_master()
    application = Application(testbed, deployment, python, modules)
    try:
        application.await_clients()
        # The master is killed three times. If a node has never become the master, it is killed too.
        killed = set()
        for _ in nodes:
            killed.add(master)
            master = application.inject(application.kill_9, master)
        for node in nodes:
            if node not in killed:
                master = application.inject(application.kill_9, node)
        # Each node restarts once, preferably as the master, so that clients have to move as often as possible.
        remaining = list(nodes)
        while remaining:
            node = master if master in remaining else remaining[0]
            remaining.remove(node)
            master = application.inject(application.rolling_restart, node)
        application.inject(application.majority_loss, master, nodes[(nodes.index(master) + 1) % len(nodes)])
        # Lets the workers finish the jobs that were enqueued before the end of the last fault.
        application.await_clients()
    finally:
        if application.faults:
            report.show(application.events, application.faults, application.clients)
