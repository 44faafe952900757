//! `COMMAND`: introspection, based on the command table and Redis's command metadata.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use quorate_commands::command_info::{self, BeginSearch, FindKeys, KeySpec};
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::planners::glob::Glob;
use quorate_commands::planners::spec::{KeyPositions, Spec};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::{self, RespVersion};

use super::{Call, help, subcommand_error};
use crate::command_table;

const HELP: &[&str] = &[
    "(no subcommand)",
    "    Return details of all commands.",
    "COUNT",
    "    Return the number of commands.",
    "DOCS [<command-name> ...]",
    "    Return the documentation of commands.",
    "GETKEYS <full-command>",
    "    Return the keys of a command, even an unsupported one.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys of a command with their access flags.",
    "INFO [<command-name> ...]",
    "    Return details of commands.",
    "LIST [FILTERBY (ACLCAT <category> | PATTERN <pattern> | MODULE <name>)]",
    "    Return the names of commands.",
];

static ALL_DETAILS: ConstantReply = ConstantReply::new(|| {
    Value::Array(command_table::all().iter().map(|entry| details(entry.spec)).collect())
});
static ALL_DOCS: ConstantReply =
    ConstantReply::new(|| Value::Map(command_table::all().iter().map(|entry| docs(entry.spec)).collect()));

/// A reply that has thousands of elements and never changes, and so is encoded only once for each protocol.
struct ConstantReply {
    build: fn() -> Value,
    resp2: OnceLock<Bytes>,
    resp3: OnceLock<Bytes>,
}

impl ConstantReply {
    const fn new(build: fn() -> Value) -> Self {
        Self { build, resp2: OnceLock::new(), resp3: OnceLock::new() }
    }

    /// Returns the reply encoded in `protocol`, or without one as a value.
    fn reply(&self, protocol: Option<RespVersion>) -> Value {
        let Some(protocol) = protocol else { return (self.build)() };
        let encoded = match protocol {
            RespVersion::Resp2 => &self.resp2,
            RespVersion::Resp3 => &self.resp3,
        };
        let encode = || {
            let mut out = BytesMut::new();
            encode::put(&mut out, &(self.build)(), protocol);
            Bytes::copy_from_slice(&out)
        };
        Value::Encoded(encoded.get_or_init(encode).clone())
    }
}

pub(super) fn run(call: &Call<'_>) -> Value {
    // Only a connection can take a reply that is already encoded. A script converts it to Lua values.
    let protocol = call.session.replies.may_stream.then_some(call.session.protocol);
    let every = || ALL_DETAILS.reply(protocol);
    let Some((subcommand, arguments)) = call.arguments.split_first() else {
        // Clients of Redis Cluster request the table when they start, to find the keys in their commands.
        if let Some(map) = &call.session.slot_map {
            map.record_start(call.node);
        }
        return every();
    };

    let name = subcommand.to_ascii_lowercase();
    match (name.as_slice(), arguments) {
        (b"count", []) => Value::count(command_table::rows()),
        (b"info", []) => every(),
        (b"info", names) => Value::Array(
            names.iter().map(|name| command_table::spec_by_name(name).map_or(Value::Null, details)).collect(),
        ),
        (b"docs", []) => ALL_DOCS.reply(protocol),
        (b"docs", names) => {
            Value::Map(names.iter().filter_map(|name| command_table::spec_by_name(name)).map(docs).collect())
        }
        (b"list", filter) => list(filter),
        (b"getkeys", [_, _, ..]) => keys(arguments, |key, _| key),
        (b"getkeysandflags", [_, _, ..]) => {
            keys(arguments, |key, flags| Value::Array(vec![key, simple_string_set(flags)]))
        }
        (b"help", []) => help("COMMAND", HELP),
        _ => subcommand_error("COMMAND", subcommand),
    }
}

