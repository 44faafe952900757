//! Compares the messages of the control plane with their [recording](quorate_recording).
//!
//! Many responses are types of the HTTP API too. They are recorded all the same, because a node must also
//! decode them from an older node, which a schema of the present responses does not check.

use quorate_api::health::HealthState;
use quorate_api::types::{
    Event, ForeignSeed, GroupView, Liveness, MoveKind, NodeState, NodeView, Operation, OperationKind,
    OperationState, PlacementMode, RebalanceView, TransferPhase,
};
use quorate_config::online::SettingView;
use quorate_group::{FrequencyChunk, KeyAccesses, ReplicaDigests};
use quorate_node::metadata::{BootstrapPlan, ClusterMetadata, NodeRecord};
use quorate_node::storage::Shortage;
use quorate_recording::{Recording, Value, json};
use quorate_telemetry::trace::SlowRequest;

use crate::admin_requests::{
    AddressReport, AdminRequest, ChangeOrigin, GroupChange, JsonResponse, NodeReport,
};
use crate::backup::checkpoint::{self, CheckpointInfo, PageRequest};
use crate::backup::cut::PausedGroup;
use crate::followers::FollowerReport;
use crate::health::key_stats::{BigKeysStep, HotKey};
use crate::health::metrics_history::NodePeriod;
use crate::membership::bootstrap::{JoinResponse, Objection, PromiseRequest};
use crate::membership::seeds::{Applicant, ProbeResponse};
use crate::recovery::settlement::OpenState;
use crate::sentinel::SentinelState;
use crate::service_level::Condition;

fn node_record() -> Value {
    json!({"http": "a:1", "peer": "a:2", "zone": "z", "resp": "a:3", "resp_cluster": "a:4", "store": "s"})
}

fn error() -> Value {
    json!({
        "kind": "no-leader", "detail": "why", "outcome": "not_applied", "group": 1, "leader": 2,
        "retry_after_ms": 3, "current_version": 4
    })
}

fn event() -> Value {
    json!({
        "at_ms": 1, "node": 2, "kind": "health", "text": "what", "health": {"group": 3, "state": "degraded"}
    })
}

fn transfer() -> Value {
    json!({
        "phase": "log", "done_bytes": 1, "total_bytes": 2, "bytes_per_second": 3, "remaining_seconds": 4,
        "write_limit": 5
    })
}

fn operation() -> Value {
    json!({
        "id": "id", "kind": "add-voter", "group": 1, "node": 2, "by": 3, "state": "failed", "detail": "what",
        "slots_moved": 4, "slots_total": 5, "transfer": transfer(), "reason": "why", "error": error(),
        "started_ms": 6, "updated_ms": 7
    })
}

fn frequencies() -> Value {
    json!({"keys": 1, "chunk": 2, "version": 3, "cells": [4]})
}

fn addresses() -> Value {
    json!({"of": 1, "nodes": {"2": "a:2"}})
}

fn namespace_epochs() -> Value {
    json!({"latest": 3, "changed": {"7": 2}, "deleted": {"8": 3}})
}

/// Returns a sample of version 3, and a copy that names version 4 in `field`.
fn and_at_version_4(sample: Value, field: &str) -> [Value; 2] {
    let mut newer = sample.clone();
    newer[field] = 4.into();
    [sample, newer]
}

