//! The checks of `quorate doctor` that compare the configurations of the nodes.
//!
//! `docs/design/membership.md` explains for each setting what a difference between nodes does.

use quorate_api::health::named;
use quorate_api::types::{ForeignSeed, SettingView, SettingsView};
use quorate_config::Config;
use quorate_config::settings::{SETTINGS, Settings};
use quorate_primitives::NodeId;

use super::Finding;

const FAILOVER: &str = "a failover can take longer, or happen without a failure";
const UNPROTECTED: &str = "a client can avoid the restriction by choosing another node";

/// The settings that should be equal on all nodes, each with the consequence of a difference.
const SHARED_SETTINGS: &[(&str, &str)] = &[
    ("cluster-name", "whether a new node is admitted depends on the seed that it reaches"),
    ("heartbeat", FAILOVER),
    ("election-min", FAILOVER),
    ("election-max", FAILOVER),
    ("request-timeout", "a failover that one node hides can cause errors at another"),
    ("sync-within", "a power failure can lose as many deferred syncs as the longest value allows"),
    ("resp-consistency", "whether a Redis read can be stale depends on the client's node"),
    ("ordered-pipelines", "whether a pipeline takes effect in order depends on the client's node"),
    ("value-max", "a node can be sent larger values than it has planned its memory for"),
    ("sentinel-master-name", "Sentinel clients find no master at some nodes"),
    ("auth", UNPROTECTED),
    ("tls-client-auth", UNPROTECTED),
    ("protected-mode", UNPROTECTED),
    ("disabled-commands", UNPROTECTED),
];

/// One value of a setting, and the nodes that have it.
struct Variant<'a> {
    text: &'a str,
    /// A configuration that differs from the default in only this value, so that `1s` equals `1000ms`.
    parsed: Option<Config>,
    nodes: Vec<NodeId>,
}

pub(super) fn examine(view: &SettingsView) -> Vec<Finding> {
    let mut findings = differences(&view.settings);
    findings.extend(foreign_seeds(&view.foreign_seeds));

    if findings.is_empty() {
        let detail = "the nodes agree on their shared settings, and no seed belongs to another cluster";
        findings.push(Finding::passed("settings", detail));
    }
    findings
}

fn differences(settings: &[SettingView]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for &(name, consequence) in SHARED_SETTINGS {
        let variants = variants(name, settings);
        if variants.len() < 2 {
            continue;
        }

        let describe = |variant: &Variant| format!("{} on {}", variant.text, named("node", &variant.nodes));
        let values: Vec<String> = variants.iter().map(describe).collect();
        findings.push(Finding::problem(
            "settings",
            format!("--{name} is {}, so {consequence}", values.join(", and ")),
            "give all nodes the same value; restart one at a time, once `quorate node ok-to-stop ID` succeeds",
        ));
    }
    findings
}

fn variants<'a>(name: &str, settings: &'a [SettingView]) -> Vec<Variant<'a>> {
    let mut variants: Vec<Variant> = Vec::new();
    for view in settings.iter().filter(|view| view.name == name) {
        let text = view.value.as_deref().filter(|text| !text.is_empty());
        let parsed = parse(name, text);
        let text = text.unwrap_or("not set");

        let is_same = |known: &&mut Variant| known.text == text || parsed.is_some() && known.parsed == parsed;
        match variants.iter_mut().find(is_same) {
            Some(known) => known.nodes.extend(&view.nodes),
            None => variants.push(Variant { text, parsed, nodes: view.nodes.clone() }),
        }
    }
    variants
}

/// Returns the default configuration with this one setting applied. Returns `None` for a setting or value
/// that this version does not know, which is then compared as text.
fn parse(name: &str, text: Option<&str>) -> Option<Config> {
    let mut settings = Settings::default();
    if let Some(text) = text {
        SETTINGS.iter().find(|setting| setting.name == name)?.apply(&mut settings, text).ok()?;
    }

    // The order in which the commands are listed is not a difference.
    settings.node.disabled_commands.sort();
    Some(settings.node)
}

/// Reports the seeds (the addresses through which a node finds its cluster) that belong to another cluster.
/// Each address is reported once, although most nodes have the same seeds.
fn foreign_seeds(seeds: &[ForeignSeed]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, ForeignSeed { seed, cluster_id, .. }) in seeds.iter().enumerate() {
        if seeds[..index].iter().any(|earlier| earlier.seed == *seed) {
            continue;
        }

        let nodes: Vec<NodeId> =
            seeds.iter().filter(|other| other.seed == *seed).map(|other| other.node).collect();
        findings.push(Finding::problem(
            "seeds",
            format!("the seed {seed} of {} belongs to another cluster, {cluster_id}", named("node", &nodes)),
            "remove it from --seeds, and give each cluster its own --cluster-name; if both were meant to be one \
             cluster, see \"Two clusters instead of one\" in docs/operations/runbook.md",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the problems if node 1 has the first value of a setting, node 2 the second, and so on.
    fn problems(name: &str, values: &[Option<&str>]) -> Vec<String> {
        let view = |(node, value): (NodeId, &Option<&str>)| SettingView {
            name: name.to_owned(),
            value: value.map(str::to_owned),
            source: "flag".to_owned(),
            online: false,
            nodes: vec![node],
        };
        let settings: Vec<SettingView> = (1..).zip(values).map(view).collect();
        differences(&settings).into_iter().map(|finding| finding.detail).collect()
    }

    #[test]
    fn every_shared_setting_exists() {
        for (name, _) in SHARED_SETTINGS {
            assert!(SETTINGS.iter().any(|setting| setting.name == *name), "{name}");
        }
    }

    #[test]
    fn different_values_are_reported_with_their_nodes() {
        let found = problems("election-max", &[Some("1s"), Some("500ms"), Some("1000ms")]);
        assert_eq!(found, [format!("--election-max is 1s on nodes 1,3, and 500ms on node 2, so {FAILOVER}")]);
        assert_eq!(problems("cluster-name", &[Some("a"), None]).len(), 1);
    }

    #[test]
    fn other_spellings_and_settings_of_one_node_are_no_problem() {
        assert_eq!(problems("disabled-commands", &[Some("keys,flushall"), Some("FLUSHALL, KEYS")]), [""; 0]);
        assert_eq!(problems("cluster-name", &[Some(""), None]), [""; 0]);
        assert_eq!(problems("zone", &[Some("a"), Some("b")]), [""; 0]);
    }
}
