//! Namespace settings: quotas, eviction policy, TTL policy, replication mode and read-through loader. They
//! are stored in the cluster metadata and can change at any time.
//! A namespace is a separate set of keys, like a Redis database. The *origin* is the HTTP service from
//! which a loader fetches the keys that the cache lacks.

mod catalog;
mod key_events;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use catalog::{MIRROR_STAMPS, NamespaceCatalog};
pub use key_events::KeyspaceEventFlags;
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_primitives::redact::has_credentials;
use quorate_state::map::{JITTER_PERCENT_MAX, TtlPolicy};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::limits::{ABSENT_MS_DEFAULT, LOAD_TIMEOUT_DEFAULT, LOAD_TIMEOUT_MAX, LOADER_URL_BYTES_MAX};

/// The eviction policy: which keys are evicted when memory or a quota is exhausted. Redis's names, such as
/// `allkeys-lru`, are accepted too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// No eviction. Writes that need more memory are rejected.
    #[default]
    None,
    /// Evict the least recently used key.
    Lru,
    /// Evict the least frequently used key.
    Lfu,
    /// Evict new keys that were never read first, then keys that were not read since the last eviction pass
    /// (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023).
    S3Fifo,
    /// Evict the key that expires first. Keys without a TTL are never evicted.
    VolatileTtl,
    /// Like `lru`, but only evicts keys with a TTL.
    VolatileLru,
    /// Like `lfu`, but only evicts keys with a TTL.
    VolatileLfu,
    /// Like `s3-fifo`, but only evicts keys with a TTL.
    VolatileS3Fifo,
}

/// Returns the last remedy in a message about full memory: how to turn eviction on, and what that removes.
/// `namespace` is a name, or a placeholder for one.
pub fn eviction_advice(namespace: &str) -> String {
    format!(
        "if a namespace is only a cache, `quorate namespace set {namespace} --eviction allkeys-s3-fifo` lets any \
         of its keys be removed without an error, including sessions, counters and SET NX locks"
    )
}

/// The error returned when a string is not the name of an [`EvictionPolicy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected none, lru, lfu, s3-fifo, volatile-ttl, volatile-lru, volatile-lfu, volatile-s3-fifo, or a Redis \
     name such as noeviction or allkeys-lru"
)]
pub struct ParseEvictionPolicyError;

/// Names for `maxmemory-policy`, accepted besides the policies' own. If a policy has several, Redis clients
/// see the first. Random eviction promises no order, so LRU over the same keys satisfies it.
const REDIS_POLICY_NAMES: [(&str, EvictionPolicy); 7] = [
    ("noeviction", EvictionPolicy::None),
    ("allkeys-lru", EvictionPolicy::Lru),
    ("allkeys-lfu", EvictionPolicy::Lfu),
    ("allkeys-s3-fifo", EvictionPolicy::S3Fifo),
    ("allkeys-random", EvictionPolicy::Lru),
    ("volatile-lru", EvictionPolicy::VolatileLru),
    ("volatile-random", EvictionPolicy::VolatileLru),
];

impl EvictionPolicy {
    /// The policy of the `default` namespace in a new cluster. Sessions, counters and locks have TTLs too, so
    /// only the user can tell which keys may be evicted. A cluster stores its policy when it is created.
    pub const INITIAL: Self = Self::None;

    /// All policies, in documentation order.
    pub const ALL: [Self; 8] = [
        Self::None,
        Self::Lru,
        Self::Lfu,
        Self::S3Fifo,
        Self::VolatileTtl,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileS3Fifo,
    ];

