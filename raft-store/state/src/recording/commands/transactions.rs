//! The cases of transactions, idempotent requests and proposals, and of the rules for a whole log entry.

use super::*;

pub(super) fn record(cases: &mut Cases) {
    transactions(cases);
    cross_group_transactions(cases);
    idempotent_requests(cases);
    proposals(cases);
    log_entries(cases);
    budgets(cases);
}

fn transactions(cases: &mut Cases) {
    let commands = || vec![incr("number"), incr("text"), on("list", "lpop"), get("number")];
    let txn = |name, condition| Txn::new(vec![(key(name), condition)], commands());
    for (name, txn) in [
        ("commits", txn("text", Condition::Present)),
        ("failed condition", txn("text", Condition::Absent)),
        ("foreign key", txn("foreign", Condition::None)),
        ("dry run", Txn { dry_run_epoch: Some(1), allows_oom: true, ..txn("text", Condition::None) }),
        (
            "outdated dry run",
            Txn { dry_run_epoch: Some(0), ..Txn::new(vec![(limited("old"), Condition::None)], commands()) },
        ),
    ] {
        cases.entry(name, &[Command::Txn(txn)]);
    }

    let recreated = Command::Txn(txn("new", Condition::AbsentSince(Revision(cases.version_of(&lock())))));
    cases.entry("key was created and deleted", &[set("new", "v"), delete("new"), recreated]);
    let read_lock = Command::Prepare(Prepare::lock(ID, Txn::new(Vec::new(), vec![get("number")])));
    cases.entry(
        "unlocks",
        &[read_lock, Command::Txn(Txn { unlocks: Some(ID), ..txn("text", Condition::None) })],
    );

    for (name, condition) in [("then", Condition::Present), ("otherwise", Condition::Absent)] {
        let compared = vec![(key("text"), condition)];
        cases.entry(
            name,
            &[Command::Branch(Branch { compared, then: commands(), otherwise: vec![delete("text")] })],
        );
    }

    cases.on_targets("each value", |key| Command::NextVersion(NextVersion { key }));
    let notify =
        Command::Notify(Notify { key: key("text"), events: vec![(EventClass::String, "incrby".into())] });
    cases.entry("alone", std::slice::from_ref(&notify));
    cases.entry("carried events", &[Command::Txn(Txn::new(Vec::new(), vec![set("text", "1"), notify]))]);
}

fn cross_group_transactions(cases: &mut Cases) {
    let prepared = || Command::Prepare(prepare());
    let resolve = || Command::Resolve(Resolve { id: ID });
    let abort = || Command::Abort(Abort { id: ID });

    cases.entry("locks its keys", &[prepared()]);
    cases.entry("pipeline", &[Command::Prepare(Prepare { is_pipeline: true, ..prepare() })]);
    if cases.is_since(4) {
        let txn = Txn { required: Requirements { success: true, stored_result: false }, ..prepare().txn };
        let required = Command::Prepare(Prepare { txn, ..prepare() });
        cases.entry("all succeed", std::slice::from_ref(&required));
        cases.entry("failed operation", &[set("number", "v"), required]);
    }
    cases.entry("conflict", &[prepared(), Command::Prepare(Prepare { id: TxnId(3), ..prepare() })]);
    cases.entry("failed condition", &[delete("text"), prepared()]);
    cases.entry("after a resolver", &[resolve(), prepared()]);
    cases.after("too late", &[], 700_000, prepared());
    cases.entry(
        "locked keys",
        &[prepared(), get("text"), set("text", "v"), set("json", "v"), set("number", "v")],
    );

    cases.after("commit", &[prepared()], STEP_MS, finish(true));
    cases.after("abort", &[prepared()], STEP_MS, finish(false));
    cases.after("commit of an expired key", &[prepared()], 6000, finish(true));
    cases.entry(
        "commit after a flush",
        &[prepared(), Command::Flush(Flush::all_slots(Some(0))), finish(true)],
    );
    cases.entry("unknown", &[finish(true)]);

    cases.entry("unknown", &[resolve()]);
    cases.entry("prepared", &[prepared(), resolve()]);
    cases.entry("committed", &[prepared(), finish(true), resolve()]);
    cases.entry("prepared", &[prepared(), abort()]);
    cases.entry("after a resolver", &[prepared(), resolve(), abort()]);
    cases
        .entry("committed", &[prepared(), finish(true), Command::Forget(Forget { ids: vec![TxnId(3), ID] })]);
}

