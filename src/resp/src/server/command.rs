//! `COMMAND`: describes the commands, from the command table and from what Redis says about them.

use bytes::Bytes;

use super::client_args::is;
use super::{Call, help, no_subcommand, wrong_number};
use quorate_redis::commands::glob::Glob;
use quorate_redis::commands::spec::Spec;
use crate::command_info;
use crate::command_info::{Begin, Find, KeyPlace};
use crate::command_table;
use quorate_redis::protocol::Value;

const HELP: &[&str] = &[
    "(no subcommand)",
    "    Every command with its details.",
    "COUNT",
    "    How many commands there are.",
    "DOCS [<command-name> ...]",
    "    What commands do.",
    "GETKEYS <full-command>",
    "    The keys of a command, also of one that is not served here.",
    "GETKEYSANDFLAGS <full-command>",
    "    The same, with what is done to them.",
    "INFO [<command-name> ...]",
    "    Details of commands.",
    "LIST [FILTERBY (ACLCAT <category> | PATTERN <pattern> | MODULE <name>)]",
    "    The names of commands.",
];

/// `COMMAND [COUNT|DOCS|GETKEYS|GETKEYSANDFLAGS|INFO|LIST|HELP]`.
pub(super) fn run(call: &Call<'_>) -> Value {
    let every = || Value::Array(command_table::all().iter().map(|known| details(known.spec)).collect());
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return every() };
    let word = subcommand.to_ascii_lowercase();
    match (word.as_slice(), arguments) {
        (b"count", []) => Value::count(command_table::rows()),
        (b"info", []) => every(),
        (b"info", names) => {
            Value::Array(names.iter().map(|name| command_table::named(name).map_or(Value::Null, details)).collect())
        }
        (b"docs", []) => Value::Map(command_table::all().iter().map(|known| docs(known.spec)).collect()),
        (b"docs", names) => {
            Value::Map(names.iter().filter_map(|name| command_table::named(name)).map(docs).collect())
        }
        (b"list", filter) => list(filter),
        (b"getkeys", [_, _, ..]) => keys(arguments, |key, _| key),
        (b"getkeysandflags", [_, _, ..]) => {
            keys(arguments, |key, flags| Value::Array(vec![key, simple(&flags)]))
        }
        (b"help", []) => help("COMMAND", HELP),
        (b"count" | b"getkeys" | b"getkeysandflags" | b"help", _) => wrong_number("command", subcommand),
        _ => no_subcommand("COMMAND", subcommand),
    }
}

