//! What a namespace may hold, and which keys go when it holds more. The cluster's document has these settings,
//! and they can change at any time.

mod key_events;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_base::limits::TTL_MS_MAX;
use quorate_state::map::{JITTER_PERCENT_MAX, Lifetimes};
use serde::{Deserialize, Serialize};

pub use key_events::KeyEventLetters;

use crate::limits::{ABSENT_MS_DEFAULT, LOAD_TIMEOUT_DEFAULT, LOAD_TIMEOUT_MAX, LOADER_URL_BYTES_MAX};
use quorate_util::redact::has_credentials;

/// How keys are chosen that have to make room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Eviction {
    /// No key goes. Writes that need more room are refused.
    #[default]
    None,
    /// The key that was not used for the longest time goes.
    Lru,
    /// The key that is used least often goes.
    Lfu,
    /// New keys that nobody reads again go first, then those that were not read since they were last looked at (Yang et
    /// al., "FIFO queues are all you need for cache eviction", SOSP 2023).
    S3Fifo,
    /// The key that expires first goes. Keys without a deadline stay.
    VolatileTtl,
    /// As `lru`, but keys without a deadline stay.
    VolatileLru,
    /// As `lfu`, but keys without a deadline stay.
    VolatileLfu,
    /// As `s3-fifo`, but keys without a deadline stay.
    VolatileS3Fifo,
}

/// The error of a text that names no [`Eviction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is none, lru, lfu, s3-fifo, volatile-ttl, volatile-lru, volatile-lfu or volatile-s3-fifo")]
pub struct NoEviction;

impl Eviction {
    /// Every way, in the order of the documentation.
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

    /// Returns whether a key with such a deadline may go. `is_queue` says whether it is a collection without a deadline, which
    /// is probably somebody's queue. Only who chooses `lru` or `lfu` wants those to go as well.
    pub fn takes(self, deadline: Option<u64>, is_queue: bool) -> bool {
        match self {
            Self::None => false,
            Self::Lru | Self::Lfu => true,
            Self::S3Fifo => !is_queue,
            Self::VolatileTtl | Self::VolatileLru | Self::VolatileLfu | Self::VolatileS3Fifo => {
                deadline.is_some()
            }
        }
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Eviction {
    type Err = NoEviction;

    fn from_str(text: &str) -> Result<Self, NoEviction> {
        Self::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(text)).ok_or(NoEviction)
    }
}

/// When a write is acknowledged, the safest first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, clap::ValueEnum,
)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Replication {
    /// Once a majority has it on disk. Nothing loses it.
    #[default]
    Sync,
    /// Once a majority has it in memory. The last 100 ms are lost if a majority loses power.
    SemiSync,
    /// Plain SETs of Redis clients once the leader has them. The last 100 ms may be lost with a leader.
    Async,
}

impl Replication {
    /// Returns the name that settings use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::SemiSync => "semi-sync",
            Self::Async => "async",
        }
    }
}

/// The settings of one namespace. `eviction` and `key_events` are as in the namespace `default` if they are not set. Anything else that is not
/// set has no bound.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NamespaceSettings {
    /// How keys are chosen that have to make room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<Eviction>,
    /// When writes are acknowledged. `sync` if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// Most bytes of keys and values in the whole cluster, each counted once. From 1 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub max_bytes: Option<u64>,
    /// Most keys in the whole cluster. From 1 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub max_keys: Option<u64>,
    /// The time to live of keys that are written without one, ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub default_ttl_ms: Option<u64>,
    /// The longest time to live, ms. Keys that would live longer, or for ever, get this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub max_ttl_ms: Option<u64>,
    /// By how much a time to live may be shortened at random, in percent, so that keys that are written together do not
    /// expire together. A write with a condition, and one in a script, gets exactly the time that it asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 50))]
    pub ttl_jitter_percent: Option<u64>,
    /// The time after which a key goes that nobody reads or writes, ms. It may stay half as long again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub idle_ttl_ms: Option<u64>,
    /// Most operations a second through each node. What comes beyond is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub operations_per_second: Option<u64>,
    /// Values of this many bytes or more are compressed, if that makes them an eighth smaller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub compress_min_bytes: Option<u64>,
    /// Where the keys come from. Missing ones are fetched when somebody reads them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loader: Option<LoaderSettings>,
    /// Which events about keys the subscribers of the Redis protocol are told of: the letters of `notify-keyspace-events`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>, pattern = "^[Ag$lshzxetdKEn]*$"))]
    pub key_events: Option<KeyEventLetters>,
}

