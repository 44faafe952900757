//! The settings that can change while the cluster runs, which are called *online* settings
//! (`docs/design/membership.md`). This module parses and checks their values, and computes a node's
//! effective configuration. It does no I/O.
//!
//! A value that is set for the cluster overrides the flag, variable or file of every node. Nodes store it
//! as text, and parse it like a flag.

use std::collections::BTreeMap;

use quorate_primitives::NodeId;
use quorate_primitives::redact::redact_url;
use serde::{Deserialize, Serialize};

use super::Config;
use super::load::similar_setting;
use super::settings::{SETTINGS, Setting, Settings};
use super::units::{format_bytes, format_duration, format_size, size};
use super::validation::problems_at_any_memory_limit;
use crate::ConfigError;
use crate::resource_plan::MemoryPlan;

/// The value of a setting on some nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingView {
    /// The name of the setting.
    pub name: String,
    /// The value; `null` if the setting has none.
    pub value: Option<String>,
    /// `cluster`, `default`, or the flag, environment variable or file that gave the value.
    pub source: String,
    /// Whether the setting can be changed without a restart.
    pub online: bool,
    /// The nodes that have this value from this source.
    pub nodes: Vec<NodeId>,
}

/// The values that are set for the cluster, by the names of their settings.
pub type Overrides = BTreeMap<String, String>;

/// The name of the memory limit.
pub const MEMORY_MAX: &str = "memory-max";
/// The name of the memory limit for idempotency records, which let a retried request get its first result.
pub const IDEMPOTENCY_MEMORY: &str = "idempotency-memory";
/// The name of the eviction policy of all namespaces that have none of their own.
pub const EVICTION_POLICY: &str = "maxmemory-policy";
/// The name of the keyspace events of all namespaces that have none of their own.
pub const KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// Formats the value that one setting has in a configuration.
type Render = fn(&Config) -> String;

/// The settings that need no restart, each with the text of its value.
const ONLINE: &[(&str, Render)] = &[
    ("ordered-pipelines", |config| if config.ordered_pipelines { "yes" } else { "no" }.to_owned()),
    ("resp-connections", |config| config.resp_connections.to_string()),
    ("replace-after", |config| duration(config.replace_after)),
    (MEMORY_MAX, |config| format_size(config.memory_max)),
    ("client-memory-max", |config| format_size(config.client_memory_max)),
    (IDEMPOTENCY_MEMORY, |config| config.idempotency_memory.map_or_else(|| "auto".to_owned(), format_size)),
    ("snapshot-log", |config| format_size(config.snapshot_log)),
    ("snapshot-interval", |config| duration(config.snapshot_interval.saturating_mul(1000))),
    ("snapshot-rate", |config| format_size(config.snapshot_rate)),
    ("verify-interval", |config| duration(config.verify_interval)),
    ("slow-log", |config| duration(config.slow_log)),
];

fn duration(ms: u64) -> String {
    if ms == 0 { "0".to_owned() } else { format_duration(ms) }
}

fn render_of(name: &str) -> Option<Render> {
    ONLINE.iter().find(|(online, _)| *online == name).map(|(_, render)| *render)
}

impl Setting {
    /// Returns whether the setting can change without a restart.
    pub fn is_online(&self) -> bool {
        render_of(self.name).is_some()
    }

    /// Returns the online setting with this name.
    ///
    /// # Errors
    /// No setting has this name, or the setting needs a restart.
    pub fn online(name: &str) -> Result<&'static Self, ConfigError> {
        match SETTINGS.iter().find(|setting| setting.name == name || setting.redis_name() == Some(name)) {
            Some(setting) if setting.is_online() => Ok(setting),
            Some(_) => Err(ConfigError::new(format!(
                "{name} needs a restart: change it in the configuration of each node"
            ))),
            None => Err(ConfigError::new(match similar_setting(name) {
                Some(similar) => format!("there is no setting `{name}`; did you mean `{}`?", similar.name),
                None => format!("there is no setting `{name}`; `quorate config show` lists all"),
            })),
        }
    }

    /// Parses a value that is to be set for the cluster. Returns a default configuration with that value,
    /// and the value's text in its normal form.
    ///
    /// # Errors
    /// The text is not a valid value of this setting.
    pub fn parse_online(&self, text: &str) -> Result<(Config, String), ConfigError> {
        let mut settings = Settings::default();

        // Any valid id will do. Without one, `check_ranges` would reject the configuration.
        settings.node.id = 1;
        self.apply(&mut settings, text)
            .map_err(|reason| ConfigError::new(format!("{}: {reason}", self.name)))?;
        let text = render_of(self.name).map_or_else(|| text.to_owned(), |render| render(&settings.node));
        Ok((settings.node, text))
    }
}

