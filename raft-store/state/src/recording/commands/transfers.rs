//! The cases of the commands that bring keys into a group: slot migration, imports and staged values.

use super::*;

pub(super) fn record(cases: &mut Cases) {
    slots_and_imports(cases);
    staged_values(cases);
}

/// Returns a key whose times are counted from `start_ms`.
fn copied(name: &str, start_ms: u64, ttl_ms: Option<u64>) -> CopiedKey {
    let entry = Entry {
        value: "copy".into(),
        len: 4,
        content: Content::Text,
        version: 70,
        expiry_time: ttl_ms.map(|ttl_ms| GroupTime::from_ms(start_ms + ttl_ms)),
        created_ms: GroupTime::from_ms(start_ms - 900),
        modified_ms: GroupTime::from_ms(start_ms - 400),
    };
    CopiedKey { key: key(name), entry: Some(entry), is_probable_lock: ttl_ms.is_some() }
}

fn slots_and_imports(cases: &mut Cases) {
    let assign = |epoch| Command::AssignSlots(AssignSlots { epoch, slots: slots(&["json", "foreign"]) });
    cases.entry("next epoch", &[assign(2)]);
    cases.entry("stale epoch", &[assign(1)]);
    cases.entry("last epoch", &[assign(AssignSlots::LAST)]);
    cases.entry("locked key", &[Command::Prepare(prepare()), assign(2)]);

    let release = |names| Command::ReleaseSlots(ReleaseSlots { id: ID, coordinator: 2, slots: slots(names) });
    let other = Command::Prepare(Prepare { id: TxnId(3), ..prepare() });
    cases.entry("owned slots", &[release(&["text", "hash"])]);
    cases.entry("foreign slot", &[release(&["foreign"])]);
    cases.entry("locked key", &[other, release(&["text", "hash"])]);
    cases.entry("committed migration", &[release(&["text", "hash"]), get("text"), finish(true)]);
    cases.entry("aborted migration", &[release(&["text", "hash"]), finish(false)]);

    let copy = |start| {
        Command::CopySlots(CopySlots { id: ID, start, keys: vec![copied("foreign", START_MS, Some(800))] })
    };
    let begin = || copy(Some(slots(&["foreign"])));
    let acquisition = AcquireSlots {
        id: ID,
        start_ms: GroupTime::from_ms(START_MS),
        from: 3,
        slots: slots(&["foreign"]),
        version: 90,
        namespace_epoch: 1,
        expired_requests_until_ms: ClusterTime::from_ms(600),
        removed: vec![(key("foreign").slot(), 80)],
        keys: vec![copied("{foreign}2", START_MS, None)],
    };
    cases.entry("first chunk", &[begin()]);
    cases.entry("without a first chunk", &[copy(None)]);
    cases.entry("aborted copy", &[begin(), finish(false)]);
    cases.entry("copied slots", &[begin(), Command::AcquireSlots(acquisition.clone())]);
    cases.entry("no copy", &[Command::AcquireSlots(acquisition.clone())]);
    cases.entry(
        "other namespaces",
        &[begin(), Command::AcquireSlots(AcquireSlots { namespace_epoch: 2, ..acquisition })],
    );

    for (name, replaces) in [("replacing", true), ("keeping", false)] {
        let keys = vec![
            copied("text", START_UNIX_MS, None),
            copied("new", START_UNIX_MS, Some(800)),
            copied("json", START_UNIX_MS, Some(STEP_MS)),
            CopiedKey { key: key("list"), entry: None, is_probable_lock: false },
        ];
        cases.entry(name, &[Command::Import(Import { replaces, keys })]);
    }

    cases.entry("twice", &[Command::SkipVersions(SkipVersions), Command::SkipVersions(SkipVersions)]);
    if cases.is_since(4) {
        for (name, version) in [("lower", 1), ("higher", START_UNIX_MS * 1000), ("capped", u64::MAX)] {
            cases.entry(name, &[Command::RaiseVersions(RaiseVersions { version })]);
        }
        cases.entry("twice", &[7, 8].map(|id| Command::MarkHistory(MarkHistory { id })));
    }
    cases.entry("changes nothing", &[Command::Verify(Verify { id: 7 })]);
}

/// Returns the commands that stage a value in several chunks, followed by `last`.
fn staged(value: Value, start: StageStart, last: &[Command]) -> Vec<Command> {
    let mut start = Some(start);
    let mut commands = Vec::new();
    for (chunk, sequence) in ValueWriter::new(value, 24).zip(0..) {
        commands.push(Command::Stage(Stage { id: ID, sequence, start: start.take(), chunk }));
    }
    [&commands, last].concat()
}

fn staged_values(cases: &mut Cases) {
    let text = || Value::from(Bytes::from("a value that needs more than one chunk"));
    let list = || Value::from(Collection::List([Bytes::from("one"), Bytes::from("two")].iter().collect()));
    let whole = || StageStart::Value { bytes: 38 };
    let imported = |quota_bytes| StageStart::Imported { bytes: 38, namespace: 0, quota_bytes };
    let changes = |version| StageStart::ChangesToKey { key: key("list"), version };

    let chunks = staged(text(), whole(), &[]);
    cases.entry("repeated chunks", &[&chunks[..], &chunks[1..]].concat());
    cases.entry("without a first chunk", &chunks[1..]);
    cases.entry("within a quota", &staged(text(), imported(1000), &[]));
    cases.entry("beyond a quota", &staged(text(), imported(30), &[]));
    cases.entry("changes to a key", &staged(list(), changes(cases.version_of(&key("list"))), &[]));
    cases.entry("changes to another version", &staged(list(), changes(1), &[]));
    cases.entry("changes to a missing value", &staged(list(), StageStart::ChangesToStaged(TxnId(3)), &[]));

    let write =
        |expiry| Command::Set(Set { content: Content::Staged(ID), expiry, ..plain_set(key("text"), "") });
    cases.entry("staged string", &staged(text(), whole(), &[write(Expiry::Never)]));
    cases.entry("staged list", &staged(list(), whole(), &[write(Expiry::AfterMs(300))]));
    cases.entry(
        "staged with a past Unix time",
        &staged(text(), whole(), &[write(Expiry::AtMs(UnixTime::from_ms(5)))]),
    );
    cases.entry("incomplete staged value", &[chunks[0].clone(), write(Expiry::Never)]);
    cases.entry("aborted transfer", &staged(text(), whole(), &[finish(false)]));

    let encoded = encode_commands(&[on("list", "rpush a-command-that-needs-two-chunks")]);
    let apply = Command::ApplyStaged(ApplyStaged { id: ID, is_txn_step: false, tail: encoded.slice(40..) });
    cases.entry("missing", std::slice::from_ref(&apply));
    cases.entry("with a tail", &staged(encoded.slice(..40).into(), whole(), &[apply]));
}
