//! Checks one history file for `quorate-check` and prints the verdict: whether the history is valid, key by
//! key. On request, it also reduces each failure to a few operations and writes them to a file or an HTML
//! timeline.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::edn::Subject;
use quorate_checker::history::Operation;
use quorate_checker::minimise::minimal;
use quorate_checker::model::Model;
use quorate_checker::register::Register;
use quorate_checker::timeline::{Drawing, page};
use quorate_checker::unique_set::UniqueSet;
use quorate_checker::{
    Verdict, Violation, check_linearizable, check_with_tolerances, corpus, edn, explain, history,
};

use crate::{Arguments, CheckStatus};

/// Maximum number of failing keys to minimise and render.
const RENDERED_KEYS_MAX: usize = 16;

/// Checks a history file and prints the verdict.
pub(crate) fn check_file(arguments: &Arguments, file: &Path) -> anyhow::Result<CheckStatus> {
    let started = Instant::now();
    let history = read(file, arguments.model)?;
    let read_s = started.elapsed().as_secs_f64();
    let (verdict, checked_s) = match arguments.model {
        Subject::Set if is_edn(file) => check_with_model(arguments, file, &UniqueSet, &history)?,
        Subject::Counter if is_edn(file) => {
            check_with_model(arguments, file, &Register::with_initial("0"), &history)?
        }
        _ => check_with_model(arguments, file, &Register::default(), &history)?,
    };
    report(file, &history, &verdict)?;
    writeln!(std::io::stdout(), "  read in {read_s:.3} s, checked in {checked_s:.3} s")?;
    if let Some(edn) = &arguments.edn {
        save(edn, &history)?;
    }
    Ok(match (verdict.violations.is_empty(), verdict.undecided.is_empty()) {
        (false, _) => CheckStatus::Invalid,
        (true, false) => CheckStatus::Inconclusive,
        (true, true) => CheckStatus::Valid,
    })
}

/// Writes a history as EDN or JSON lines, depending on the file extension.
pub(crate) fn save(file: &Path, history: &[Operation]) -> anyhow::Result<()> {
    if is_edn(file) {
        fs::write(file, edn::to_text(history)).with_context(|| format!("write {}", file.display()))
    } else {
        history::write(file, history)
    }
}

fn is_edn(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "edn")
}

/// Reads EDN, Quorate's JSON lines, or the JSON lines of the public histories (test data of other
/// checkers).
fn read(file: &Path, subject: Subject) -> anyhow::Result<Vec<Operation>> {
    if is_edn(file) {
        return edn::read(file, subject);
    }
    history::read(file).or_else(|ours| corpus::read(file).map_err(|_| ours))
}

/// Checks the history against a model and writes failures to the requested output files. Returns the verdict
/// and the elapsed seconds.
fn check_with_model<M>(
    arguments: &Arguments,
    file: &Path,
    model: &M,
    history: &[Operation],
) -> anyhow::Result<(Verdict, f64)>
where
    M: Model<Op = Operation> + Sync,
{
    // `NONE` sets no bound on how far expiry may deviate from real time.
    let tolerances = if arguments.clocks { Tolerances::DOCUMENTED } else { Tolerances::NONE };

    // An EDN history of a register gets all of Quorate's checks too. Other EDN histories are only checked
    // for linearizability.
    let is_quorate_history = !is_edn(file) || arguments.model == Subject::Register;
    let started = Instant::now();
    let verdict = if is_quorate_history {
        check_with_tolerances(history, &tolerances)
    } else {
        check_linearizable(model, history)
    };
    let checked_s = started.elapsed().as_secs_f64();
    let failed = !verdict.violations.is_empty();
    if failed && (arguments.minimal.is_some() || arguments.html.is_some()) {
        let drawings = drawings(model, history, &verdict, &tolerances);
        if let Some(path) = &arguments.minimal {
            let operations = drawings.iter().flat_map(|drawing| drawing.operations.clone());
            save(path, &operations.collect::<Vec<_>>())?;
        }
        if let Some(path) = &arguments.html {
            let page = page(&file.display().to_string(), &drawings);
            fs::write(path, page).with_context(|| format!("write {}", path.display()))?;
        }
    }
    Ok((verdict, checked_s))
}

/// Returns the data for a timeline of each failing key: its first violation, reduced to a few operations.
fn drawings<M: Model<Op = Operation>>(
    model: &M,
    history: &[Operation],
    verdict: &Verdict,
    tolerances: &Tolerances,
) -> Vec<Drawing> {
    let mut first: BTreeMap<&str, &Violation> = BTreeMap::new();
    for violation in &verdict.violations {
        first.entry(&violation.key).or_insert(violation);
    }
    let minimise = |violation: &&Violation| {
        let operations = minimal(model, history, violation, tolerances);

        // Where the search for a linearization fails.
        let stuck = explain(model, &operations);
        Drawing { violation: (*violation).clone(), operations, stuck }
    };
    first.values().take(RENDERED_KEYS_MAX).map(minimise).collect()
}

/// Prints one line for the file and one for each key.
fn report(file: &Path, history: &[Operation], verdict: &Verdict) -> anyhow::Result<()> {
    let mut keys: BTreeMap<&str, (usize, Vec<&Violation>)> = BTreeMap::new();
    for op in history {
        keys.entry(&op.key).or_default().0 += 1;
    }
    for violation in &verdict.violations {
        keys.entry(&violation.key).or_default().1.push(violation);
    }

    let mut out = std::io::stdout().lock();
    let status = match (verdict.violations.is_empty(), verdict.undecided.is_empty()) {
        (false, _) => "FAILED",
        (true, false) => "undecided",
        (true, true) => "ok",
    };
    writeln!(out, "{}: {status}, {} operations on {} keys", file.display(), history.len(), keys.len())?;

    for (key, (operations, violations)) in &keys {
        let undecided = verdict.undecided.iter().any(|undecided| undecided == key);
        let status = match (violations.is_empty(), undecided) {
            (false, _) => "FAILED",
            (true, true) => "undecided",
            (true, false) => "ok",
        };
        writeln!(out, "  {key}: {status}, {operations} operations")?;
        for violation in violations {
            writeln!(out, "    {:?}: {}", violation.kind, violation.detail)?;
        }
    }
    Ok(())
}
