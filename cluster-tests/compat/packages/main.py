"""Runs the scenarios, the race and the measurement of hits against a running cluster. `run` starts this."""

import argparse
import asyncio
import functools
import json
import os
import re
import signal
import sys
import time
import traceback
import urllib.error
import urllib.request
from pathlib import Path

from harness import HOST, STEP_SECONDS_MAX, Node, Origin, Scenario, Target, step
from race import RACES, pipelined_renewals_do_not_undo_deletions
from scenarios import FAILOVER_SCENARIOS, SCENARIOS

HERE = Path(__file__).resolve().parent
HIT_COST_CALLS = 1_000


async def hit_cost(s):
    """Only reports the times, because they depend on the machine."""
    a = await s.driver(ports=[s.target.port(s.target.nodes[0])])
    s.loads_return({"id": 42, "name": "Ann", "teams": [1, 2, 3]})
    await a.get(s.key)
    cost = await a.send("hit_cost", key=s.key, count=HIT_COST_CALLS)
    return f"GET {cost['get_us']:.0f} µs, hit {cost['hit_us']:.0f} µs, ratio {cost['hit_us'] / cost['get_us']:.2f}"


def http(node, method, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{HOST}:{node.http}{path}", data, method=method)
    request.add_header("Content-Type", "application/json")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        return json.loads(response.read() or "null")


class Runner:
    def __init__(self, arguments):
        self.arguments = arguments
        self.nodes = [Node(*map(int, node.split(","))) for node in arguments.node]
        self.origin = Origin()
        self.passed = 0
        self.failed = []

    def program(self, client):
        installed = self.arguments.installed
        if client == "rust":
            return [os.environ["QUORATE_DRIVER"]]
        if client.startswith("redis-py"):
            return [installed / "python/bin/python", HERE / "driver.py"]
        return ["node", installed / "node/driver.mjs"]

    def targets(self):
        return [
            Target(client, mode, self.program(client), self.nodes, self.origin)
            for mode in self.arguments.modes.split(",")
            for client in self.arguments.clients.split(",")
            if client != "rust" or mode == "standalone"
        ]

    def selected(self, target, scenarios):
        patterns = self.arguments.names or [""]
        return [
            function
            for function, modes in scenarios
            if target.mode in modes and any(re.search(pattern, function.__name__) for pattern in patterns)
        ]

    async def run(self, target, function, *arguments):
        scenario = Scenario(target)
        name = f"{target}: {function.__name__}"
        start = time.monotonic()
        try:
            result = await function(scenario, *arguments)
        except Exception as error:
            frames = traceback.extract_tb(error.__traceback__)
            line = next(frame.lineno for frame in frames if frame.name == function.__name__)
            print(f"FAILED {name}, line {line}: {error!r}", flush=True)
            self.failed.append(name)
        else:
            self.passed += 1
            if result or self.arguments.verbose:
                print(f"ok {name}: {result or f'{time.monotonic() - start:.1f} s'}", flush=True)
        await scenario.close(passed=name not in self.failed)

    async def run_in_order(self, target, scenarios):
        for function in self.selected(target, scenarios):
            await self.run(target, function)
        await target.close()

    def move_leaders_to_first_node(self):
        for group in http(self.nodes[0], "GET", "/v1/cluster")["groups"]:
            deadline = time.monotonic() + STEP_SECONDS_MAX
            while True:
                try:
                    http(self.nodes[0], "PUT", f"/v1/cluster/groups/{group['id']}/leader", {"node": 1})
                    break
                except urllib.error.HTTPError:
                    # A transfer is refused until the node has caught up with the leader.
                    if time.monotonic() > deadline:
                        raise
                    time.sleep(0.1)

    async def run_failover(self, targets):
        """Brings every failover scenario to the point at which it needs the kill, so that one kill serves all."""
        killed = asyncio.Event()

        async def kill_leader(ready):
            ready.set_result(None)
            await killed.wait()

        tasks = []
        for target in targets:
            for function in self.selected(target, FAILOVER_SCENARIOS):
                ready = asyncio.get_running_loop().create_future()
                tasks.append(asyncio.create_task(self.run(target, function, functools.partial(kill_leader, ready))))
                await asyncio.wait([ready, tasks[-1]], return_when=asyncio.FIRST_COMPLETED)
        if tasks:
            await asyncio.to_thread(self.move_leaders_to_first_node)
            os.kill(self.nodes[0].pid, signal.SIGKILL)
            await step(self.await_new_leaders(), "new leaders")
            killed.set()
            await asyncio.gather(*tasks)

    async def await_new_leaders(self):
        while True:
            cluster = await asyncio.to_thread(http, self.nodes[1], "GET", "/v1/cluster")
            if all(group["leader"] not in (None, 1) for group in cluster["groups"]):
                return
            await asyncio.sleep(0.1)

    async def run_all(self):
        await self.origin.start()
        targets = self.targets()
        # The scenarios mostly wait, so the clients of one mode run concurrently.
        for mode in self.arguments.modes.split(","):
            await asyncio.gather(*(self.run_in_order(target, SCENARIOS) for target in targets if target.mode == mode))
        await self.run_in_order(targets[0], [(pipelined_renewals_do_not_undo_deletions, [targets[0].mode])])
        for target in targets:
            await self.run_in_order(target, [(function, ["standalone"]) for function in RACES])
        # Hits are measured on the leader, where a GET is cheapest and the client's overhead shows most.
        await asyncio.to_thread(self.move_leaders_to_first_node)
        for target in targets:
            await self.run_in_order(target, [(hit_cost, ["standalone"])])
        await self.run_failover(targets)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--installed", type=Path, required=True, help="the directory that `install` has filled")
    parser.add_argument("--node", action="append", required=True, metavar="HTTP,RESP,RESP_CLUSTER,PID")
    parser.add_argument("--clients", required=True)
    parser.add_argument("--modes", default="standalone,cluster,sentinel")
    parser.add_argument("--verbose", action="store_true")
    parser.add_argument("names", nargs="*")
    runner = Runner(parser.parse_intermixed_args())
    start = time.monotonic()
    asyncio.run(runner.run_all())
    print(f"scenarios: {runner.passed} passed, {len(runner.failed)} failed, in {time.monotonic() - start:.0f} s")
    return int(bool(runner.failed) or not runner.passed)


if __name__ == "__main__":
    sys.exit(main())
