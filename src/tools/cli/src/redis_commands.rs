//! Generates the Redis commands that replace a key with an entry, for `quorate export` and
//! `quorate mirror`.
//!
//! The first command for a key replaces or deletes it. After an interruption, it is therefore safe to send
//! all of the key's commands again.

use std::fmt::Display;

use quorate_state::collection::Collection;
use quorate_state::command::Content;
use quorate_state::map::Entry;
use quorate_state::rdb::RdbValue;

use crate::limits::{EXPORT_COMMAND_BYTES, EXPORT_RESTORE_BYTES_MAX};

/// The length up to which a message quotes a key, in bytes.
const SHOWN_KEY_BYTES: usize = 100;

/// Returns the start of a key, escaped for a message.
pub(crate) fn shown_key(key: &[u8]) -> impl Display {
    key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii()
}

/// Passes the commands that replace a key to `emit`. The entry must be decompressed, and its expiry
/// times must be Unix times.
pub(crate) fn replace_key(key: &[u8], entry: Entry, emit: &mut impl FnMut(&[&[u8]])) {
    let expiry_time = entry.expiry_time.map(|expiry_time| expiry_time.to_string());
    // Rebuild a large collection, or a hash with field TTLs, element by element. Servers limit the size of
    // a `RESTORE` payload, and Redis and Valkey refuse each other's payloads with field TTLs.
    if let Content::Collection(collection) = &entry.content
        && (entry.uncompressed_bytes() > EXPORT_RESTORE_BYTES_MAX || collection.field_expiry_time().is_some())
        && add_elements(key, collection, emit)
    {
        if let Some(expiry_time) = expiry_time {
            emit(&[b"PEXPIREAT", key, expiry_time.as_bytes()]);
        }
        return;
    }
    match (entry.content, expiry_time) {
        (Content::Collection(collection), expiry_time) => {
            let dump = RdbValue::Collection(collection).dump();
            let expiry_time = expiry_time.as_deref().unwrap_or("0");
            emit(&[b"RESTORE", key, expiry_time.as_bytes(), &dump, b"REPLACE", b"ABSTTL"]);
        }
        (_, Some(expiry_time)) => emit(&[b"SET", key, &entry.value, b"PXAT", expiry_time.as_bytes()]),
        (_, None) => emit(&[b"SET", key, &entry.value]),
    }
}

/// Emits commands of limited size that rebuild a collection. Returns `false` for a stream, whose consumer
/// groups only `RESTORE` preserves exactly.
fn add_elements(key: &[u8], collection: &Collection, emit: &mut impl FnMut(&[&[u8]])) -> bool {
    match collection {
        Collection::List(list) => add_batches(b"RPUSH", key, list.iter().map(|element| [element]), emit),
        Collection::Set(set) => add_batches(b"SADD", key, set.iter().map(|(member, _)| [member]), emit),
        Collection::Hash(hash) => {
            add_batches(b"HSET", key, hash.iter().map(|(field, value)| [field, value]), emit);
            for (field, _) in hash.iter() {
                if let Some(expiry_time) = hash.expiry_time(field).map(|expiry_time| expiry_time.to_string())
                {
                    emit(&[b"HPEXPIREAT", key, expiry_time.as_bytes(), b"FIELDS", b"1", field]);
                }
            }
        }
        Collection::SortedSet(set) => {
            let pairs =
                set.iter().map(|(score, member)| [format!("{score:?}").into_bytes(), member.to_vec()]);
            add_batches(b"ZADD", key, pairs, emit);
        }
        Collection::Stream(_) => return false,
    }
    true
}

fn add_batches<T: AsRef<[u8]>, const N: usize>(
    command: &[u8],
    key: &[u8],
    elements: impl Iterator<Item = [T; N]>,
    emit: &mut impl FnMut(&[&[u8]]),
) {
    emit(&[b"DEL", key]);
    let mut elements = elements.peekable();
    while elements.peek().is_some() {
        let mut batch: Vec<T> = Vec::new();
        let mut bytes = 0;
        while bytes < EXPORT_COMMAND_BYTES
            && let Some(element) = elements.next()
        {
            // The framing counts too, or a command could contain any number of empty elements.
            bytes += element.iter().map(|part| part.as_ref().len() + "$0\r\n\r\n".len()).sum::<usize>();
            batch.extend(element);
        }
        let mut arguments = vec![command, key];
        arguments.extend(batch.iter().map(|part| part.as_ref()));
        emit(&arguments);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_collection_is_rebuilt_by_several_commands() {
        let list = Collection::List((0..5).map(|_| vec![b'x'; EXPORT_COMMAND_BYTES / 2]).collect());
        let mut commands = Vec::new();
        let mut emit = |arguments: &[&[u8]]| {
            commands.push(format!("{} {}", arguments[0].escape_ascii(), arguments.len() - 2));
        };
        assert!(add_elements(b"k", &list, &mut emit));

        // Each number counts the arguments after the key. Two elements fill a command.
        assert_eq!(commands, ["DEL 0", "RPUSH 2", "RPUSH 2", "RPUSH 1"]);
    }
}
