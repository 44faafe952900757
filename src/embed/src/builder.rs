//! The settings of an embedded node. They have the names and the parsers of the binary's settings, but other
//! defaults where those of the binary would assume that the node owns the process or the machine.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_config::load::{Origin, RawSetting, load_with_origins};
use quorate_config::resource_plan::{HostLimits, MEMORY_BYTES_MIN, MemoryPlan};
use quorate_config::settings::{SETTINGS, Settings};
use quorate_config::spelling::closest;
use quorate_config::units::{format_bytes, format_size};
use quorate_config::{Config, ConfigError};
use quorate_transport::tls::Security;
use tracing::warn;

use crate::error::NodeError;
use crate::lifecycle;
use crate::limits::DEFAULT_MEMORY_DIVISOR;
use crate::node::Node;
use crate::server::{self, is_given};

/// The settings that default to `none`, so that a node opens only the ports that its application chooses.
const OFF_BY_DEFAULT: [&str; 5] = ["http", "peer", "resp", "resp-cluster", "import-files"];
/// The settings that only `quorate serve` implements, each with what an application does instead.
const OF_THE_BINARY: [(&str, &str); 9] = [
    ("log", "filter the events in the application's tracing subscriber"),
    ("log-format", "format the events in the application's tracing subscriber"),
    ("threads", "configure the application's tokio runtime"),
    ("otlp-endpoint", "export the spans from the application's tracing subscriber"),
    ("import-files", "run `quorate import` against the HTTP API"),
    ("dbfilename", "run `quorate export` against the HTTP API"),
    ("save", "run `quorate export` against the HTTP API"),
    ("shutdown-on-sigint", "handle the signal in the application"),
    ("shutdown-on-sigterm", "handle the signal in the application"),
];

/// The settings of a node that has not started yet.
#[derive(Clone)]
#[must_use = "the node does not run until `start` is awaited"]
pub struct Builder {
    data_dir: PathBuf,
    memory_bytes: u64,
    file: Option<PathBuf>,
    /// The names and values of the settings, in the order in which they were set.
    values: Vec<(String, String)>,
}

/// The values are omitted, because they may be passwords.
impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

impl Builder {
    /// Returns the settings of a cluster of one node, which accepts neither clients nor peers.
    ///
    /// `data_dir` contains the log and the snapshots, and is created if necessary.
    ///
    /// `memory_bytes` is the budget for the node's data and buffers, like the memory limit of a container.
    /// With the system's allocator, it must be at least 57 MiB, and about a third of it stores data by
    /// default. The rest includes the space for a snapshot that doubles the data. With
    /// [`Allocator`](crate::Allocator), half of it stores data, but the node compares it with the heap of the
    /// whole process, so it must also cover the application.
    pub fn new(data_dir: impl AsRef<Path>, memory_bytes: u64) -> Self {
        Self { data_dir: data_dir.as_ref().to_owned(), memory_bytes, file: None, values: Vec::new() }
    }

    /// Sets the value that `quorate serve` takes as `--NAME VALUE`, such as `set("resp", "127.0.0.1:6379")`.
    /// It overrides the configuration file and earlier calls. [`Self::start`] reports an invalid name or
    /// value.
    ///
    /// The listeners `http`, `resp`, `resp-cluster` and `peer` default to `none`. The settings of a process,
    /// such as `log` and `threads`, are refused.
    pub fn set(mut self, name: &str, value: impl ToString) -> Self {
        self.values.push((name.to_owned(), value.to_string()));
        self
    }

    /// Reads settings from the TOML file that `quorate serve` takes as `--config`. The argument of
    /// [`Self::new`] overrides the file's `data-dir`.
    pub fn config_file(self, path: impl AsRef<Path>) -> Self {
        Self { file: Some(path.as_ref().to_owned()), ..self }
    }

