//! The texts that a demo prints. This module reads nothing except the end of a log file.

use std::time::Duration;

use quorate_cli_io::error::{Failure, quote};
use quorate_cli_io::text_format::Table;
use quorate_primitives::NodeId;
use serde_json::{Value, json};

use super::data_dir::DemoDir;
use super::plan::{DemoPlan, NodePlan};
use super::processes::NodeExit;

const LOG_TAIL_LINES: usize = 5;
/// The smallest cluster that survives the death of one node. A smaller demo does not suggest killing a
/// node.
const NODES_TO_SURVIVE: usize = 3;

pub(super) fn introduction(plan: &DemoPlan, pids: &[(NodeId, u32)], dir: &DemoDir, took: Duration) -> String {
    let count = plan.nodes.len();
    let nodes = if count == 1 { "node" } else { "nodes" };
    format!(
        "Quorate demo: {count} {nodes} ready after {:.1} s\n\n{}\nConsole: {}/console\nData: {} ({})\n\nType in another terminal:\n{}\n{}",
        took.as_secs_f64(),
        processes(plan, pids),
        plan.nodes[0].endpoint(),
        dir.path().display(),
        dir.retention_note(),
        commands(plan, pids),
        "Ctrl-C stops the nodes."
    )
}

pub(super) fn ready_event(plan: &DemoPlan, pids: &[(NodeId, u32)], dir: &DemoDir) -> Value {
    let node = |node: &NodePlan| {
        json!({
            "id": node.id, "http": node.endpoint(), "resp": node.resp, "resp_cluster": node.resp_cluster,
            "peer": node.peer, "pid": pid_of(pids, node.id), "log": node.log().display().to_string(),
        })
    };
    json!({
        "event": "ready",
        "nodes": plan.nodes.iter().map(node).collect::<Vec<_>>(),
        "data_dir": dir.path().display().to_string(),
        "ca_file": plan.ca().map(|ca| ca.display().to_string()),
    })
}

fn processes(plan: &DemoPlan, pids: &[(NodeId, u32)]) -> String {
    let mut table = Table::new(&["NODE", "HTTP", "REDIS", "CLUSTER", "PEERS", "PID", "LOG"]);
    for node in &plan.nodes {
        let pid = pid_of(pids, node.id).map(|pid| pid.to_string()).unwrap_or_default();
        let log = node.log().display().to_string();
        let [resp, cluster] = [node.resp, node.resp_cluster].map(|address| address.port().to_string());
        table.row(vec![node.id.to_string(), node.endpoint(), resp, cluster, node.peer.to_string(), pid, log]);
    }
    table.render()
}

fn pid_of(pids: &[(NodeId, u32)], id: NodeId) -> Option<u32> {
    pids.iter().find(|(node, _)| *node == id).map(|(_, pid)| *pid)
}

fn commands(plan: &DemoPlan, pids: &[(NodeId, u32)]) -> String {
    let first = plan.nodes[0].endpoint();
    let second = plan.nodes.get(1).unwrap_or(&plan.nodes[0]);
    let program = plan.quoted_program();
    let ca = plan.ca().map(|ca| quote(&ca.display().to_string()));
    let [curl, redis, own] = match &ca {
        Some(ca) => [format!(" --cacert {ca}"), format!(" --tls --cacert {ca}"), format!(" --ca-file {ca}")],
        None => Default::default(),
    };
    let mut text = format!(
        "  curl{curl} -X PUT {first}/v1/kv/default/user:42 -d '{{\"value\":{{\"name\":\"Ann\"}},\"ttl_ms\":600000}}'\n  \
         curl{curl} {}/v1/kv/default/user:42\n  redis-cli{redis} -p {} set greeting hello\n  \
         {program} status --endpoint {first}{own}\n",
        second.endpoint(),
        second.resp.port()
    );
    if plan.nodes.len() >= NODES_TO_SURVIVE
        && let Some(pid) = pid_of(pids, second.id)
    {
        text += &format!("  kill -9 {pid}   # node {}: the others keep serving\n", second.id);
    }
    text
}

pub(super) fn death(plan: &DemoPlan, death: &NodeExit) -> String {
    let command = plan.nodes.iter().find(|node| node.id == death.id).map(|node| plan.command(node));
    let command = command.unwrap_or_default();
    format!("node {} stopped ({}); restart it with: {command}", death.id, death.describe())
}

pub(super) fn died_early(plan: &DemoPlan, death: &NodeExit) -> Failure {
    let log = plan.nodes.iter().find(|node| node.id == death.id).map(NodePlan::log).unwrap_or_default();
    let text = std::fs::read(&log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let end = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n  ");
    let title = format!("Node {} stopped while starting ({})", death.id, death.describe());
    Failure::error(title, format!("the end of its log:\n  {end}"))
}

pub(super) fn not_ready(node: &NodePlan, waited: Duration) -> Failure {
    let title = format!("Node {} is not ready after {} s", node.id, waited.as_secs());
    let detail = format!(
        "its log is {} (a temporary directory is removed; keep it with --data-dir)",
        node.log().display()
    );
    Failure::unavailable(title, detail)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::path::Path;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn introduction_lists_endpoints_and_commands() {
        let plan = DemoPlan::new(Path::new("/tmp/demo"), Some(3), None, [7070, 7170, 7270, 7370]).unwrap();
        let dir = DemoDir::Kept("/tmp/demo".into());
        let pids = [(1, 11), (2, 12), (3, 13)];
        let text = introduction(&plan, &pids, &dir, Duration::from_millis(1234));
        let expected = [
            "Quorate demo: 3 nodes ready after 1.2 s",
            "3     http://127.0.0.1:7072  7272   7372     127.0.0.1:7172  13   /tmp/demo/node-3/log",
            "  redis-cli -p 7271 set greeting hello",
            "Console: http://127.0.0.1:7070/console",
            "Data: /tmp/demo (kept)",
            "  curl http://127.0.0.1:7071/v1/kv/default/user:42",
            " status --endpoint http://127.0.0.1:7070",
            "  kill -9 12   # node 2: the others keep serving",
        ];
        for line in expected {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn exit_message_names_node_signal_and_restart_command() {
        let plan = DemoPlan::new(Path::new("/tmp/demo"), Some(3), None, [7070, 7170, 7270, 7370]).unwrap();
        let killed = NodeExit { id: 2, status: ExitStatus::from_raw(9) };
        let text = death(&plan, &killed);
        assert!(text.starts_with("node 2 stopped (signal 9); restart it with: "), "{text}");
        assert!(text.contains(" serve --id 2 "), "{text}");

        // In a raw wait status, the low byte has the signal and the next byte has the exit code.
        assert_eq!(NodeExit { id: 1, status: ExitStatus::from_raw(1 << 8) }.describe(), "exit code 1");
    }
}
