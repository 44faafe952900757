//! The plan of a demo: nodes, ports, directories and command lines. This module starts nothing.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use quorate_cli_io::error::{Failure, quote};
use quorate_cli_io::text_format::plural;
use quorate_primitives::NodeId;

const NODES_DEFAULT: u16 = 3;
/// The largest number of nodes in a demo. It keeps the HTTP ports below the peer ports.
pub(super) const NODES_MAX: u16 = 9;
/// The size of a log segment of a demo node. It is small because several nodes share one disk.
const LOG_SEGMENT: &str = "16MiB";

/// The ports of node 1: for HTTP, for peers, for the Redis protocol, and for clients of Redis Cluster.
pub(super) type Ports = [u16; 4];
/// The `quorate demo` flags that set the HTTP, peer, Redis and Redis Cluster ports.
const PORT_FLAGS: [&str; 4] = ["--http-port", "--peer-port", "--resp-port", "--resp-cluster-port"];

/// The planned configuration of one demo node.
#[derive(Debug, Clone)]
pub(super) struct NodePlan {
    pub(super) id: NodeId,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) resp: SocketAddr,
    pub(super) resp_cluster: SocketAddr,
    pub(super) dir: PathBuf,
    scheme: &'static str,
}

impl NodePlan {
    pub(super) fn endpoint(&self) -> String {
        format!("{}://{}", self.scheme, self.http)
    }

    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }
}

/// The plan of the entire demo.
#[derive(Debug)]
pub(super) struct DemoPlan {
    /// All nodes, in the order of their ids.
    pub(super) nodes: Vec<NodePlan>,
    pub(super) program: PathBuf,
    pub(super) certs: Option<PathBuf>,
    groups: Option<u32>,
    ports: Ports,
}

impl DemoPlan {
    /// Plans nodes 1 to `nodes` in `dir`. `ports` are those of node 1.
    ///
    /// # Errors
    /// Fails if the directory contains a demo of another size, or if ports overlap or exceed 65,535.
    pub(super) fn new(
        dir: &Path,
        nodes: Option<u16>,
        groups: Option<u32>,
        ports: Ports,
    ) -> Result<Self, Failure> {
        let count = count(nodes, found_in(dir), dir)?;
        check_no_overlap(&ports, count)?;
        let nodes: Option<Vec<NodePlan>> = (0..count).map(|i| node(dir, i, ports)).collect();
        let nodes = nodes
            .ok_or_else(|| Failure::usage("Port out of range", "the last node's port would be past 65535"))?;
        Ok(Self { nodes, program: std::env::current_exe()?, certs: None, groups, ports })
    }

    pub(super) fn secured(mut self, certs: PathBuf) -> Self {
        for node in &mut self.nodes {
            node.scheme = "https";
        }
        Self { certs: Some(certs), ..self }
    }

    pub(super) fn ca(&self) -> Option<PathBuf> {
        self.certs.as_ref().map(|certs| certs.join("ca.pem"))
    }

    /// Checks that every port is free, so that the user learns of a taken port before anything starts.
    pub(super) fn check_ports(&self) -> Result<(), Failure> {
        for node in &self.nodes {
            for (what, address) in [
                ("HTTP", node.http),
                ("peer", node.peer),
                ("Redis", node.resp),
                ("Redis Cluster", node.resp_cluster),
            ] {
                check_port(address, node.id, what)
                    .map_err(|failure| failure.hint(self.command_with_other_ports()))?;
            }
        }
        Ok(())
    }

    /// Suggests a command line with all ports shifted by 10,000, in the direction that keeps them valid.
    fn command_with_other_ports(&self) -> String {
        let ports = self.ports.map(|port| if port < 30_000 { port + 10_000 } else { port - 10_000 });
        format!("{} demo {}", self.quoted_program(), port_flags(ports))
    }

    pub(super) fn resume(&self, dir: &Path) -> String {
        let dir = quote(&dir.display().to_string());
        format!("{} demo --data-dir {dir} {}", self.quoted_program(), port_flags(self.ports))
    }