    /// Starts the node on the current tokio runtime, and returns once it has loaded its data. It then forms
    /// or joins its cluster in the background, for which [`Node::ready`] waits.
    ///
    /// If an earlier node of this process is still stopping, and has the same directory or a port in common,
    /// the start waits for it. If this future is dropped, the node shuts down in the background.
    ///
    /// # Errors
    /// [`NodeError::InvalidSettings`], or [`NodeError::Start`] if a port or the data directory cannot be
    /// used. The ports and the directory are then released.
    ///
    /// # Panics
    /// Outside a tokio runtime, or if the runtime's I/O or time driver is disabled.
    pub async fn start(self) -> Result<Node, NodeError> {
        let (settings, sources) = self.load().map_err(NodeError::invalid_settings)?;

        // The remaining defaults depend on the data directory, which an earlier node may still be changing.
        lifecycle::await_predecessors(&settings.node).await;
        let settings = self.complete(settings, sources)?;
        let security = Security::load(&settings.node).map_err(NodeError::invalid_settings)?;

        Node::start(settings, security).await
    }

    /// Parses the file and the values. Returns the settings, and where each value came from.
    fn load(&self) -> Result<(Settings, Vec<RawSetting>), ConfigError> {
        let mut flags = vec![("data-dir", self.absolute_data_dir()?)];
        for (name, value) in &self.values {
            flags.push((setting_name(name)?, value.clone()));
        }

        let flag = |name: &str| flags.iter().rfind(|flag| flag.0 == name).map(|flag| flag.1.clone());
        let off = |name| RawSetting { name, text: Some("none".to_owned()), origin: Origin::Default };
        let (settings, sources) =
            load_with_origins(&OFF_BY_DEFAULT.map(off), self.file.as_deref(), |_| None, flag)
                .map_err(|error| ConfigError::new(error.to_string()))?;

        refuse_settings_of_the_binary(&sources)?;
        if !settings.node.accepts_peers && !settings.node.seeds.is_empty() {
            return Err(ConfigError::new("a node with --seeds needs a peer port; set --peer"));
        }
        Ok((settings, sources))
    }

    /// Returns the data directory as an absolute path, because the application may change its working
    /// directory while the node runs.
    fn absolute_data_dir(&self) -> Result<String, ConfigError> {
        let invalid = |reason: &dyn fmt::Display| {
            ConfigError::new(format!("the data directory {:?} cannot be used: {reason}", self.data_dir))
        };
        let path = std::path::absolute(&self.data_dir).map_err(|error| invalid(&error))?;
        path.into_os_string().into_string().map_err(|_| invalid(&"its path is not UTF-8"))
    }

    /// Applies the remaining defaults, validates the settings, and fits them to the budget and the disk.
    fn complete(&self, mut settings: Settings, mut sources: Vec<RawSetting>) -> Result<Settings, NodeError> {
        // The count is 0 unless the application has installed Quorate's allocator.
        let measures_heap = quorate_alloc::allocated_bytes() > 0;
        let planned_bytes =
            planned_memory(self.memory_bytes, measures_heap).map_err(NodeError::invalid_settings)?;
        apply_defaults(&mut settings, &mut sources, planned_bytes);

        // With `auto-id`, the files of a node that was removed from its cluster are moved aside. Validate
        // the settings first, so that a mistake moves no files. If files are moved, complete the settings
        // again, because the node then needs a new id.
        let complete = |mut config: Config| {
            server::complete_settings(&mut config, &sources, None).map_err(NodeError::invalid_settings)?;
            Ok(config)
        };
        let mut config = complete(settings.node.clone())?;
        if let Some(dir) = server::set_aside_removed_node(&config).map_err(NodeError::start)? {
            server::warn_set_aside(&dir);
            config = complete(settings.node.clone())?;
        }

        config.host = HostLimits {
            memory_bytes: Some(planned_bytes),
            volume_bytes: quorate_node::storage::volume_bytes(&config.data_dir),
            ..HostLimits::default()
        };
        let lowered = server::fit_settings(&mut config, &mut sources).map_err(NodeError::invalid_settings)?;
        for warning in server::settings_warnings(&config).iter().chain(&lowered) {
            warn!("{warning}");
        }
        server::log_plan(&config);

        Ok(Settings { node: Config { sources, ..config }, ..settings })
    }
}

