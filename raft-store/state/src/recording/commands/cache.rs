//! The cases of flushes, eviction, namespaces, invalidation, locks and read-through caching.

use super::*;

pub(super) fn record(cases: &mut Cases) {
    removals(cases);
    invalidations(cases);
    locks_and_fills(cases);
    if cases.is_since(4) {
        spared_locks(cases);
    }
}

fn removals(cases: &mut Cases) {
    cases.entry("one namespace", &[Command::Flush(Flush::all_slots(Some(0)))]);
    cases.entry("all namespaces", &[Command::Flush(Flush::all_slots(None))]);
    for name in ["text", "foreign"] {
        cases.entry(
            &format!("slot of {name}"),
            &[Command::Flush(Flush { namespace: Some(0), slots: slots(&[name]) })],
        );
    }

    let victim = |name| Victim { position: Position::of(&key(name)), version: cases.version_of(&key(name)) };
    let evict = Command::Evict(Evict { victims: vec![victim("text"), victim("json"), victim("hash")] });
    cases.entry("changed victim", &[set("json", "v"), evict.clone()]);
    cases.entry("locked victim", &[Command::Prepare(prepare()), evict]);

    let mut table = namespaces();
    table.ttl_policies.clear();
    cases.entry("same epoch", &[Command::SetNamespaces(SetNamespaces(Box::new(table.clone())))]);
    table.epochs.record_deletion(LIMITED);
    cases.entry("deletion", &[Command::SetNamespaces(SetNamespaces(Box::new(table)))]);
}

fn invalidate(invalidation: Invalidation) -> Command {
    Command::Invalidate(Invalidate {
        slots: slots(&["text", "tagged", "missed"]),
        invalidations: vec![invalidation],
    })
}

fn invalidations(cases: &mut Cases) {
    let prefix = || Invalidation::Prefix(0, "te".into());
    let tag = || Invalidation::Tag(0, "red".into());
    cases.entry("prefix", &[invalidate(prefix())]);
    cases.entry("tag", &[invalidate(tag())]);
    cases.entry("locked key", &[Command::Prepare(prepare()), invalidate(prefix())]);
    cases.entry("invalidated prefix", &[invalidate(prefix()), get("tagged"), get("text")]);
    cases.entry("invalidated tag", &[invalidate(tag()), get("text"), get("tagged")]);

    let invalidations = vec![(prefix(), 9), (tag(), 2)];
    let import = ImportInvalidations { slots: slots(&["foreign"]), invalidations };
    cases.entry("two", &[Command::ImportInvalidations(import)]);
    for (name, epoch) in [("present epoch", 1), ("earlier epoch", 0)] {
        cases.entry(
            name,
            &[invalidate(tag()), Command::PurgeInvalidations(PurgeInvalidations { version: 99, epoch })],
        );
    }
}

fn locks_and_fills(cases: &mut Cases) {
    let reserved =
        AcquireLock { is_reserved: true, waits: true, ..AcquireLock::new(key("new"), "bob".into(), 500) };
    cases.on_targets("each value", |key| acquire(key, "bob", 500));
    cases.entry("renewal", &[acquire(lock(), "ann", 500)]);
    cases.entry("another owner", &[acquire(lock(), "bob", 500)]);
    cases.after("expired lock", &[], 3000, acquire(lock(), "bob", 500));
    cases.entry("reserved", &[Command::AcquireLock(reserved)]);
    cases.entry("above the maximum TTL", &[acquire(limited("new"), "bob", 60_001)]);
    for owner in ["ann", "bob"] {
        cases.entry(owner, &[Command::ReleaseLock(ReleaseLock { key: lock(), owner: owner.to_owned() })]);
    }

    let valid = cases.version_of(&key("missed").fill_lease());
    let value = Set { content: Content::Text.tagged(red()), ..plain_set(key("missed"), "v") };
    for (name, token) in [("valid token", valid), ("stale token", valid - 1)] {
        let marker = Fill::marker(key("missed"), Fill::ABSENT, 500, red(), Some(token));
        cases.entry(name, &[Command::Fill(Fill::value(value.clone(), token))]);
        cases.entry(&format!("marker with a {name}"), &[Command::Fill(marker)]);
        cases.entry(name, &[Command::RenewFillLease(RenewFillLease::new(key("missed"), token, 500))]);
    }

    let invalidated = invalidate(Invalidation::Tag(0, "red".into()));
    cases.entry("invalidated tag", &[invalidated, Command::Fill(Fill::value(value, valid))]);
    cases.entry(
        "marker without a token",
        &[Command::Fill(Fill::marker(key("text"), Fill::ABSENT, 500, red(), None))],
    );
    cases.entry("release", &[Command::RenewFillLease(RenewFillLease::new(key("missed"), valid, 0))]);
}

fn spared_locks(cases: &mut Cases) {
    let flush = |namespace| Command::FlushExceptLocks(FlushExceptLocks(Flush::all_slots(namespace)));
    cases.entry("one namespace", &[flush(Some(0))]);
    cases.entry("all namespaces", &[flush(None)]);
    let neighboured = acquire(key("lock:{text}"), "bob", 500);
    cases.entry("lock beside another key", &[neighboured, flush(Some(0))]);

    let fenced = Command::Prepare(Prepare::lock(
        ID,
        Txn::new(vec![(lock(), Condition::Present)], vec![incr("number")]),
    ));
    cases.entry("lock in a transaction", &[fenced.clone(), flush(Some(0))]);
    cases.entry("spared lock", &[fenced, flush(Some(0)), finish(true)]);

    let invalidations =
        vec![Invalidation::PrefixExceptLocks(0, "".into()), Invalidation::TagExceptLocks(0, "red".into())];
    let invalidate = Command::Invalidate(Invalidate { slots: slots(&["lock:job", "text"]), invalidations });
    cases.entry("spared lock", &[invalidate, get("text"), get("lock:job")]);

    let if_lock = |name| Command::Get(Get { key: key(name), part: ValuePart::IfLock });
    cases.entry("if lock", &["lock:job", "json", "list"].map(if_lock));
}