    /// Returns the arguments that start a node, for the first time or again.
    pub(super) fn arguments(&self, node: &NodePlan) -> Vec<String> {
        let seeds: Vec<String> = self.nodes.iter().map(|node| node.peer.to_string()).collect();
        let mut arguments = vec!["serve".to_owned()];
        let mut flag = |name: &str, value: String| arguments.extend([format!("--{name}"), value]);
        flag("id", node.id.to_string());
        flag("data-dir", node.dir.join("data").display().to_string());
        flag("http", node.http.to_string());
        flag("peer", node.peer.to_string());
        flag("resp", node.resp.to_string());
        flag("resp-cluster", node.resp_cluster.to_string());
        flag("seeds", seeds.join(","));
        flag("bootstrap-expect", self.nodes.len().to_string());
        flag("log-segment", LOG_SEGMENT.to_owned());
        flag("shutdown-delay", "0".to_owned());
        // The demo shows sharding, which a cluster of three nodes would not use by default.
        flag("groups", self.groups.unwrap_or(self.nodes.len() as u32).to_string());
        if let Some(certs) = &self.certs {
            let file = |name: String| certs.join(name).display().to_string();
            flag("tls-cert", file(format!("node-{}.pem", node.id)));
            flag("tls-key", file(format!("node-{}.key", node.id)));
            flag("tls-ca", file("ca.pem".into()));
        }
        arguments
    }

    pub(super) fn command(&self, node: &NodePlan) -> String {
        let args: Vec<String> = self.arguments(node).iter().map(|arg| quote(arg)).collect();
        format!("{} {}", self.quoted_program(), args.join(" "))
    }

    /// Returns the shell-quoted path of this binary. It is relative if the binary is below the current
    /// directory.
    pub(super) fn quoted_program(&self) -> String {
        let here = std::env::current_dir().ok();
        let below = here.and_then(|here| self.program.strip_prefix(here).ok());
        let path = below.map_or_else(|| self.program.clone(), |path| Path::new(".").join(path));
        quote(&path.display().to_string())
    }
}

fn node(dir: &Path, i: u16, ports: Ports) -> Option<NodePlan> {
    let id = NodeId::from(i) + 1;
    let at = |port: u16| Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port.checked_add(i)?)));
    let [http, peer, resp, resp_cluster] = ports;
    let resp = at(resp)?;
    let resp_cluster = at(resp_cluster)?;
    let dir = dir.join(format!("node-{id}"));
    let http = at(http)?;
    let peer = at(peer)?;
    Some(NodePlan { id, http, peer, resp, resp_cluster, dir, scheme: "http" })
}

fn port_flags(ports: Ports) -> String {
    let flags = PORT_FLAGS.iter().zip(ports).map(|(flag, port)| format!("{flag} {port}"));
    flags.collect::<Vec<_>>().join(" ")
}

fn check_no_overlap(ports: &Ports, count: u16) -> Result<(), Failure> {
    for (index, port) in ports.iter().enumerate() {
        if let Some(other) = ports[..index].iter().position(|other| other.abs_diff(*port) < count) {
            let other = PORT_FLAGS[other];
            let flag = PORT_FLAGS[index];
            let detail = format!("{other} and {flag} must be at least {count} apart (one port per node)");
            return Err(Failure::usage("The port ranges of the demo nodes overlap", detail));
        }
    }
    Ok(())
}

/// Returns the number of nodes that an earlier demo has left in `dir`.
fn found_in(dir: &Path) -> u16 {
    (1..=NODES_MAX).take_while(|id| dir.join(format!("node-{id}")).is_dir()).count() as u16
}

fn count(requested: Option<u16>, found: u16, dir: &Path) -> Result<u16, Failure> {
    match (requested, found) {
        (requested, 0) => Ok(requested.unwrap_or(NODES_DEFAULT)),
        (Some(requested), found) if requested != found => {
            let detail =
                format!("{} holds a cluster of {}, not {requested}", dir.display(), plural(found, "node"));
            Err(Failure::usage("The data directory contains a cluster of another size", detail)
                .hint(format!("quorate demo --data-dir {}", quote(&dir.display().to_string()))))
        }
        (_, found) => Ok(found),
    }
}

fn check_port(address: SocketAddr, id: NodeId, what: &str) -> Result<(), Failure> {
    let Err(error) = TcpListener::bind(address) else { return Ok(()) };
    let port = address.port();
    let title = format!("Port {port} is taken");
    let detail = format!("the {what} port of node {id}: {error}; stop what uses it or choose other ports");
    Err(Failure::error(title, detail))
}

#[cfg(test)]
mod tests {
    use quorate_cli_io::error::Exit;