    /// Returns the name that settings and clients use.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lru => "lru",
            Self::Lfu => "lfu",
            Self::S3Fifo => "s3-fifo",
            Self::VolatileTtl => "volatile-ttl",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileS3Fifo => "volatile-s3-fifo",
        }
    }

    /// Returns Redis's name for this policy, or a name in the same style if Redis lacks the policy.
    pub fn redis_name(self) -> &'static str {
        REDIS_POLICY_NAMES
            .into_iter()
            .find(|(_, policy)| *policy == self)
            .map_or(self.name(), |(name, _)| name)
    }

    /// Returns whether this policy may evict a key that has a TTL, or one that has none.
    pub fn can_evict(self, has_ttl: bool) -> bool {
        match self {
            Self::None => false,
            Self::Lru | Self::Lfu | Self::S3Fifo => true,
            Self::VolatileTtl | Self::VolatileLru | Self::VolatileLfu | Self::VolatileS3Fifo => has_ttl,
        }
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for EvictionPolicy {
    type Err = ParseEvictionPolicyError;

    fn from_str(text: &str) -> Result<Self, ParseEvictionPolicyError> {
        let mut names = Self::ALL.into_iter().map(|policy| (policy.name(), policy)).chain(REDIS_POLICY_NAMES);
        let found = names.find(|(name, _)| name.eq_ignore_ascii_case(text));
        found.map(|(_, policy)| policy).ok_or(ParseEvictionPolicyError)
    }
}

impl<'de> Deserialize<'de> for EvictionPolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let unknown = |error| serde::de::Error::custom(format!("unknown eviction policy {name:?}: {error}"));
        name.parse::<Self>().map_err(unknown)
    }
}

/// The replication mode: when a write is acknowledged. Ordered from safest to fastest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, clap::ValueEnum,
)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ReplicationMode {
    /// Acknowledge once a majority has the write on disk. Acknowledged writes are never lost.
    #[default]
    Sync,
    /// Acknowledge once a majority has the write in memory. The last 100 ms are lost if a majority loses
    /// power.
    SemiSync,
    /// Acknowledge simple Redis SETs once the leader has them. The last 100 ms may be lost if the leader
    /// fails.
    Async,
}

impl ReplicationMode {
    /// Returns the name that settings use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::SemiSync => "semi-sync",
            Self::Async => "async",
        }
    }
}

/// The settings of one namespace. If unset, `eviction` and `key_events` are inherited from the `default`
/// namespace, and limits do not apply.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NamespaceSettings {
    /// The eviction policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<EvictionPolicy>,
    /// The replication mode, which decides when writes are acknowledged. Default: `sync`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_mode: Option<ReplicationMode>,
    /// Cluster-wide quota for the bytes of keys and values, not counting replicas. At least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub memory_max_bytes: Option<u64>,
    /// Cluster-wide quota for the number of keys. At least 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub keys_max: Option<u64>,
    /// The TTL of keys that are written without one, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub default_ttl_ms: Option<u64>,
    /// The maximum TTL, in ms. Keys with a longer TTL, or none, get this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub ttl_max_ms: Option<u64>,
    /// The maximum percentage by which a TTL is randomly shortened, so that keys written at the same time do
    /// not all expire at once. Conditional writes and writes in scripts get exactly the requested TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 50))]
    pub ttl_jitter_percent: Option<u64>,
    /// A key that is neither read nor written for this long is removed, in ms. Removal may take up to 50 %
    /// longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub idle_ttl_ms: Option<u64>,
    /// Rate limit in operations per second, per node. Excess operations are rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub operations_per_second: Option<u64>,
    /// Values of at least this many bytes are compressed, if that saves at least an eighth.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub compress_min_bytes: Option<u64>,
    /// The read-through loader, which fetches a missing key from the origin when it is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loader: Option<LoaderSettings>,
    /// The keyspace events that are published to Redis subscribers, as the flags of `notify-keyspace-events`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, pattern = "^[Ag$lshzxetdKEn]*$"))]
    pub key_events: Option<KeyspaceEventFlags>,
}

/// Read-through settings: how missing keys are fetched from the origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LoaderSettings {
    /// The origin's HTTP URL. `{key}` is replaced by the percent-encoded key.
    #[cfg_attr(
        feature = "openapi",
        schema(pattern = r"^https?://[a-z0-9.:-]{1,60}/[a-z0-9/_-]{0,60}\{key\}$")
    )]
    pub url: String,
    /// The timeout for fetching a key, in ms. Default: 5 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 30_000))]
    pub timeout_ms: Option<u64>,
    /// How long a key that is missing at the origin is negatively cached, in ms. Default: 1 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub absent_ttl_ms: Option<u64>,
    /// Refresh-ahead window: a value is fetched again when its remaining TTL is below this, in ms, but not
    /// in the first half of its life. Readers get the old value meanwhile, even if the refresh fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub refresh_ms: Option<u64>,
    /// If the cache is unavailable, reads are served by the origin and nothing is stored. By default they
    /// fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fail_open: bool,
}