fn request() -> IdempotentRequest {
    let record_key = key("number").idempotency_record(0, b"request");
    let terms = RecordTerms { ttl_ms: 500, budget_bytes: 1 << 20, free_bytes: 0, group: 4 };
    IdempotentRequest {
        terms,
        ..IdempotentRequest::new(record_key, [7; 16], Some(ClusterTime::from_ms(900)))
    }
}

fn guarded(command: Command, request: IdempotentRequest) -> Command {
    Command::Guarded(Guarded::new(command, None, Some(Box::new(request))))
}

fn idempotent_requests(cases: &mut Cases) {
    let once = || guarded(incr("number"), request());
    let with_terms = |terms| guarded(incr("number"), IdempotentRequest { terms, ..request() });
    cases.entry("repeated", &[once(), once()]);
    cases.entry(
        "reused key",
        &[once(), guarded(incr("number"), IdempotentRequest { digest: [8; 16], ..request() })],
    );
    cases.entry("stored rejection", &[guarded(incr("text"), request())]);
    cases.entry("transient rejection", &[guarded(incr("foreign"), request())]);
    cases.entry("transaction", &[guarded(Command::Txn(prepare().txn), request())]);
    cases.entry("skipped", &[Command::Guarded(Guarded::skip(key("number"), Box::new(request()))), once()]);
    cases.entry("no budget", &[with_terms(RecordTerms { budget_bytes: 0, ..request().terms })]);
    cases.entry(
        "free memory",
        &[with_terms(RecordTerms { budget_bytes: 0, free_bytes: 1 << 20, ..request().terms })],
    );

    let follows = Some(key("number").idempotency_record(0, b"earlier"));
    cases.entry("out of order", &[guarded(incr("number"), IdempotentRequest { follows, ..request() })]);
    let entries = vec![(STEP_MS, batch(&[once()])), (5000, batch(&[])), (STEP_MS, batch(&[once()]))];
    cases.log(kind_of(&once()), "expired record", entries);

    if cases.is_since(4) {
        // No value fits into a record of this budget.
        let terms = RecordTerms { budget_bytes: 4, free_bytes: 1 << 20, ..request().terms };
        let small = || IdempotentRequest { terms, ..request() };
        let take = Command::Txn(Txn::new(Vec::new(), vec![get("number"), delete("number")]));
        cases.entry("unstored read of a transaction", &[guarded(take, small())]);

        let record_key = key("number").idempotency_record(0, b"later");
        let later = IdempotentRequest { record_key, follows: Some(request().record_key), ..request() };
        let read = || guarded(get("number"), small());
        cases.entry("unstored read of a batch", &[read(), guarded(delete("number"), later), read()]);
    }

    let valid = cases.version_of(&lock());
    for (name, number) in [("valid fence", valid), ("stale fence", valid - 1)] {
        let fence = Some(Box::new(Fence { lock: lock(), number }));
        cases.entry(name, &[Command::Guarded(Guarded::new(incr("number"), fence, None))]);
    }

    let store = Command::StoreResult(StoreResult {
        request: Box::new(request()),
        only_deletes: false,
        result: Box::new(Reply::Branched { succeeded: true, replies: vec![Reply::Bit(true), Reply::Done] }),
        time_ms: Some(GroupTime::from_ms(77)),
        positions: vec![1],
    });
    let txn = Txn::new(Vec::new(), vec![incr("number"), store.clone()]);
    let committed = [Command::Prepare(Prepare { txn: txn.clone(), ..prepare() }), finish(true), once()];
    cases.log(kind_of(&store), "in a prepared transaction", vec![(STEP_MS, batch(&committed))]);
    cases.log(
        kind_of(&store),
        "repeated",
        vec![(STEP_MS, batch(&[Command::Txn(txn.clone()), Command::Txn(txn)]))],
    );
    cases.entry("alone", &[store]);
}