    use super::*;

    fn plan(dir: &Path, nodes: Option<u16>) -> Result<DemoPlan, Failure> {
        DemoPlan::new(dir, nodes, Some(8), [7070, 7170, 7270, 7370])
    }

    #[test]
    fn ports_increase_by_one_per_node() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan(dir.path(), None).unwrap();
        let ports: Vec<_> = plan.nodes.iter().map(|n| (n.id, n.http.port(), n.peer.port())).collect();
        assert_eq!(ports, [(1, 7070, 7170), (2, 7071, 7171), (3, 7072, 7172)]);
    }

    #[test]
    fn command_has_the_nodes_flags() {
        let plan = plan(Path::new("/tmp/a b"), Some(2)).unwrap();
        let expected = "serve --id 2 --data-dir '/tmp/a b/node-2/data' --http 127.0.0.1:7071 --peer 127.0.0.1:7171 \
                        --resp 127.0.0.1:7271 --resp-cluster 127.0.0.1:7371 \
                        --seeds 127.0.0.1:7170,127.0.0.1:7171 --bootstrap-expect 2 --log-segment 16MiB \
                        --shutdown-delay 0 --groups 8";
        let command = plan.command(&plan.nodes[1]);
        assert!(command.ends_with(expected), "{command}");
    }

    #[test]
    fn default_demo_has_three_groups() {
        let dir = tempfile::tempdir().unwrap();
        let plan = DemoPlan::new(dir.path(), None, None, [7070, 7170, 7270, 7370]).unwrap();
        assert!(plan.command(&plan.nodes[0]).ends_with("--groups 3"));
    }

    #[test]
    fn each_node_has_its_own_certificate() {
        let plan = plan(Path::new("/tmp/a"), Some(2)).unwrap().secured("/tmp/a/tls".into());
        let expected =
            " --tls-cert /tmp/a/tls/node-2.pem --tls-key /tmp/a/tls/node-2.key --tls-ca /tmp/a/tls/ca.pem";
        let command = plan.command(&plan.nodes[1]);
        assert!(command.ends_with(expected), "{command}");
        assert_eq!(plan.nodes[0].endpoint(), "https://127.0.0.1:7070");
    }

    #[test]
    fn existing_dir_determines_node_count() {
        let dir = tempfile::tempdir().unwrap();
        for id in 1..=5 {
            std::fs::create_dir(dir.path().join(format!("node-{id}"))).unwrap();
        }
        assert_eq!(plan(dir.path(), None).unwrap().nodes.len(), 5);
        assert_eq!(plan(dir.path(), Some(5)).unwrap().nodes.len(), 5);
        assert_eq!(plan(dir.path(), Some(3)).unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn invalid_ports_are_rejected() {
        let dir = tempfile::tempdir().unwrap();

        // Each number begins a range of three ports, one for each node.
        let with = |ports| DemoPlan::new(dir.path(), None, None, ports).map(|_| ()).map_err(|f| f.title);
        assert_eq!(with([7070, 7072, 7270, 7370]), Err("The port ranges of the demo nodes overlap".into()));
        assert_eq!(with([65_534, 7170, 7270, 7370]), Err("Port out of range".into()));
        assert_eq!(with([7070, 7170, 7270, 7171]), Err("The port ranges of the demo nodes overlap".into()));
        assert_eq!(with([7070, 7073, 7076, 7079]), Ok(()));
    }

    #[test]
    fn taken_port_is_reported_with_hint() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        let holder = TcpListener::bind(taken).unwrap();
        let dir = tempfile::tempdir().unwrap();

        // Keep the other ports far from the taken one, so that no range overlaps it.
        let others = if taken.port() > 30_000 { [7170, 7270, 7370] } else { [37_170, 37_270, 37_370] };
        let [peer, resp, resp_cluster] = others;
        let ports = [taken.port(), peer, resp, resp_cluster];
        let plan = DemoPlan::new(dir.path(), Some(1), None, ports).unwrap();
        let failure = plan.check_ports().unwrap_err();
        assert_eq!(failure.title, format!("Port {} is taken", taken.port()));
        assert!(failure.detail.starts_with("the HTTP port of node 1"), "{}", failure.detail);
        assert!(failure.hint.unwrap().to_string().contains(" demo --http-port "));
        drop(holder);
    }
}