impl LoaderSettings {
    /// The placeholder for the key in `url`.
    const KEY: &str = "{key}";

    /// Returns default settings for the given URL.
    pub fn with_url(url: impl Into<String>) -> Self {
        Self { url: url.into(), timeout_ms: None, absent_ttl_ms: None, refresh_ms: None, fail_open: false }
    }

    /// Returns the origin URL of `key`, which must already be percent-encoded.
    pub fn url_of(&self, key: &str) -> String {
        self.url.replace(Self::KEY, key)
    }

    /// Returns the timeout for fetching a key.
    pub fn timeout(&self) -> Duration {
        self.timeout_ms.map_or(LOAD_TIMEOUT_DEFAULT, Duration::from_millis)
    }

    /// Returns the refresh-ahead window at the end of a value's TTL.
    pub fn refresh(&self) -> Duration {
        Duration::from_millis(self.refresh_ms.unwrap_or(0))
    }

    /// Returns how long a missing key is negatively cached, in ms.
    pub fn absent_ms(&self) -> u64 {
        self.absent_ttl_ms.unwrap_or(ABSENT_MS_DEFAULT)
    }

    fn check(&self) -> Result<(), InvalidSettings> {
        if has_credentials(&self.url) {
            return Err(InvalidSettings(
                "the url of a loader must not contain a user or password: they are not sent to the origin"
                    .into(),
            ));
        }

        let uri: Option<hyper::Uri> = self.url_of("key").parse().ok();
        let is_address =
            uri.is_some_and(|uri| uri.host().is_some() && matches!(uri.scheme_str(), Some("http" | "https")));
        if !is_address || !self.url.contains(Self::KEY) || self.url.len() > LOADER_URL_BYTES_MAX {
            return Err(InvalidSettings(format!(
                "invalid loader url: expected an HTTP or HTTPS URL such as http://origin/{}",
                Self::KEY
            )));
        }

        let longest_ms = LOAD_TIMEOUT_MAX.as_millis() as u64;
        let limits =
            [(self.timeout_ms, longest_ms), (self.absent_ttl_ms, TTL_MS_MAX), (self.refresh_ms, TTL_MS_MAX)];
        match limits.iter().find(|(ms, max)| ms.is_some_and(|ms| !(1..=*max).contains(&ms))) {
            Some((_, max)) => Err(InvalidSettings(format!(
                "loader duration out of range (timeout, absent TTL or refresh): expected a value \
                    from 1 to {max} ms"
            ))),
            None => Ok(()),
        }
    }
}

/// Settings of a namespace that cannot be used. The message is written for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSettings(String);

/// The smallest memory quota that the CLI and the HTTP API accept. A smaller one is almost certainly a
/// missing unit, and would evict every key.
pub const MEMORY_QUOTA_MIN: u64 = 1 << 20;

/// The name and the highest value of each numeric setting. The lowest value is always 1.
const NUMERIC_LIMITS: [(&str, u64); 8] = [
    ("memory_max_bytes", i64::MAX as u64),
    ("keys_max", i64::MAX as u64),
    ("default_ttl_ms", TTL_MS_MAX),
    ("ttl_max_ms", TTL_MS_MAX),
    ("ttl_jitter_percent", JITTER_PERCENT_MAX as u64),
    ("idle_ttl_ms", TTL_MS_MAX),
    ("operations_per_second", i64::MAX as u64),
    ("compress_min_bytes", i64::MAX as u64),
];

impl NamespaceSettings {
    /// Validates the ranges of the numeric settings, and the loader.
    ///
    /// # Errors
    /// A number is out of range, the default TTL exceeds the maximum TTL, or the loader is invalid.
    pub fn check(&self) -> Result<(), InvalidSettings> {
        for ((name, max), number) in NUMERIC_LIMITS.into_iter().zip(self.numbers()) {
            if number.is_some_and(|number| !(1..=max).contains(&number)) {
                return Err(InvalidSettings(format!("{name} must be an integer from 1 to {max}")));
            }
        }
        if let Some((default, max)) = self.default_ttl_ms.zip(self.ttl_max_ms)
            && default > max
        {
            return Err(InvalidSettings(format!(
                "the default TTL of {default} ms exceeds the maximum TTL of {max} ms; lower the default or \
                 raise the maximum"
            )));
        }
        self.loader.as_ref().map_or(Ok(()), LoaderSettings::check)
    }