fn simple_string_set(names: &[&'static str]) -> Value {
    Value::Set(names.iter().map(|name| Value::Simple(name)).collect())
}

fn details(spec: &'static Spec) -> Value {
    let Some(info) = command_info::by_name(spec.name) else { return Value::Null };
    let [first, last, step] = info.positions.map(Value::Int);
    Value::Array(vec![
        Value::text(spec.name),
        Value::Int(info.arity),
        simple_string_set(&info.flags),
        first,
        last,
        step,
        Value::Set(info.categories.iter().map(|name| Value::Status(format!("@{name}"))).collect()),
        Value::Set(info.tips.iter().map(|tip| Value::text(tip)).collect()),
        Value::Set(info.keys.iter().map(key_spec_value).collect()),
        Value::Set(spec.subcommands.iter().map(details).collect()),
    ])
}

fn key_spec_value(key_spec: &KeySpec) -> Value {
    let (begin, begin_spec) = match key_spec.begin {
        BeginSearch::Index(index) => ("index", vec![("index", Value::Int(index))]),
        BeginSearch::Keyword(keyword, from) => {
            ("keyword", vec![("keyword", Value::text(keyword)), ("startfrom", Value::Int(from))])
        }
        BeginSearch::Unknown => ("unknown", Vec::new()),
    };
    let (find, find_spec) = match key_spec.find {
        FindKeys::Range { last, step, limit } => {
            ("range", vec![("lastkey", last), ("keystep", step), ("limit", limit)])
        }
        FindKeys::Counted { count, first, step } => {
            ("keynum", vec![("keynumidx", count), ("firstkey", first), ("keystep", step)])
        }
        FindKeys::Unknown => ("unknown", Vec::new()),
    };
    let find_spec = find_spec.into_iter().map(|(name, number)| (name, Value::Int(number))).collect();
    let search = |kind, spec| map(vec![("type", Value::text(kind)), ("spec", map(spec))]);
    map(vec![
        ("flags", simple_string_set(&key_spec.flags)),
        ("begin_search", search(begin, begin_spec)),
        ("find_keys", search(find, find_spec)),
    ])
}

pub(super) fn map(pairs: Vec<(&'static str, Value)>) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (Value::text(name), value)).collect())
}

fn docs(spec: &'static Spec) -> (Value, Value) {
    let mut fields = vec![
        ("summary", Value::text(spec.summary)),
        ("since", Value::text(spec.since)),
        ("group", Value::text(spec.group)),
        ("complexity", Value::text(spec.complexity)),
        // Jedis 4 reads the fields by position and requires a fifth. No command has changed in a release of
        // Quorate.
        ("history", Value::Set(Vec::new())),
    ];
    // `redis-cli` prints `(null)` for a command without this field.
    fields.push(("arguments", argument_outline(spec)));
    if !spec.subcommands.is_empty() {
        fields.push(("subcommands", Value::Map(spec.subcommands.iter().map(docs).collect())));
    }
    (Value::text(spec.name), map(fields))
}

/// Describes the arguments as far as the arity and the key positions show, such as `key arg [arg ...]` for
/// `SET`.
fn argument_outline(spec: &Spec) -> Value {
    if !spec.subcommands.is_empty() {
        return Value::Array(Vec::new());
    }

    let KeyPositions { first, last, step } = spec.keys;
    let required = spec.arity.abs();
    let has_numkeys = first > 0 && last == KeyPositions::LAST_FROM_NUMKEYS;
    let last_key = match last {
        _ if has_numkeys => first,
        ..0 => required + last,
        _ => last,
    };

    let name_at = |position: i32| -> &'static str {
        if has_numkeys && position == first - 1 {
            "numkeys"
        } else if first > 0 && (first..=last_key).contains(&position) && (position - first) % step.max(1) == 0
        {
            "key"
        } else {
            "arg"
        }
    };
    let argument = |name: &'static str, flags: &[&'static str]| {
        map(vec![
            ("name", Value::text(name)),
            ("type", Value::text("string")),
            ("flags", simple_string_set(flags)),
        ])
    };

    // The name of a subcommand, such as `config|get`, takes two positions. A negative arity is a minimum.
    let after_name = if spec.name.contains('|') { 2 } else { 1 };
    let mut arguments: Vec<Value> =
        (after_name..required).map(|position| argument(name_at(position), &[])).collect();
    if spec.arity < 0 {
        arguments.push(argument("arg", &["optional", "multiple"]));
    }
    Value::Array(arguments)
}

fn list(filter: &[Bytes]) -> Value {
    let names = command_table::all_specs().map(|spec| spec.name);
    let selected: Vec<&'static str> = match filter {
        [] => names.collect(),
        [arg, kind, pattern] if is_keyword(arg, "filterby") && is_keyword(kind, "pattern") => {
            let pattern = Glob::new(&pattern.to_ascii_lowercase());
            names.filter(|name| pattern.matches(name.as_bytes())).collect()
        }
        [arg, kind, category] if is_keyword(arg, "filterby") && is_keyword(kind, "aclcat") => {
            in_category(category).unwrap_or_default()
        }
        [arg, kind, _] if is_keyword(arg, "filterby") && is_keyword(kind, "module") => Vec::new(),
        _ => return syntax_error(),
    };
    Value::Array(selected.into_iter().map(Value::text).collect())
}

/// Returns the supported commands in an ACL category, or `None` if the category is unknown.
pub(super) fn in_category(category: &[u8]) -> Option<Vec<&'static str>> {
    let category = command_info::CATEGORIES.iter().find(|known| is_keyword(category, known))?;
    let names = command_table::all_specs().map(|spec| spec.name);
    let is_in =
        |name: &&str| command_info::by_name(name).is_some_and(|info| info.categories.contains(category));
    Some(names.filter(is_in).collect())
}

/// Returns the keys of the command in `args`. `to_value` formats one key with its flags.
fn keys(args: &[Bytes], to_value: impl Fn(Value, &[&'static str]) -> Value) -> Value {
    let Some(info) = command_info::for_call(args) else { return Value::err("Invalid command specified") };
    if info.keys.is_empty() {
        return Value::err("The command has no key arguments");
    }
    if !info.accepts_arity(args.len()) {
        return Value::err("Invalid number of arguments specified for command");
    }
    let key = |(key, flags): (&Bytes, _)| to_value(Value::Bulk(key.clone()), flags);
    match info.keys(args) {
        Some(keys) if !keys.is_empty() || info.has_optional_keys() => {
            Value::Array(keys.into_iter().map(key).collect())
        }
        _ => Value::err("Invalid arguments specified for command"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn constant_reply_is_built_once_for_each_protocol() {
        static BUILDS: AtomicUsize = AtomicUsize::new(0);
        let constant = ConstantReply::new(|| {
            BUILDS.fetch_add(1, Ordering::Relaxed);
            Value::Set(Vec::new())
        });

        for _ in 0..3 {
            assert_eq!(constant.reply(Some(RespVersion::Resp2)), Value::Encoded("*0\r\n".into()));
            assert_eq!(constant.reply(Some(RespVersion::Resp3)), Value::Encoded("~0\r\n".into()));
        }
        assert_eq!(BUILDS.load(Ordering::Relaxed), 2);
        assert_eq!(constant.reply(None), Value::Set(Vec::new()));
    }
}