/// Checks that a configuration from [`Setting::parse_online`] is within the valid ranges.
///
/// # Errors
/// A value is out of range. Only the first problem is reported.
pub fn check_ranges(config: &Config) -> Result<(), ConfigError> {
    let problems = problems_at_any_memory_limit(config);
    problems.first().map_or(Ok(()), |problem| Err(ConfigError::new(problem.trim_start_matches('-'))))
}

/// The memory and the connections that a node can provide, against which values for the cluster are
/// checked. The settings with which the node was started are always within its capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The memory limit with which the node was started, in bytes.
    own_memory_max: u64,
    /// The memory of its machine or container, in bytes.
    memory_bytes: Option<u64>,
    /// The most connections on a Redis port that the node's limit of open files allows.
    resp_connections: usize,
    /// The bytes lost to fragmentation of the node's heap, if they lower its memory limit. Otherwise 0.
    pub gap_bytes: u64,
}

impl Capacity {
    /// Returns the capacity of a node that was started with `config`.
    pub fn of(config: &Config) -> Self {
        Self {
            own_memory_max: config.memory_max,
            memory_bytes: config.host.memory_bytes,
            resp_connections: config.resp_connections_ceiling.max(config.resp_connections),
            gap_bytes: 0,
        }
    }

    /// Returns the node's memory limit, given that of the cluster if one is set.
    pub fn memory_max(&self, of_cluster: Option<u64>) -> u64 {
        let plan = self.plan(of_cluster);
        let configured = of_cluster.map_or(self.own_memory_max, |bytes| bytes.min(plan.data_bytes_max));
        plan.limit_beside_gaps(configured, self.gap_bytes)
    }

    /// Returns the sizes of the node's buffers, given the memory limit of the cluster if one is set.
    pub fn plan(&self, of_cluster: Option<u64>) -> MemoryPlan {
        MemoryPlan::new(self.memory_bytes, of_cluster.unwrap_or(self.own_memory_max))
    }