    /// Returns these settings with a JSON Merge Patch (RFC 7396) applied, as JSON. A cleared setting stays in
    /// the result as `null`, so that deserialization rejects a misspelt name.
    pub fn patched(&self, patch: &Map<String, Value>) -> Value {
        let mut settings = serde_json::json!(self);
        merge(&mut settings, patch);
        settings
    }

    /// Returns the TTL policy, or `None` if no TTL setting is set.
    pub fn ttl_policy(&self) -> Option<TtlPolicy> {
        let Self { default_ttl_ms: default_ms, ttl_max_ms: max_ms, ttl_jitter_percent, .. } = *self;
        let jitter_percent = ttl_jitter_percent.unwrap_or(0) as u8;
        let policy = TtlPolicy { default_ms, max_ms, jitter_percent };
        (policy != TtlPolicy::default()).then_some(policy)
    }

    /// Returns whether a key that is written without a TTL gets one.
    pub fn expires_by_default(&self) -> bool {
        self.default_ttl_ms.or(self.ttl_max_ms).is_some()
    }

    /// Returns the numeric settings, in the order of [`NUMERIC_LIMITS`].
    fn numbers(&self) -> [Option<u64>; NUMERIC_LIMITS.len()] {
        [
            self.memory_max_bytes,
            self.keys_max,
            self.default_ttl_ms,
            self.ttl_max_ms,
            self.ttl_jitter_percent,
            self.idle_ttl_ms,
            self.operations_per_second,
            self.compress_min_bytes,
        ]
    }
}

/// Applies `patch` to `target` recursively. Unlike in RFC 7396, a `null` is stored instead of removing its
/// field.
fn merge(target: &mut Value, patch: &Map<String, Value>) {
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    for (name, value) in patch {
        match value {
            Value::Object(fields) => merge(&mut target[name], fields),
            other => target[name] = other.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_policy_names_round_trip_and_match_json() {
        for known in EvictionPolicy::ALL {
            assert_eq!(known.name().to_ascii_uppercase().parse(), Ok(known));
            assert_eq!(serde_json::to_value(known).unwrap(), known.name());
        }
        assert_eq!("random".parse::<EvictionPolicy>(), Err(ParseEvictionPolicyError));
    }

    #[test]
    fn redis_policy_names_are_accepted() {
        for known in EvictionPolicy::ALL {
            assert_eq!(known.redis_name().parse(), Ok(known));
        }
        for (name, policy) in REDIS_POLICY_NAMES {
            assert_eq!(serde_json::from_value::<EvictionPolicy>(name.into()).unwrap(), policy);
        }
        assert_eq!(EvictionPolicy::Lru.redis_name(), "allkeys-lru");
        assert_eq!(EvictionPolicy::VolatileLru.redis_name(), "volatile-lru");
    }

    #[test]
    fn settings_are_validated() {
        let of = |json: &str| serde_json::from_str::<NamespaceSettings>(json).unwrap();
        assert_eq!(of(r#"{"keys_max":1,"ttl_jitter_percent":50}"#).check(), Ok(()));
        for bad in [r#"{"keys_max":0}"#, r#"{"ttl_jitter_percent":51}"#, r#"{"ttl_max_ms":99999999999999}"#] {
            assert!(of(bad).check().is_err(), "{bad}");
        }
        assert_eq!(of(r#"{"default_ttl_ms":5,"ttl_max_ms":5}"#).check(), Ok(()));
        assert!(
            of(r#"{"default_ttl_ms":6,"ttl_max_ms":5}"#).check().unwrap_err().to_string().contains("exceeds")
        );
        let loader = |url: &str| NamespaceSettings {
            loader: Some(LoaderSettings::with_url(url)),
            ..Default::default()
        };
        assert_eq!(loader("https://origin:1/a/{key}?b=c").check(), Ok(()));
        for bad in ["http://origin/", "ftp://origin/{key}", "/{key}", "http://o/ {key}"] {
            assert!(loader(bad).check().is_err(), "{bad}");
        }
    }
}