/// Where the keys of a namespace come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LoaderSettings {
    /// The address of a key over HTTP, with `{key}` where the percent-encoded key goes.
    #[cfg_attr(feature = "openapi", schema(pattern = r"^https?://[a-z0-9.:-]{1,60}/[a-z0-9/_-]{0,60}\{key\}$"))]
    pub url: String,
    /// How long fetching a key may take, ms. 5 s if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 30_000))]
    pub timeout_ms: Option<u64>,
    /// How long it is remembered that there is no such key, ms. 1 s if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub absent_ttl_ms: Option<u64>,
    /// The last part of its life in which a value is fetched anew, ms. Everybody reads it meanwhile, also if that fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub refresh_ms: Option<u64>,
}

impl LoaderSettings {
    const KEY: &str = "{key}";

    /// Returns settings with only an address.
    pub fn at(url: impl Into<String>) -> Self {
        Self { url: url.into(), timeout_ms: None, absent_ttl_ms: None, refresh_ms: None }
    }

    /// Returns the address of a key, which is percent-encoded.
    pub fn url_of(&self, key: &str) -> String {
        self.url.replace(Self::KEY, key)
    }

    /// Returns how long fetching a key may take.
    pub fn timeout(&self) -> Duration {
        self.timeout_ms.map_or(LOAD_TIMEOUT_DEFAULT, Duration::from_millis)
    }

    /// Returns the last part of its life in which a value is fetched anew.
    pub fn refresh(&self) -> Duration {
        Duration::from_millis(self.refresh_ms.unwrap_or(0))
    }

    /// Returns how long it is remembered that there is no such key, ms.
    pub fn absent_ms(&self) -> u64 {
        self.absent_ttl_ms.unwrap_or(ABSENT_MS_DEFAULT)
    }

    fn check(&self) -> Result<(), String> {
        if has_credentials(&self.url) {
            return Err(
                "the url of a loader must not contain a user or password: they are not sent to the origin"
                    .into(),
            );
        }
        let uri: Option<hyper::Uri> = self.url_of("key").parse().ok();
        let is_address =
            uri.is_some_and(|uri| uri.host().is_some() && matches!(uri.scheme_str(), Some("http" | "https")));
        if !is_address || !self.url.contains(Self::KEY) || self.url.len() > LOADER_URL_BYTES_MAX {
            return Err(format!("the url of a loader is like http://origin/{}", Self::KEY));
        }
        let longest_ms = LOAD_TIMEOUT_MAX.as_millis() as u64;
        let bounds =
            [(self.timeout_ms, longest_ms), (self.absent_ttl_ms, TTL_MS_MAX), (self.refresh_ms, TTL_MS_MAX)];
        match bounds.iter().find(|(ms, max)| ms.is_some_and(|ms| !(1..=*max).contains(&ms))) {
            Some((_, max)) => Err(format!("a time of a loader is from 1 to {max} ms")),
            None => Ok(()),
        }
    }
}

/// The names of the numbers in the settings, each with the largest that makes sense.
const BOUNDS: [(&str, u64); 8] = [
    ("max_bytes", i64::MAX as u64),
    ("max_keys", i64::MAX as u64),
    ("default_ttl_ms", TTL_MS_MAX),
    ("max_ttl_ms", TTL_MS_MAX),
    ("ttl_jitter_percent", JITTER_PERCENT_MAX as u64),
    ("idle_ttl_ms", TTL_MS_MAX),
    ("operations_per_second", i64::MAX as u64),
    ("compress_min_bytes", i64::MAX as u64),
];

