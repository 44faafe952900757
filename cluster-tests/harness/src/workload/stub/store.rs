//! The stub server's store. Operations and results use the JSON format of the batch API.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

use serde_json::{Value, json};

use super::Fault;

/// The store's deliberate bug is armed once per this many operations, and triggers at the next opportunity.
/// The two expiry bugs always apply.
const FAULT_INTERVAL: u64 = 20;
/// How long the `ExpireLate` fault keeps keys past their expiry time.
const EXPIRES_LATE_MS: u64 = 200;
/// The number of operations after which `FailThenApply` applies its write.
const LATER: u64 = 30;
/// The group time when the store begins, in ms. Group time is the clock by which keys expire, and which
/// responses report.
const TIME_MS: u64 = 1_000_000;
/// Bytes from which a value is huge.
const HUGE_BYTES: usize = 10_000;

/// The stub's key-value store.
#[derive(Debug)]
pub(super) struct Store {
    fault: Fault,
    started: Instant,
    /// Group time, which is constant during an operation.
    now_ms: u64,
    operations: u64,
    armed: bool,
    version: u64,
    entries: HashMap<String, Entry>,
    /// Deferred operations, with the operation count at which to apply each.
    later: VecDeque<(u64, Value)>,
}

#[derive(Debug, Clone, Default)]
struct Entry {
    /// The current value, which may have expired.
    now: Option<Live>,
    /// The value before the last write, which stale reads return.
    before: Option<Live>,
}

#[derive(Debug, Clone)]
struct Live {
    value: Value,
    version: u64,
    /// The expiry time, in ms of group time.
    expiry_time: Option<u64>,
    /// The group time of the write, in ms.
    written: u64,
}

impl Store {
    /// Creates an empty store.
    pub(super) fn new(fault: Fault) -> Self {
        Self {
            fault,
            started: Instant::now(),
            now_ms: TIME_MS,
            operations: 0,
            armed: false,
            version: 0,
            entries: HashMap::new(),
            later: VecDeque::new(),
        }
    }

    /// Executes one operation. An error means that the response is lost.
    pub(super) fn one(&mut self, item: &Value, is_local: bool) -> Result<Value, String> {
        self.operations += 1;
        self.now_ms = TIME_MS + self.started.elapsed().as_millis() as u64;
        self.armed |= self.operations.is_multiple_of(FAULT_INTERVAL);
        while self.later.front().is_some_and(|(at, _)| *at <= self.operations) {
            if let Some((_, item)) = self.later.pop_front() {
                self.write(&item);
            }
        }
        if item["op"] == "get" {
            return Ok(self.get(item, is_local));
        }
        if self.triggers(Fault::FailThenApply) {
            self.later.push_back((self.operations + LATER, item.clone()));
            return Ok(not_applied(503, "no-leader"));
        }
        let result = self.write(item);
        if self.triggers(Fault::HangUp) {
            return Err("hung up".into());
        }
        let done = result["status"] == 200;
        if done && self.triggers(Fault::FailButApply) {
            return Ok(not_applied(503, "no-leader"));
        }
        Ok(result)
    }

    /// Executes a batch.
    pub(super) fn batch(&mut self, items: &[Value], is_local: bool) -> Result<Vec<Value>, String> {
        let writes = items.iter().filter(|item| item["op"] == "set" && item["if_version"].is_null()).count();
        let mut lost = writes > 1 && self.triggers(Fault::PartialBatch);
        let mut results = Vec::new();
        for item in items {
            if lost && item["op"] == "set" && item["if_version"].is_null() && item["if_absent"].is_null() {
                lost = false;
                self.version += 1;
                results.push(self.written(self.version, false, None));
            } else {
                results.push(self.one(item, is_local)?);
            }
        }
        Ok(results)
    }

    /// Whether this fault triggers now. If so, it is disarmed until the next interval.
    fn triggers(&mut self, fault: Fault) -> bool {
        let triggered = self.fault == fault && self.armed;
        self.armed &= !triggered;
        triggered
    }

    /// A key's unexpired value, subject to the store's expiry faults.
    fn live(&self, key: &str) -> Option<Live> {
        let now = self.now_ms;
        let live = self.entries.get(key)?.now.clone()?;
        let expiry_time = match (live.expiry_time, self.fault) {
            (Some(expiry_time), Fault::ExpireEarly) => Some(expiry_time - (expiry_time - live.written) / 2),
            (Some(expiry_time), Fault::ExpireLate) => Some(expiry_time + EXPIRES_LATE_MS),
            (expiry_time, _) => expiry_time,
        };
        expiry_time.is_none_or(|expiry_time| now < expiry_time).then_some(live)
    }