/// Returns the name of the setting that has this name in Quorate or in Redis.
fn setting_name(name: &str) -> Result<&'static str, ConfigError> {
    if name == "data-dir" {
        return Err(ConfigError::new("`data-dir` cannot be set; pass the directory to Builder::new"));
    }
    if let Some(setting) =
        SETTINGS.iter().find(|known| known.name == name || known.redis_name() == Some(name))
    {
        return Ok(setting.name);
    }

    let names: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
    let remedy = match closest(name, &names) {
        Some(similar) => format!("did you mean `{similar}`?"),
        None => "`quorate serve --help` lists all".to_owned(),
    };
    Err(ConfigError::new(format!("there is no setting `{name}`; {remedy}")))
}

/// Refuses the settings that would have no effect, because ignoring them would hide a mistake.
fn refuse_settings_of_the_binary(sources: &[RawSetting]) -> Result<(), ConfigError> {
    for (name, remedy) in OF_THE_BINARY {
        let is_off = |raw: &RawSetting| raw.name == name && raw.text.as_deref() == Some("none");
        if is_given(sources, name) && !sources.iter().any(is_off) {
            return Err(ConfigError::new(format!(
                "--{name} is only for `quorate serve`, and not for an embedded node; remove it, and {remedy}"
            )));
        }
    }
    Ok(())
}

fn apply_defaults(settings: &mut Settings, sources: &mut [RawSetting], planned_bytes: u64) {
    let config = &mut settings.node;
    let has_clients = config.serves_http
        || config.resp.is_some()
        || config.resp_cluster.is_some()
        || config.unixsocket.is_some();

    for raw in sources.iter_mut().filter(|raw| raw.origin == Origin::Default) {
        match raw.name {
            "memory-max" => {
                config.memory_max = planned_bytes / DEFAULT_MEMORY_DIVISOR;
                raw.text = Some(format_size(config.memory_max));
            }
            // The delay gives clients time to move to another node, so a node without clients needs none.
            "shutdown-delay" if !has_clients => {
                settings.shutdown_delay = 0;
                raw.text = Some("0".to_owned());
            }
            _ => {}
        }
    }
}

/// Returns the part of the application's memory budget that the resource plan may divide, in bytes.
///
/// Writes during a snapshot copy the map's pages. A node normally delays such writes when its heap is
/// nearly full, but it can measure the heap only with Quorate's allocator. Without that, the budget must
/// also have space for a second copy of the data, so the plan gets less.
fn planned_memory(budget_bytes: u64, measures_heap: bool) -> Result<u64, ConfigError> {
    let needed = |planned: u64| {
        let copy_bytes = MemoryPlan::new(Some(planned), u64::MAX).data_bytes_max;
        if measures_heap { planned } else { planned.saturating_add(copy_bytes) }
    };
    if budget_bytes < needed(MEMORY_BYTES_MIN) {
        return Err(ConfigError::new(format!(
            "the memory budget is {}, but a node needs at least {}; pass more bytes to Builder::new",
            format_bytes(budget_bytes),
            format_size(needed(MEMORY_BYTES_MIN))
        )));
    }

    // The need grows with the planned memory, so a binary search finds the largest plan that fits.
    let (mut fitting, mut highest) = (MEMORY_BYTES_MIN, budget_bytes);
    while fitting < highest {
        let middle = fitting + (highest - fitting).div_ceil(2);
        if needed(middle) <= budget_bytes {
            fitting = middle;
        } else {
            highest = middle - 1;
        }
    }
    Ok(fitting)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn budget_has_space_for_a_second_copy_of_the_data_without_the_allocator() {
        for budget in [57 * MIB, 64 * MIB, 256 * MIB, 8 << 30] {
            // The second argument says whether Quorate's allocator measures the heap.
            let planned = planned_memory(budget, false).unwrap();
            let needed = planned + MemoryPlan::new(Some(planned), u64::MAX).data_bytes_max;

            assert!((budget - 2 * MIB..=budget).contains(&needed), "{needed} of {budget}");
            assert_eq!(planned_memory(budget, true), Ok(budget));
        }
    }

    #[test]
    fn budget_below_the_minimum_is_refused() {
        // The smallest plan is 48 MiB. Without the allocator, the second copy of its data raises that to 57
        // MiB.
        let error = planned_memory(56 * MIB, false).unwrap_err().to_string();

        assert!(error.contains("at least 57MiB"), "{error}");
        assert!(planned_memory(47 * MIB, true).is_err());
    }
}
