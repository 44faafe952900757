//! Prints how to connect to a node, once it is ready.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_cli_io::bounded_write;
use quorate_cluster::ClusterNode;
use quorate_config::Config;

use crate::limits::NODE_OUTPUT_WAIT;

/// Logs the node's progress until it is ready, and then prints `banner`.
pub(super) async fn report_until_ready(node: ClusterNode, banner: Option<String>) {
    quorate_embed::server::report_until_ready(&node).await;

    if let Some(banner) = banner {
        // The node keeps serving if stdout is full or closed.
        let _ = bounded_write::write(std::io::stdout(), format!("{banner}\n").as_bytes(), NODE_OUTPUT_WAIT);
    }
}

/// Returns the instructions for connecting to a node whose listeners are bound.
pub(super) fn banner(config: &Config, http: SocketAddr) -> String {
    let has_tls = config.client_tls().is_some();
    let url = format!("{}://{}", if has_tls { "https" } else { "http" }, connectable(http));
    let mut rows = Vec::new();
    for (label, address, mode) in [("Redis", config.resp, ""), ("Redis Cluster", config.resp_cluster, " -c")]
    {
        let Some(address) = address.map(connectable) else { continue };
        let tls = if has_tls { " --tls --cacert CA_FILE" } else { "" };
        let auth = if config.auth || config.requirepass.is_some() { " --askpass" } else { "" };
        rows.push((label, format!("redis-cli{mode} -h {} -p {}{tls}{auth}", address.ip(), address.port())));
    }
    if let Some(path) = &config.unixsocket {
        rows.push(("Unix socket", format!("redis-cli -s {}", path.display())));
    }
    let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    let console = format!("{url}/console");
    if config.serves_http {
        rows.extend([("HTTP API", url), ("Console", console)]);
    }
    rows.push(("Data directory", data_dir.display().to_string()));
    let rows: Vec<String> = rows.iter().map(|(label, text)| format!("  {label:<16}{text}")).collect();
    format!("\nQuorate node {} is ready.\n\n{}\n", config.id, rows.join("\n"))
}

/// Replaces a wildcard address, to which clients cannot connect, with the loopback address.
fn connectable(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_shows_how_to_connect() {
        let config = Config { id: 1, data_dir: "/data".into(), resp_cluster: None, ..Config::default() };
        let expected = "
Quorate node 1 is ready.

  Redis           redis-cli -h 127.0.0.1 -p 7270
  HTTP API        http://127.0.0.1:7070
  Console         http://127.0.0.1:7070/console
  Data directory  /data
";
        assert_eq!(banner(&config, "0.0.0.0:7070".parse().unwrap()), expected);
    }
}