    /// Checks that a node can honour the value that `config` has for the setting `name`.
    ///
    /// # Errors
    /// The value exceeds the node's memory or its limit of open files.
    pub fn check(&self, node: NodeId, name: &str, config: &Config) -> Result<(), ConfigError> {
        let plan = self.plan(None);
        let too_large = |bytes: u64, most: u64| {
            let bytes = format_size(bytes);
            let most = format_bytes(most);
            Err(ConfigError::new(format!(
                "{name} {bytes} does not fit into the memory of node {node}, which allows at most {most}; choose a \
                 lower value, or give the node more memory"
            )))
        };

        match name {
            MEMORY_MAX if config.memory_max > plan.data_bytes_max => {
                too_large(config.memory_max, plan.data_bytes_max)
            }
            "client-memory-max" if config.client_memory_max > plan.client_bytes_max => {
                too_large(config.client_memory_max, plan.client_bytes_max)
            }
            "resp-connections" if config.resp_connections > self.resp_connections => {
                Err(ConfigError::new(format!(
                    "{name} {} exceeds the limit of open files of node {node}, which allows at most {}; choose a lower \
                 value, or raise that limit with `ulimit -n` or LimitNOFILE",
                    config.resp_connections, self.resp_connections
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the cluster's limit for idempotency records is within the memory limit that the node has
    /// with these `overrides`.
    ///
    /// # Errors
    /// The limit for the records is the higher one.
    pub fn check_idempotency_memory(&self, node: NodeId, overrides: &Overrides) -> Result<(), ConfigError> {
        let bytes_of = |name: &str| size(overrides.get(name)?).ok();
        let limit = self.memory_max(bytes_of(MEMORY_MAX));
        let Some(bytes) = bytes_of(IDEMPOTENCY_MEMORY).filter(|&bytes| bytes > limit) else { return Ok(()) };

        Err(ConfigError::new(format!(
            "{IDEMPOTENCY_MEMORY} {} exceeds the memory limit of node {node}, which is {}; choose a lower \
             value, or raise {MEMORY_MAX}",
            format_size(bytes),
            format_bytes(limit)
        )))
    }
}

/// Returns the configuration in effect on a node that was started with `own`.
///
/// A node that was down during a change, or joined later, may be too small for a value. It then uses as much
/// as it can. It ignores a setting that only a newer version has.
pub fn effective(own: &Config, overrides: &Overrides) -> Config {
    let mut settings = Settings { node: own.clone(), ..Settings::default() };
    for (name, text) in overrides {
        if let Err(error) = Setting::online(name).and_then(|setting| setting.apply(&mut settings, text)) {
            tracing::warn!(error = error.to_string(), "ignoring a setting of the cluster");
        }
    }
    let mut config = settings.node;
    let capacity = Capacity::of(own);
    config.fit_to_host();
    config.resp_connections = config.resp_connections.min(capacity.resp_connections);
    config
}

/// Returns every setting of a node's effective configuration, with its source.
pub fn describe(config: &Config, overrides: &Overrides) -> Vec<SettingView> {
    let mut views = Vec::new();
    // Omit the eviction policy and the keyspace events. Their effective values are in the cluster metadata,
    // and not in the node's configuration.
    for setting in
        SETTINGS.iter().filter(|setting| ![EVICTION_POLICY, KEYSPACE_EVENTS].contains(&setting.name))
    {
        let given = config.sources.iter().find(|raw| raw.name == setting.name);
        let value = match (render_of(setting.name), given) {
            (Some(render), _) => Some(render(config)),
            (None, Some(given)) => given.text.as_deref().map(|text| redact_url(text).to_string()),
            (None, None) => setting.default.map(str::to_owned),
        };
        let source = match overrides.get(setting.name) {
            // The values differ only if `effective` could not apply the cluster's value in full.
            Some(text) if Some(text) == value.as_ref() => "cluster".to_owned(),
            Some(text) => format!("cluster ({text} is more than the node can provide)"),
            None => given.map_or("default".to_owned(), |given| given.origin.to_string()),
        };
        let name = setting.name.to_owned();
        let online = setting.is_online();
        views.push(SettingView { name, value, source, online, nodes: vec![config.id] });
    }
    views
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_online_value_parses_back_from_its_normal_form() {
        for (name, render) in ONLINE {
            let text = render(&Config::default());
            let (config, normal) = Setting::online(name).unwrap().parse_online(&text).unwrap();
            assert_eq!((check_ranges(&config), normal), (Ok(()), text), "{name}");
        }
    }

    #[test]
    fn errors_name_the_remedy() {
        assert!(Setting::online("value-max").unwrap_err().to_string().contains("needs a restart"));
        assert!(Setting::online("memory-mx").unwrap_err().to_string().contains("did you mean `memory-max`"));
        let (config, _) = Setting::online("maxmemory").unwrap().parse_online("8").unwrap();
        assert!(check_ranges(&config).unwrap_err().to_string().ends_with("did you mean 8GiB?"));
    }

    #[test]
    fn small_node_uses_what_it_can_provide_and_says_so() {
        let mut own = Config { id: 2, ..Config::default() };
        own.host.memory_bytes = Some(8 << 30);
        let most = own.memory_plan().data_bytes_max;
        let overrides = Overrides::from([(MEMORY_MAX.to_owned(), "8GiB".to_owned())]);
        let config = effective(&own, &overrides);
        assert_eq!((config.memory_max, Capacity::of(&own).memory_max(Some(8 << 30))), (most, most));
        let shown = describe(&config, &overrides).into_iter().find(|view| view.name == MEMORY_MAX).unwrap();
        assert_eq!(shown.source, "cluster (8GiB is more than the node can provide)");
    }
}