fn bootstrap(recording: &mut Recording) {
    let applicant = json!({
        "spec": {"id": 1, "http": "a:1", "peer": "a:2", "zone": "z", "resp": "a:3", "resp_cluster": "a:4"},
        "store": "s", "cluster_name": "name", "bootstrap_expect": 3, "replaces": true
    });
    let responses = [
        json!({"Fresh": {"node": applicant, "may_be_coordinating": true}}),
        json!({"OtherName": "name"}),
        json!({"Refused": "why"}),
    ];
    recording.json::<Applicant>(
        "PROBE and JOIN request",
        &and_at_version_4(applicant.clone(), "cluster_version_max"),
    );
    recording.json::<ProbeResponse>("PROBE response", &responses);
    recording.json::<JoinResponse>(
        "JOIN response",
        &and_at_version_4(json!({"cluster_id": "id", "peers": [[2, "a:2"]]}), "cluster_version"),
    );
    recording.json::<JoinResponse>(
        "JOIN response, with lost credentials",
        &[json!({
            "cluster_id": "id", "peers": [[2, "a:2"]], "cluster_version": 4,
            "lost_credentials": {"default": [null]}
        })],
    );

    let plan = json!({
        "cluster_id": "id", "coordinator": 1, "initial_nodes": {"1": node_record()}, "groups": 2,
        "adds_groups": true, "replication_factor": 3, "rebalances": false
    });
    recording.json::<PromiseRequest>(
        "BOOTSTRAP_PREPARE request",
        &[json!({"coordinator": applicant, "store": "t"})],
    );
    let mut moved = node_record();
    (moved["moves"], moved["move_id"]) = (2.into(), 3.into());
    recording.json::<NodeRecord>("record of a node that has moved", &[moved]);
    recording.json::<BootstrapPlan>("BOOTSTRAP_COMMIT request", &and_at_version_4(plan, "cluster_version"));
    recording
        .json::<Objection>("BOOTSTRAP_PREPARE and BOOTSTRAP_COMMIT response", &[Value::Null, json!("why")]);
}

fn admin_requests(recording: &mut Recording) {
    let cut = json!({"index": 3, "version": 4, "committed": [[5, 6]]});
    let base_versions = json!([{"first": 7, "last": 8, "version": 9}]);
    recording.json::<AdminRequest>(
        "ADMIN request",
        &[
            json!({"AddEvents": {"events": [event()]}}),
            json!({"Digests": {"group": 1, "id": 2}}),
            json!({"OpenState": {"group": 1}}),
            json!({"Addresses": addresses()}),
            json!({"Reads": {"group": 1, "report": {"7": [2], "8": null}}}),
            json!({"Frequencies": {"group": 1, "chunk": frequencies()}}),
            json!({"LastEviction": {"namespace": 1}}),
            json!({"PauseLog": {"group": 1, "id": 2, "ms": 3}}),
            json!({"Checkpoint": {"group": 1, "id": 2, "cut": cut, "base_versions": base_versions}}),
            json!({"MarkHistory": {"group": 1, "id": 2}}),
            json!({"TestBackupLocation": {"location": "backups", "file": "test"}}),
            json!({"History": {"known": {"1": [2, 3]}}}),
            json!({"KeyAccesses": {"position": 1}}),
            json!({"BigKeys": {"group": 1, "from": 2, "limit": 3, "bytes_min": 4}}),
            json!({"Group": {"group": 1, "digest": true}}),
            json!({"GroupAtLeader": {"group": 1}}),
            json!({"LedGroup": {"group": 1, "digest": true}}),
            json!({"Followers": {"group": 1, "index": 2, "at_least": 3}}),
            json!({"CheckRemoval": {"group": 1, "node": 2}}),
            json!({"Change": {"group": 1, "change": {"add-voter": 2}, "origin": "Operator"}}),
            json!({"MigrateSlots": {"group": 1, "to": 2, "slots": [[3, 4]]}}),
            json!({"Rebalance": {"replication_factor": 5}}),
            json!({"Transfer": {"group": 1, "to": 2, "timeout_ms": 3}}),
            json!({"RemoveNode": {"node": 2}}),
            json!({"Snapshot": {"group": 1, "timeout_ms": 3}}),
            json!({"Excludes": {"group": 1, "node": 2}}),
            json!({"Retire": {"group": 1}}),
            json!({"RefuseBuildsBefore": {"version": 4}}),
        ],
    );

    let changes =
        ["add-voter", "remove-voter", "add-learner", "remove-learner"].map(|change| json!({change: 2}));
    let origin = json!({"Rebalancer": {"reason": "why", "voters": [1], "manual_voters": 2}});
    recording.json::<GroupChange>("GroupChange", &changes);
    recording.json::<ChangeOrigin>("ChangeOrigin", &[origin]);
    recording.json::<JsonResponse>("ADMIN response", &[json!({"Ok": "result"}), json!({"Err": error()})]);
}