impl NamespaceSettings {
    /// Checks that every number makes sense.
    ///
    /// # Errors
    /// A sentence that says which does not.
    pub fn check(&self) -> Result<(), String> {
        for ((name, max), number) in BOUNDS.into_iter().zip(self.clone().numbers()) {
            if number.is_some_and(|number| !(1..=max).contains(&number)) {
                return Err(format!("{name} is a whole number from 1 to {max}"));
            }
        }
        self.loader.as_ref().map_or(Ok(()), LoaderSettings::check)
    }

    /// Returns these settings over others, which hold where these say nothing. A number that is 0 here is taken away, and so is a loader
    /// without an address.
    pub fn over(mut self, mut others: Self) -> Self {
        for (own, other) in self.numbers().into_iter().zip(others.numbers()) {
            *own = own.or(*other).filter(|number| *number > 0);
        }
        let (eviction, key_events) = (self.eviction.or(others.eviction), self.key_events.take());
        let loader = self.loader.take().or(others.loader).filter(|loader| !loader.url.is_empty());
        let replication = self.replication.or(others.replication).filter(|kind| *kind != Replication::Sync);
        Self { eviction, replication, loader, key_events: key_events.or(others.key_events), ..self }
    }

    /// Returns how long the keys live, if the settings say anything about that.
    pub fn lifetimes(&self) -> Option<Lifetimes> {
        let Self { default_ttl_ms: default_ms, max_ttl_ms: max_ms, ttl_jitter_percent, .. } = *self;
        let jitter_percent = ttl_jitter_percent.unwrap_or(0) as u8;
        let lifetimes = Lifetimes { default_ms, max_ms, jitter_percent };
        (lifetimes != Lifetimes::default()).then_some(lifetimes)
    }

    /// Returns the numbers, in the order of [`BOUNDS`].
    fn numbers(&mut self) -> [&mut Option<u64>; BOUNDS.len()] {
        [
            &mut self.max_bytes,
            &mut self.max_keys,
            &mut self.default_ttl_ms,
            &mut self.max_ttl_ms,
            &mut self.ttl_jitter_percent,
            &mut self.idle_ttl_ms,
            &mut self.operations_per_second,
            &mut self.compress_min_bytes,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_read_back_and_is_the_one_in_json() {
        for known in Eviction::ALL {
            assert_eq!(known.name().to_ascii_uppercase().parse(), Ok(known));
            assert_eq!(serde_json::to_value(known).unwrap(), known.name());
        }
        assert_eq!("allkeys-random".parse::<Eviction>(), Err(NoEviction));
    }

    #[test]
    fn settings_are_checked_and_laid_over_others() {
        let of = |json: &str| serde_json::from_str::<NamespaceSettings>(json).unwrap();
        assert_eq!(of(r#"{"max_keys":1,"ttl_jitter_percent":50}"#).check(), Ok(()));
        for bad in [r#"{"max_keys":0}"#, r#"{"ttl_jitter_percent":51}"#, r#"{"max_ttl_ms":99999999999999}"#] {
            assert!(of(bad).check().is_err(), "{bad}");
        }
        let loader =
            |url: &str| NamespaceSettings { loader: Some(LoaderSettings::at(url)), ..Default::default() };
        assert_eq!(loader("https://origin:1/a/{key}?b=c").check(), Ok(()));
        for bad in ["http://origin/", "ftp://origin/{key}", "/{key}", "http://o/ {key}"] {
            assert!(loader(bad).check().is_err(), "{bad}");
        }
        assert_eq!(loader("").over(loader("http://origin/{key}")), NamespaceSettings::default());
        let before = of(r#"{"eviction":"lru","max_keys":5,"max_bytes":7}"#);
        let after = of(r#"{"max_keys":0,"default_ttl_ms":9}"#).over(before);
        assert_eq!(after, of(r#"{"eviction":"lru","max_bytes":7,"default_ttl_ms":9}"#));
    }
}
