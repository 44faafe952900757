"""The alert drill for certificates that are about to expire. drills.py describes how a drill works."""

import shutil

from drill.drills import Fault, drill
from support.processes import wait_until

# Days of validity: within the threshold of one alert, and of both.
SOON, URGENT = 10, 1
RELOADED_MESSAGE = "reloaded the certificate"


def replace(cluster, node, days, directory):
    """Installs a certificate valid for `days`, issued by the CA in `directory`, and waits until the node has reloaded it."""
    before = node.output().count(RELOADED_MESSAGE)
    cluster.cli("tls", "renew", directory, f"node-{node.id}", "--days", days)
    cluster.install_certificate(node, directory)
    wait_until("the log says that the certificate is used", lambda: node.output().count(RELOADED_MESSAGE) > before)


@drill("QuorateCertificateExpiring", "QuorateCertificateAlmostExpired")
def certificates_expire(cluster, prometheus):
    """One node's certificate expires in ten days, another's in one."""
    ca_dir, soon, urgent = cluster.directory / "certs", cluster.node(1), cluster.node(2)
    # Issue the short-lived certificates in a copy of the CA's directory, which leaves the original as it
    # is.
    old = shutil.copytree(ca_dir, cluster.directory / "old-certs")
    replace(cluster, soon, SOON, old)
    replace(cluster, urgent, URGENT, old)
    processes = [node.popen.pid for node in cluster.nodes]
    yield Fault(
        "certificates of 10 days and of 1 day",
        {
            "QuorateCertificateExpiring": {"instance": soon.endpoint},
            "QuorateCertificateAlmostExpired": {"instance": urgent.endpoint},
        },
    )
    cluster.wait_for_output(["node 1", "node 2"], "doctor")
    cluster.wait_for_output(["not after"], "tls", "show", cluster.installed_certificates / "node-1.pem")
    for node in (soon, urgent):
        replace(cluster, node, 365, ca_dir)
    assert processes == [node.popen.pid for node in cluster.nodes]
    yield {
        "QuorateCertificateExpiring": "`doctor`, `tls show`; `tls renew`, `mv`; no restart",
        "QuorateCertificateAlmostExpired": "the same",
    }
