//! Replays recorded Redis sessions and checks that every reply matches.

use super::cli_format::format_reply;
use super::fake_server::Server;

/// Replays a transcript on an empty map. A line that starts with `> ` is a command, and the following lines
/// are its reply.
fn replay(transcript: &str) {
    let mut server = Server::new();
    let mut calls = 0;
    let mut mismatches = Vec::new();
    for exchange in format!("\n{transcript}").split("\n> ").skip(1) {
        let lines = exchange.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>();
        let expected = lines[1..].join("\n") + "\n";
        let reply = format_reply(&server.call(lines[0]));
        calls += 1;
        // Quorate's error for an oversized value extends Redis's text with the limit and its setting.
        let is_extended =
            expected.ends_with("(proto-max-bulk-len)\n") && reply.starts_with(expected.trim_end());
        if reply != expected && !is_extended {
            mismatches.push(format!("{}\nRedis: {expected}here:  {reply}", lines[0]));
        }
    }
    assert!(calls > 50, "only {calls} commands");
    assert!(mismatches.is_empty(), "{} of {calls} differ:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn set_commands_reply_as_redis() {
    replay(include_str!("transcripts/set.txt"));
}

#[test]
fn string_reads_reply_as_redis() {
    replay(include_str!("transcripts/get.txt"));
}

#[test]
fn numeric_commands_reply_as_redis() {
    replay(include_str!("transcripts/incr.txt"));
}

#[test]
fn string_edits_and_bitmaps_reply_as_redis() {
    replay(include_str!("transcripts/partial_update.txt"));
}

#[test]
fn key_and_expiry_commands_reply_as_redis() {
    replay(include_str!("transcripts/keys.txt"));
}

#[test]
fn streams_and_consumer_groups_reply_as_redis() {
    replay(include_str!("transcripts/streams.txt"));
}

/// Recorded from Redis 8.8, except for `DELIFEQ`, which is from Valkey 9.1.
#[test]
fn conditional_writes_and_stream_deletes_reply_as_redis_8() {
    replay(include_str!("transcripts/conditional_writes.txt"));
}

#[test]
fn sort_replies_as_redis() {
    replay(include_str!("transcripts/sort.txt"));
}

#[test]
fn collections_handle_edge_arguments_as_redis() {
    replay(include_str!("transcripts/collections.txt"));
}

#[test]
fn hash_field_expiry_matches_redis() {
    replay(include_str!("transcripts/hash_expiry.txt"));
}

/// Recorded from Redis 8.8.
#[test]
fn stream_trimming_policies_reply_as_redis_8() {
    replay(include_str!("transcripts/stream_trimming.txt"));
}