fn tag(node: u64, sequence: u64, acknowledged_below: u64) -> ProposalTag {
    let id = ProposalId { sender: Sender { node, incarnation: 99 }, sequence };
    ProposalTag { id, acknowledged_below, acknowledged: Vec::new() }
}

/// Returns an entry whose commands form one proposal.
fn proposal(tag: ProposalTag, commands: &[Command]) -> (u64, BatchBuilder) {
    let mut builder = batch(commands);
    builder.tag(TaggedProposal::new(tag, 0..commands.len()));
    (STEP_MS, builder)
}

fn proposals(cases: &mut Cases) {
    let recover = |node| Command::Recover(Recover { id: tag(node, 5, 0).id });
    let subject = kind_of(&recover(2));
    let first = || proposal(tag(2, 5, 5), &[incr("number")]);
    let query = |delay_ms| (delay_ms, batch(&[recover(2)]));
    cases.log(subject, "applied", vec![first(), query(STEP_MS)]);
    cases.log(subject, "fenced", vec![query(STEP_MS), first()]);
    cases.log(subject, "acknowledged", vec![first(), proposal(tag(2, 6, 6), &[get("text")]), query(STEP_MS)]);
    cases.log(subject, "session about to expire", vec![first(), query(119_999)]);
    cases.log(subject, "expired session", vec![first(), query(120_000)]);

    let delegated = |commit| {
        let given = (tag(2, 5, 5), DelegatedResult::Given("result".into()));
        let results = vec![given, (tag(3, 5, 4), DelegatedResult::Replies(0..1))];
        Command::Delegated(Delegated { results, commit: Box::new(commit) })
    };
    let prepared = || delegated(Command::Prepare(prepare()));
    cases.entry("transaction", &[delegated(Command::Txn(prepare().txn))]);
    cases.entry("prepare", &[prepared()]);
    cases.entry("fenced sender", &[recover(3), prepared()]);
    cases.entry("delegated", &[prepared(), recover(2), finish(true), recover(2), recover(3)]);
}

fn log_entries(cases: &mut Cases) {
    const SUBJECT: &str = "log entry";
    cases.log(SUBJECT, "tick", vec![(5000, batch(&[]))]);

    // The locked key rejects the rest of its request, but not the next request of the same proposal.
    let mut builder =
        batch(&[incr("number"), set("json", "v"), set("packed", "v"), get("json"), get("packed")]);
    builder.defer_sync();
    builder.tag(TaggedProposal { request_starts: vec![2], ..TaggedProposal::new(tag(2, 5, 3), 0..3) });
    builder.tag(TaggedProposal::new(ProposalTag { acknowledged: vec![4], ..tag(2, 6, 3) }, 4..5));
    cases.log(
        SUBJECT,
        "several requests",
        vec![(STEP_MS, batch(&[Command::Prepare(prepare())])), (STEP_MS, builder)],
    );

    // One entry removes only a part of the expired keys, and all replicas must choose the same ones.
    let mut writes = Vec::new();
    for number in 0..200 {
        let expiry = Expiry::AfterMs(1 + number % 3);
        writes.push(Command::Set(Set { expiry, ..plain_set(key(&number.to_string()), "v") }));
    }
    cases.log(
        SUBJECT,
        "many expired keys",
        vec![(STEP_MS, batch(&writes)), (STEP_MS, batch(&[get("text")]))],
    );
}

/// All replicas must stop at the same command when an entry or a command reaches a limit.
fn budgets(cases: &mut Cases) {
    let grow = |offset| {
        Command::SetRange(SetRange { key: key("large"), offset, value: "v".into(), len_max: NO_LIMIT })
    };
    let from = vec![key("large"); 5];
    let combine =
        Command::BitOp(BitOp { operator: BitOperator::Or, to: key("new"), from, len_max: NO_LIMIT });

    // The large value is deleted again, so that computing the digests takes no time.
    for (name, offset, next) in [
        ("within the entry's budget", (8 << 20) - 100, set("text", "v")),
        ("beyond the entry's budget", (8 << 20) + 100, set("text", "v")),
        ("too much work", 7 << 20, combine),
    ] {
        let entries = vec![(STEP_MS, batch(&[grow(offset), next])), (STEP_MS, batch(&[delete("large")]))];
        cases.log("log entry", name, entries);
    }
}