fn responses_about_nodes(recording: &mut Recording) {
    let link = json!({"to": 14, "round_trip_ms": 15, "is_narrow": true, "relay": 16, "is_reachable": false});
    let view = json!({
        "id": 1, "http": "a:1", "peer": "a:2", "zone": "z", "state": "active", "version": "0.1.0", "leads": 2,
        "replicas": 3, "memory_bytes": 4, "memory_max_bytes": 5, "evicts": true,
        "full_quotas": [{"group": 6, "namespace": "name", "evictable_percent": 7}],
        "idempotency_used_percent": 8, "disk_bytes": 9, "disk_free_bytes": 10, "repairing": [11],
        "diverged": [12], "leaderless": [13], "impaired_links": [link], "disk_full": "why", "clock_ms": 17,
        "certificate_expires_ms": 18, "certificate_problems": ["what"], "duplicate_addresses": ["b:2"],
        "seen": {"state": "suspect", "reason": "why", "for_ms": 19}, "protocol_version": 20
    });
    let mut views = and_at_version_4(view, "cluster_version_max");
    views[1]["lacks_peer_tls"] = true.into();
    recording.json::<NodeView>("ADMIN response to Node", &views);
    views[1]["commit"] = "51aa4a1f4c2e".into();
    views[1]["invalidations_used_percent"] = 21.into();
    recording.json::<NodeView>("ADMIN response to Node, with a commit", &views[1..]);

    // Nodes also publish this report in the transport's statuses, in the binary encoding.
    let report = [json!({
        "is_stopping": true, "disk_shortage": "NoSpace",
        "capacity": {"own_memory_max": 1, "memory_bytes": 2, "resp_connections": 3, "gap_bytes": 4},
        "group_bytes": [[5, 6]],
        "led": [{
            "group": 7, "term": 8, "operations": 9, "bytes": 10, "voters": [11], "lagging": [12],
            "lacks_quorum": false, "failure_tolerance": {"nodes": 13, "zones": 14}
        }],
        "service": {"groups": [15], "condition": "Healthy"}
    })];
    recording.json::<NodeReport>("ADMIN response to Report", &report);
    recording.binary::<NodeReport>("published report", &report);

    let setting = json!({"name": "timeout", "value": "1s", "source": "flag", "online": true, "nodes": [1]});
    let seed = json!({"node": 1, "seed": "a:2", "cluster_id": "id"});
    let sentinel =
        json!({"is_ready": true, "is_stopping": false, "uptime": {"secs": 1, "nanos": 2}, "master": 3});
    recording.json::<Vec<SettingView>>("ADMIN response to Settings", &[json!([setting])]);
    recording.json::<Vec<ForeignSeed>>("ADMIN response to ForeignSeeds", &[json!([seed])]);
    recording.json::<Vec<Event>>("ADMIN response to Events", &[json!([event()])]);
    recording.json::<AddressReport>("ADMIN response to Addresses", &[addresses()]);
    recording.json::<SentinelState>("ADMIN response to Sentinel", &[sentinel]);
}

