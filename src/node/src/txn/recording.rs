//! Compares the messages of cross-group transactions with their [recording](quorate_recording).

use std::time::Duration;

use quorate_group::wire;
use quorate_primitives::codec::{put_bytes, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_recording::{Recording, json, sample, show};
use quorate_state::command::{Command, Get, ProposalTag, Replies, Reply, TxnId, encode_commands};

use super::latch::LatchRequest;
use super::shares::Failure;
use super::{forward, precheck};
use crate::rpc::{self, Forwarded};

fn commands() -> Vec<Command> {
    vec![Command::Get(Get::full(Key::new(7, b"key").unwrap()))]
}

fn commit_rounds(recording: &mut Recording) {
    let tag: ProposalTag = sample(json!({
        "id": {"sender": {"node": 3, "incarnation": 99}, "sequence": 12}, "acknowledged_below": 9,
        "acknowledged": [10]
    }));
    let request = wire::encode(|out| {
        // The timeout is followed by the group, the tag and the number of commands of each share.
        put_value(out, &(300_u64, 4_u32, &tag, 1_usize));
        put_bytes(out, &encode_commands(&commands()));
    });
    let (shares, _) = recording.decoded("JOIN_ROUND request", "one share", request, forward::read_request);
    assert_eq!((&shares[&4].commands, &shares[&4].results[0].0), (&commands(), &tag));

    let replies = Replies { time_ms: GroupTime::from_ms(6), replies: vec![Reply::Found(None)] };
    for (name, result) in [("committed", Ok([(4, replies)].into())), ("failed", Err(Failure::Conflict(4)))] {
        let response = wire::encode(|out| forward::put_response(out, &result));
        let decoded = recording.decoded("JOIN_ROUND response", name, response, forward::read_response);
        assert_eq!(decoded.ok(), result.ok());
    }

    let request = precheck::encode_request(4, &commands(), Duration::from_millis(1500));
    recording.case("PRECHECK request", "one command", show(&request));
    let responses = [json!({"Ok": [null, "Fenced"]}), json!({"Err": {"NotLeader": 2}})];
    recording.binary::<Forwarded<Vec<Option<Failure>>>>("PRECHECK response", &responses);

    let error = json!({"kind": "timeout", "detail": "why"});
    recording.binary::<Failure>(
        "Failure",
        &[
            json!({"Conflict": 4}),
            json!({"Moving": 4}),
            json!({"Leaderless": [4, error]}),
            json!({"Error": error}),
            json!({"OverBudget": 4}),
        ],
    );
}

#[test]
fn each_transaction_message_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/transactions.txt"));
    commit_rounds(&mut recording);

    let latch = json!({"group": 4, "id": 5, "timeout_ms": 300, "keys": ["\0\x07key"]});
    recording.binary::<LatchRequest>("LATCH request", &[latch]);
    recording.case("LATCH response", "acquired", show(&rpc::put_forwarded(&Ok(()), |_, _| {})));
    recording.binary::<TxnId>("TXN_IS_ACTIVE request", &[json!(u64::MAX)]);
    recording.check();
}
