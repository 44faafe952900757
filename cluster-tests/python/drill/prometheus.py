"""Runs a real Prometheus with the shipped alert rules, with all durations divided by a scale factor."""

import json
import pathlib
import re
import subprocess
import urllib.parse
import urllib.request

from support.processes import free_port, wait_until

RULES = pathlib.Path(__file__).resolve().parents[3] / "deploy/prometheus/alerts.yml"
# The scrape interval of deploy/prometheus/prometheus.yml, and the shortest that nodes on the same machine tolerate.
SCRAPE_MS, SCRAPE_MS_MIN = 5000, 500
UNITS_MS = {"s": 1000, "m": 60_000, "h": 3_600_000}


def alert_names():
    """Every alert of the rules."""
    return re.findall(r"^ *- alert: (\w+)$", RULES.read_text(), re.MULTILINE)


def scaled(rules, scale):
    """The rules with each `for:` and each window `[…]` divided; thresholds and names are unchanged."""

    def divide(found):
        milliseconds = int(found["count"]) * UNITS_MS[found["unit"]] // scale
        return f"{found['before']}{milliseconds}ms"

    return re.sub(r"(?P<before>\bfor: |\[)(?P<count>\d+)(?P<unit>[smh])\b", divide, rules)


class Prometheus:
    """A Prometheus process and its query API."""

    def __init__(self, cluster, scale):
        directory = cluster.directory / "prometheus"
        directory.mkdir()
        (directory / "alerts.yml").write_text(scaled(RULES.read_text(), scale))
        every = f"{max(SCRAPE_MS // scale, SCRAPE_MS_MIN)}ms"
        self._targets_path = directory / "targets.json"
        self.set_targets(cluster.nodes)
        (directory / "prometheus.yml").write_text(f"""\
global: {{scrape_interval: {every}, scrape_timeout: {every}, evaluation_interval: {every}}}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    scheme: https
    tls_config: {{ca_file: "{cluster.ca_path}"}}
    authorization: {{credentials_file: "{cluster.tokens["prometheus"]}"}}
    file_sd_configs: [{{files: ["{self._targets_path}"], refresh_interval: 1s}}]
""")
        subprocess.run(
            ["promtool", "check", "config", directory / "prometheus.yml"], check=True, stdout=subprocess.DEVNULL
        )
        self.url = f"http://127.0.0.1:{free_port()}"
        flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        flags += [f"--web.listen-address={self.url.removeprefix('http://')}"]
        cluster.testbed.start("prometheus", "prometheus", *flags)
        wait_until(
            "Prometheus scrapes all nodes", lambda: len(self.query('up{job="quorate"} == 1')) == len(cluster.nodes)
        )

    def set_targets(self, nodes):
        """Makes service discovery report these nodes. Prometheus notices the change within a few seconds."""
        unfinished = self._targets_path.with_suffix(".tmp")
        unfinished.write_text(json.dumps([{"targets": [node.endpoint for node in nodes]}]))
        unfinished.replace(self._targets_path)

    def _get(self, path, **parameters):
        url = f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=10) as response:
            return json.load(response)["data"]

    def query(self, expression):
        """Labels and value of each series an expression has now."""
        result = self._get("query", query=expression)["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def firing(self, alert, **labels):
        """Whether the alert fires with all of these labels."""
        expected = {"alertname": alert, **labels}.items()
        return any(
            item["state"] == "firing" and expected <= item["labels"].items() for item in self._get("alerts")["alerts"]
        )

    def quiet(self, alert):
        """Whether the alert is neither firing nor pending."""
        return all(item["labels"]["alertname"] != alert for item in self._get("alerts")["alerts"])