fn responses_with_statistics(recording: &mut Recording) {
    let metrics = json!({
        "at_ms": 1, "http": 2, "resp": 3, "failed": 4, "reads": 5, "hits": 6, "latency": [7], "keys": 8,
        "memory_bytes": 9, "evicted": 10, "expired": 11, "connections": 12, "resident_bytes": 13, "cpu_ms": 14
    });
    let period = json!({"node": 1, "metrics": metrics, "replicas": [[2, true, [3, 4, 5]]]});
    recording.json::<Vec<NodePeriod>>("ADMIN response to History", &[json!([period])]);

    let entry = json!({
        "id": 1, "node": 2, "at_ms": 3, "took_ms": 4.5, "request_id": "id", "protocol": "resp",
        "client": "a:5", "client_name": "name", "operation": "eval", "script": "hash", "commands": 6,
        "database": 7, "keys": 8, "key_bytes": 9, "key": "key", "group": 10, "queued_ms": 11.5,
        "applied_ms": 12.5, "read_index_ms": 13.5, "forwarded_ms": 14.5
    });
    let slow = json!({"entry": entry, "key": {"namespace": 7, "prefix": [107], "bytes": 9}});
    recording.json::<Vec<SlowRequest>>("ADMIN response to SlowLog", &[json!([slow])]);

    let accesses = json!({"reads": 1, "writes": 2, "idle_s": 3});
    let key = json!({
        "ns": "name", "key": "key", "group": 1, "type": "list", "bytes": 2, "elements": 3, "reads": 4,
        "writes": 5
    });
    recording.json::<Vec<HotKey>>("ADMIN response to HotKeys", &[json!([[6, accesses, key]])]);
    recording.json::<Option<KeyAccesses>>("ADMIN response to KeyAccesses", &[accesses]);
    recording.json::<BigKeysStep>("ADMIN response to BigKeys", &[json!({"keys": [key], "next": 6})]);
    recording.json::<Option<FrequencyChunk>>("ADMIN response to Frequencies", &[frequencies()]);
}

fn responses_about_groups(recording: &mut Recording) {
    let health = json!({
        "state": "available", "reason": "why", "caught_up": [1], "essential": [2],
        "failure_tolerance": {"nodes": 3, "zones": 4}
    });
    let replica = json!({
        "node": 1, "matched": 2, "lag": 3, "healthy": true, "acked_ms_ago": 4, "caught_up": false,
        "transfer": transfer()
    });
    let view = json!({
        "id": 1, "leader": 2, "term": 3, "voters": [4], "learners": [5], "placement": "manual", "slots": 6,
        "health": health, "seen_by": 7, "joint": [[8]], "locks_wait_for": [9], "log_first": 10,
        "log_last": 11, "committed": 12, "applied": 13, "snapshot": 14, "log_bytes": 15,
        "replicas": [replica], "time_ms": 16, "keys": 17, "bytes": 18, "digest": "ab"
    });
    recording.json::<GroupView>("ADMIN response to Group, GroupAtLeader and LedGroup", &[view]);

    let txn = format!("{:032x}", 300);
    let policies = json!({"7": {"default_ms": 1, "max_ms": 2, "jitter_percent": 3}});
    let open = json!({
        "version": 1, "epoch": 2, "owned": [3],
        "namespaces": {"epochs": namespace_epochs(), "ttl_policies": policies, "catalog": "catalog"},
        "prepared": {&txn: [4]}, "released": {&txn: [5]}, "committed": {&txn: [6]}, "incoming": [txn, [7]]
    });
    let digests = json!({"index": 1, "digests": {"header": 2, "slots": [3]}});
    let followers = json!({"index": 1, "count": 2, "in_majority": 3});
    let mut pending = open.clone();
    pending["invalidations"] = json!({"used_percent": 8, "awaits_scan": true});
    recording.json::<OpenState>("ADMIN response to OpenState, with invalidations", &[pending]);
    recording.json::<OpenState>("ADMIN response to OpenState", &and_at_version_4(open, "cluster_version"));
    recording.json::<Option<ReplicaDigests>>("ADMIN response to Digests", &[digests]);
    recording.json::<FollowerReport>("ADMIN response to Followers", &[followers]);

    let plan = json!({
        "paused": true, "replication_factor": 3,
        "next": [{"kind": "lead", "group": 1, "node": 2, "reason": "why"}], "settling": [4],
        "leaderless": [5], "add_groups_in_seconds": 6
    });
    recording.json::<RebalanceView>("ADMIN response to Rebalance", &[plan]);
    recording.json::<Operation>("ADMIN response to Change and RemoveNode", &[operation()]);
}

