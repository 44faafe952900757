//! Tests that histories round-trip through EDN, and that those of other tools are parsed.

use super::*;
use crate::generate::{HistoryOptions, Mix, generate};
use crate::history::{Consistency, Expect, Input, Outcome, Output};
use crate::register::Register;
use crate::unique_set::UniqueSet;
use crate::{check_linearizable, history_builder};

#[test]
fn all_operation_types_round_trip() {
    let shape =
        HistoryOptions { operations: 500, keys: 4, clients: 5, unknown: 0.1, mix: Mix::Everything, seed: 3 };
    let mut history = generate(&shape);
    for (number, op) in history.iter_mut().enumerate() {
        // A Jepsen process has only one operation in flight, and one with an unknown outcome never ends.
        // Each operation therefore gets a process of its own.
        op.process = number as u64;
        op.connection = op.call_ns % 3;
    }
    let mut local = history_builder::local(1, 2, Some(("a \"quoted\"\n", 7)));
    (local.process, local.age_ms) = (9999, Some(12));
    history.push(local);
    let mut refused = history_builder::set_failed(3, 4, "x");
    (refused.process, refused.error) = (10_000, "no-leader".into());
    history.push(refused);
    let mut since = history_builder::create_since(5, 6, 3, "y", 9);
    since.process = 10_001;
    history.push(since);
    history.sort_by_key(|op| op.call_ns);
    let mut back = parse(&to_text(&history), Subject::Register).unwrap();
    back.sort_by_key(|op| op.call_ns);
    assert_eq!(back, history);
}

#[test]
fn parses_knossos_register_history() {
    let text = "[{:process 0, :type :invoke, :f :write, :value 1}
        {:process 1, :type :invoke, :f :cas, :value [1 2]}
        {:process 0, :type :ok, :f :write, :value 1}
        {:process :nemesis, :type :info, :f :start, :value nil}
        {:process 1, :type :fail, :f :cas, :value [1 2]}
        {:process 2, :type :invoke, :f :read, :value nil}
        {:process 3, :type :invoke, :f :write, :value 3}
        {:process 2, :type :ok, :f :read, :value 1}]";
    let history = parse(text, Subject::Register).unwrap();
    let outcomes: Vec<Outcome> = history.iter().map(|op| op.outcome).collect();
    assert_eq!(outcomes, [Outcome::Ok, Outcome::Fail, Outcome::Ok, Outcome::Unknown]);
    let cas = Input::Cas { expect: Expect::Value("1".into()), value: "2".into(), ttl_ms: None };
    assert_eq!((&history[1].input, history[1].key.as_str()), (&cas, "r"));
    assert_eq!(history[2].input, Input::Get(Consistency::Linearizable));
    assert!(check_linearizable(&Register::default(), &history).is_ok());
    let stale = text.replace(":f :read, :value 1", ":f :read, :value 9");
    let verdict = check_linearizable(&Register::default(), &parse(&stale, Subject::Register).unwrap());
    assert!(!verdict.is_ok());
}

#[test]
fn independent_keys() {
    let text = "{:process 0, :type :invoke, :f :cas, :value [7 [1 2]], :time 5}
        {:process 1, :type :invoke, :f :read, :value [8 nil], :time 6}
        {:process 0, :type :info, :f :cas, :value [7 [1 2]], :time 9}
        {:process 1, :type :ok, :f :read, :value [8 nil], :time 10}";
    let history = parse(text, Subject::Register).unwrap();
    let keys: Vec<&str> = history.iter().map(|op| op.key.as_str()).collect();
    assert_eq!(keys, ["7", "8"]);
    assert_eq!((history[0].call_ns, history[0].return_ns), (5, 9));
    assert_eq!(history[1].output, Some(Output::Read(None)));
}

#[test]
fn counters_sets_and_lists() {
    let is_valid = |subject, f: &str, read: &str| {
        let text = format!(
            "{{:process 0 :type :invoke :f :{f} :value 1}} {{:process 0 :type :ok :f :{f} :value 1}}
             {{:process 0 :type :invoke :f :{f} :value 2}} {{:process 0 :type :ok :f :{f} :value 2}}
             {{:process 0 :type :invoke :f :read :value nil}} {{:process 0 :type :ok :f :read :value {read}}}"
        );
        let history = parse(&text, subject).unwrap();
        match subject {
            Subject::Counter => check_linearizable(&Register::with_initial("0"), &history).is_ok(),
            Subject::Set => check_linearizable(&UniqueSet, &history).is_ok(),
            Subject::Register | Subject::Append => check_linearizable(&Register::default(), &history).is_ok(),
        }
    };
    assert!(is_valid(Subject::Counter, "add", "3") && !is_valid(Subject::Counter, "add", "4"));
    assert!(is_valid(Subject::Set, "add", "#{2 1}") && is_valid(Subject::Set, "add", "[2 1]"));
    assert!(!is_valid(Subject::Set, "add", "#{2}") && !is_valid(Subject::Set, "add", "#{1 2 3}"));
    assert!(is_valid(Subject::Append, "append", "[1 2]") && !is_valid(Subject::Append, "append", "[2 1]"));
}

#[test]
fn invalid_histories_are_rejected() {
    let bad = [
        "{:process 0 :type :ok :f :read :value 1}",
        "{:process 0 :type :invoke :f :fly :value 1}",
        "{:process 0 :type :invoke :f :read} {:process 0 :type :invoke :f :read}",
        "{:process 0 :type :invoke :f :read} {:process 0 :type :maybe :f :read}",
    ];
    for text in bad {
        assert!(parse(text, Subject::Register).is_err(), "{text}");
    }
}