    fn get(&mut self, item: &Value, is_local: bool) -> Value {
        let key = item["key"].as_str().unwrap();
        let stale = self.triggers(Fault::StaleRead) || (is_local && self.triggers(Fault::StaleLocal));
        let seen = match self.entries.get(key).cloned() {
            Some(Entry { before: Some(before), .. }) if stale => Some(before),
            _ => self.live(key),
        };
        let age = is_local.then_some(0);
        let Some(Live { mut value, version, expiry_time, .. }) = seen else {
            let mut miss = not_applied(404, "miss");
            (miss["time_ms"], miss["staleness_ms"]) = (self.now_ms.into(), age.into());
            return miss;
        };
        if value.as_str().is_some_and(|text| text.len() > HUGE_BYTES) && self.triggers(Fault::Damage) {
            let mut text = value.as_str().unwrap().to_owned();
            text.replace_range(HUGE_BYTES - 1..HUGE_BYTES, "!");
            value = text.into();
        }
        let left = expiry_time.map(|expiry_time| expiry_time.saturating_sub(self.now_ms));
        json!({"status": 200, "value": value, "version": version, "time_ms": self.now_ms,
               "staleness_ms": age, "expires_in_ms": left})
    }

    fn write(&mut self, item: &Value) -> Value {
        let key = item["key"].as_str().unwrap().to_owned();
        let mut live = self.live(&key);
        if item["if_absent"] == true && live.is_some() && self.triggers(Fault::TwoHolders) {
            live = None;
        }
        let current = live.as_ref().map(|live| live.version);
        let holds = (item["if_absent"] != true || current.is_none())
            && (item["if_present"] != true || current.is_some())
            && item["if_version"].as_u64().is_none_or(|version| current == Some(version));
        if !holds {
            let mut mismatch = not_applied(412, "version-mismatch");
            mismatch["current_version"] = current.into();
            return mismatch;
        }
        match item["op"].as_str().unwrap() {
            "delete" => self.delete(key, live),
            "touch" | "persist" if live.is_none() => not_applied(404, "miss"),
            op => self.change(op.to_owned(), key, live, item),
        }
    }

    fn delete(&mut self, key: String, live: Option<Live>) -> Value {
        self.version += u64::from(live.is_some());
        let deleted = live.is_some();
        if !self.triggers(Fault::LoseWrite) {
            self.entries.insert(key, Entry { now: None, before: live });
        }
        json!({"status": 200, "deleted": deleted, "version": self.version, "time_ms": self.now_ms})
    }

    fn change(&mut self, op: String, key: String, live: Option<Live>, item: &Value) -> Value {
        self.version += 1;
        let version = self.version;
        let now = self.now_ms;
        let old_expiry_time = live.as_ref().and_then(|live| live.expiry_time);
        let given = item["ttl_ms"].as_u64().map(|ttl| now + ttl);
        let expiry_time = match &*op {
            "set" | "touch" => given,
            "persist" => None,
            _ => old_expiry_time,
        };
        let old = live.as_ref().map(|live| live.value.clone());
        let (value, returned) = self.value(&op, old, item);
        let lost = self.triggers(Fault::LoseWrite) || (op == "append" && self.triggers(Fault::LoseAppend));
        if !lost {
            let new = Live { value, version, expiry_time, written: now };
            self.entries.insert(key, Entry { now: Some(new), before: live.clone() });
        }
        let mut result = self.written(version, live.is_none(), expiry_time);
        result["value"] = returned;
        result
    }

    /// The new value, and the value to report in the response.
    fn value(&mut self, op: &str, old: Option<Value>, item: &Value) -> (Value, Value) {
        match op {
            "set" => (item["value"].clone(), Value::Null),
            "incr" => {
                let by = item["by"].as_i64().unwrap();
                let sum = old.map_or(0, |old| old.as_i64().unwrap()) + by;
                let twice = self.triggers(Fault::DoubleIncr);
                (json!(if twice { sum + by } else { sum }), sum.into())
            }
            "append" => {
                let times = if self.triggers(Fault::DoubleAppend) { 2 } else { 1 };
                let old = old.map_or(String::new(), |old| old.as_str().unwrap().to_owned());
                ((old + &item["value"].as_str().unwrap().repeat(times)).into(), Value::Null)
            }
            _ => (old.unwrap_or_default(), Value::Null),
        }
    }

    fn written(&self, version: u64, created: bool, expiry_time: Option<u64>) -> Value {
        let now = self.now_ms;
        let left = expiry_time.map(|expiry_time| expiry_time - now);
        json!({"status": 200, "version": version, "created": created, "time_ms": now, "expires_in_ms": left})
    }
}

fn not_applied(status: u16, problem: &str) -> Value {
    json!({"status": status, "type": format!("/problems/{problem}"), "outcome": "not_applied"})
}