fn simple(words: &[&'static str]) -> Value {
    Value::Set(words.iter().map(|word| Value::Simple(word)).collect())
}

/// Returns a command in the form of `COMMAND INFO`.
fn details(spec: &'static Spec) -> Value {
    let Some(facts) = command_info::of(spec.name) else { return Value::Null };
    let [first, last, step] = facts.positions.map(Value::Int);
    Value::Array(vec![
        Value::text(spec.name),
        Value::Int(facts.arity),
        simple(&facts.flags),
        first,
        last,
        step,
        simple(&facts.categories),
        Value::Set(facts.tips.iter().map(|tip| Value::text(tip)).collect()),
        Value::Set(facts.keys.iter().map(place).collect()),
        Value::Set(spec.subcommands.iter().map(details).collect()),
    ])
}

/// Returns one place of a command's keys, in the form of `COMMAND INFO`.
fn place(place: &KeyPlace) -> Value {
    let (begin, where_) = match place.begin {
        Begin::Index(index) => ("index", vec![("index", Value::Int(index))]),
        Begin::Keyword(keyword, from) => {
            ("keyword", vec![("keyword", Value::text(keyword)), ("startfrom", Value::Int(from))])
        }
        Begin::Unknown => ("unknown", Vec::new()),
    };
    let (find, which) = match place.find {
        Find::Range { last, step, limit } => {
            ("range", vec![("lastkey", last), ("keystep", step), ("limit", limit)])
        }
        Find::Counted { count, first, step } => {
            ("keynum", vec![("keynumidx", count), ("firstkey", first), ("keystep", step)])
        }
        Find::Unknown => ("unknown", Vec::new()),
    };
    let which = which.into_iter().map(|(name, number)| (name, Value::Int(number))).collect();
    let search = |kind, spec| map(vec![("type", Value::text(kind)), ("spec", map(spec))]);
    map(vec![
        ("flags", simple(&place.flags)),
        ("begin_search", search(begin, where_)),
        ("find_keys", search(find, which)),
    ])
}

fn map(pairs: Vec<(&'static str, Value)>) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (Value::text(name), value)).collect())
}

/// Returns a command in the form of `COMMAND DOCS`.
fn docs(spec: &'static Spec) -> (Value, Value) {
    let mut fields = vec![
        ("summary", Value::text(spec.summary)),
        ("since", Value::text(spec.since)),
        ("group", Value::text(spec.group)),
        ("complexity", Value::text(spec.complexity)),
    ];
    if !spec.subcommands.is_empty() {
        fields.push(("subcommands", Value::Map(spec.subcommands.iter().map(docs).collect())));
    }
    (Value::text(spec.name), map(fields))
}

fn list(filter: &[Bytes]) -> Value {
    let names = command_table::every().map(|spec| spec.name);
    let chosen: Vec<&'static str> = match filter {
        [] => names.collect(),
        [word, kind, pattern] if is(word, "filterby") && is(kind, "pattern") => {
            let pattern = Glob::new(&pattern.to_ascii_lowercase());
            names.filter(|name| pattern.matches(name.as_bytes())).collect()
        }
        [word, kind, category] if is(word, "filterby") && is(kind, "aclcat") => {
            in_category(category).unwrap_or_default()
        }
        [word, kind, _] if is(word, "filterby") && is(kind, "module") => Vec::new(),
        _ => return Value::err("syntax error"),
    };
    Value::Array(chosen.into_iter().map(Value::text).collect())
}

/// Returns the served commands of a category, or `None` if there is no such category.
pub(super) fn in_category(category: &[u8]) -> Option<Vec<&'static str>> {
    let category = command_info::CATEGORIES.iter().find(|known| is(category, known))?;
    let names = command_table::every().map(|spec| spec.name);
    let is_in = |name: &&str| {
        command_info::of(name).is_some_and(|facts| facts.categories.iter().any(|of| of[1..] == **category))
    };
    Some(names.filter(is_in).collect())
}

/// Returns the keys of the command that these words call. The closure makes the answer for a key from the key
/// and its flags.
fn keys(words: &[Bytes], to_value: impl Fn(Value, Vec<&'static str>) -> Value) -> Value {
    let Some(facts) = command_info::called(words) else { return Value::err("Invalid command specified") };
    if facts.keys.is_empty() {
        return Value::err("The command has no key arguments");
    }
    if !facts.takes(words.len()) {
        return Value::err("Invalid number of arguments specified for command");
    }
    let key = |(key, flags): (&Bytes, &Vec<_>)| to_value(Value::Bulk(key.clone()), done(words, flags));
    match facts.keys(words) {
        Some(keys) if !keys.is_empty() || facts.has_optional_keys() => {
            Value::Array(keys.into_iter().map(key).collect())
        }
        _ => Value::err("Invalid arguments specified for command"),
    }
}

/// Returns what a command does with a key. `SET` reads its key only with the option `GET`.
fn done(words: &[Bytes], flags: &[&'static str]) -> Vec<&'static str> {
    let is_plain_set = is(&words[0], "set") && !words[3..].iter().any(|word| is(word, "get"));
    if is_plain_set {
        return vec!["OW", "update"];
    }
    flags.iter().copied().filter(|flag| *flag != "variable_flags").collect()
}