fn backups(recording: &mut Recording) {
    let paused = json!({"index": 1, "version": 2, "prepared": [[[3, 4], [5]]], "commit_records": [[6, 7]]});
    let info = json!({"node": 1, "slots": [[2, 3]], "version": 4, "keys": 5, "namespace_epoch": 6});
    recording.json::<PausedGroup>("ADMIN response to PauseLog", &[paused]);
    let mut marked = info.clone();
    marked["marks"] = json!([{"id": 7, "version": 8}]);
    recording.json::<Option<CheckpointInfo>>("ADMIN response to Checkpoint", &[info, marked]);

    recording.binary::<PageRequest>("backup page request", &[json!({"from": 1, "last": 300, "number": 3})]);
    let page =
        recording.decoded("backup page", "not the last", &b"\x01\x05\x02\x07records"[..], checkpoint::page);
    assert!(page.next.is_some() && page.keys == 2 && page.records == "records");
}

/// The meta group replicates the cluster metadata, so every node reads what any other has written.
fn metadata(recording: &mut Recording) {
    let loader = json!({
        "url": "http://a/{key}", "timeout_ms": 1, "absent_ttl_ms": 2, "refresh_ms": 3, "fail_open": true
    });
    let settings = json!({
        "eviction": "lru", "replication_mode": "semi-sync", "memory_max_bytes": 1, "keys_max": 2,
        "default_ttl_ms": 3, "ttl_max_ms": 4, "ttl_jitter_percent": 5, "idle_ttl_ms": 6,
        "operations_per_second": 7, "compress_min_bytes": 8, "loader": loader, "key_events": "gE"
    });
    let backups = json!({
        "location": "backups", "every_ms": 1, "full_every_ms": 2, "keep_ms": 3, "since_ms": 4, "last_ms": 5,
        "failed_ms": 6, "error": "why", "untested_nodes": [7]
    });
    let consistency = json!({
        "checked_ms": 1, "incomplete": [2], "mismatches_total": 3,
        "mismatches": [{"group": 4, "index": 5, "nodes": [6], "slot_count": 7, "slots": [8]}]
    });
    let metadata = json!({
        "cluster_id": "id", "epoch": 1, "nodes": {"1": node_record()}, "removed": [2], "drained": [3],
        "replaced": [4], "groups": {"1": [1]}, "adds_groups": true, "sized_for_nodes": 5, "groups_wanted": 6,
        "replication_factor": 3, "manual_voters": {"1": 7}, "rebalances": true, "slot_migration_paused": true,
        "slots": [{"first": 0, "last": 16383, "group": 1}], "slot_epochs": {"1": 8}, "removed_groups": [9],
        "version_floor": 10, "cluster_time_offset_ms": 11, "namespaces": {"name": 7},
        "settings": {"7": settings}, "namespaces_created": 12, "namespace_epochs": namespace_epochs(),
        "backups": backups, "sentinel_master": 13, "sentinel_epoch": 14, "config": {"timeout": "1s"},
        "consistency": consistency, "operations": [operation()]
    });
    let [old, mut new] = and_at_version_4(metadata, "cluster_version");
    new["first_version"] = 15.into();
    recording.json::<ClusterMetadata>("cluster metadata", &[old, new]);
}

#[test]
fn each_control_message_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/messages.txt"));
    for record in [
        bootstrap,
        admin_requests,
        responses_about_nodes,
        responses_with_statistics,
        responses_about_groups,
        backups,
        metadata,
    ] {
        record(&mut recording);
    }

    // An older node cannot decode a message that contains a new variant of one of these enums.
    recording.variants::<Condition>("Condition");
    recording.variants::<Shortage>("Shortage");
    recording.json::<HealthState>("HealthState", &[]);
    recording.json::<Liveness>("Liveness", &[]);
    recording.json::<MoveKind>("MoveKind", &[]);
    recording.json::<NodeState>("NodeState", &[]);
    recording.json::<OperationKind>("OperationKind", &[]);
    recording.json::<OperationState>("OperationState", &[]);
    recording.json::<PlacementMode>("PlacementMode", &[]);
    recording.json::<TransferPhase>("TransferPhase", &[]);
    recording.check();
}
