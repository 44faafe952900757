//! Mutation testing: the simulator must catch each deliberately seeded bug (mutant) within a given number
//! of seeds. This shows that simulations can fail, so that a passing one means something.
//!
//! The bugs are defined in `quorate_primitives::mutants`. Each is searched for under a *profile*, a choice
//! of faults and workloads. As a control, the unmodified code runs for as many seeds and must show no
//! violation.

mod cases;
mod result_table;
mod seed_search;

use std::io::Write;
use std::path::PathBuf;

pub use cases::Case;
use quorate_primitives::mutants;
use quorate_primitives::mutants::Mutant;
pub use result_table::Row;
pub use seed_search::{CaughtBy, SeedSearch, search_seeds};

use crate::profiles::Profile;
use crate::{Options, Violation, run_in_subprocess};

/// The name of the control row, which has no mutant.
const CONTROL: &str = "(none)";

/// The parameters of a mutation test.
#[derive(Debug, Clone)]
pub struct MutationTest {
    /// The `cluster-tests` executable, which runs each seed.
    pub binary: PathBuf,
    /// The directory for the histories of the seeds that fail.
    pub keep: PathBuf,
    /// The mutants to run; all if empty.
    pub mutants: Vec<Mutant>,
    /// Maximum number of seeds per mutant. Defaults to the mutant's own limit.
    pub seeds: Option<u64>,
    /// The first seed.
    pub first: u64,
    /// How long faults are injected per run, in simulated seconds. By default it is derived from the seed.
    pub seconds: Option<u64>,
    /// Number of seeds to run in parallel.
    pub jobs: usize,
}

impl MutationTest {
    /// Runs each mutant, then the control for as many seeds as the hardest mutant needed, printing a table
    /// row for each. Returns whether every mutant was caught in time and the control passed.
    ///
    /// # Errors
    /// If a mutant is in code that is not simulated, or the table could not be printed.
    pub fn run(&self, out: &mut impl Write) -> anyhow::Result<bool> {
        if let Some(mutant) = self.mutants.iter().find(|&mutant| cases::NOT_SIMULATED.contains(mutant)) {
            anyhow::bail!("the simulator has no workload for {mutant}; see cluster-tests/README.md");
        }
        writeln!(out, "{}", Row::header())?;
        let mut rows = Vec::new();
        for case in cases::CASES.iter().filter(|case| self.is_selected(case.mutant)) {
            let row = self.run_case(case);
            writeln!(out, "{row}")?;
            rows.push(row);
        }
        for control in self.controls(&rows) {
            writeln!(out, "{control}")?;
            rows.push(control);
        }
        Ok(rows.iter().all(Row::passed))
    }

    fn options(&self, profile: Profile) -> Options {
        Options { profile, seconds: self.seconds, ..Options::default() }
    }

    fn is_selected(&self, mutant: Mutant) -> bool {
        self.mutants.is_empty() || self.mutants.contains(&mutant)
    }

    fn run_case(&self, case: &Case) -> Row {
        let seeds_max = self.seeds.unwrap_or(case.seed_limit);
        let options = self.options(case.profile);
        let search = search_seeds(self.first, seeds_max, self.jobs, |seed| {
            self.run_seed(Some(case.mutant), seed, &options)
        });
        let number = case.mutant.number();
        let name = case.mutant.name();
        Row { number, name, profile: case.profile.name(), search, seed_limit: Some(case.seed_limit) }
    }

    /// Runs the unmodified code under each profile used, for as many seeds as its hardest mutant needed.
    fn controls(&self, rows: &[Row]) -> Vec<Row> {
        let used = cases::PROFILES.iter().filter_map(|&profile| {
            let seeds =
                rows.iter().filter(|row| row.profile == profile.name()).map(|row| row.search.seeds).max()?;
            let options = self.options(profile);
            let search =
                search_seeds(self.first, seeds, self.jobs, |seed| self.run_seed(None, seed, &options));
            Some(Row { number: 0, name: CONTROL, profile: profile.name(), search, seed_limit: None })
        });
        used.collect()
    }

    /// Simulates one seed and returns the kind of violation, if any. A seed that cannot be run counts as
    /// stuck, which fails both a mutant and a control.
    fn run_seed(&self, mutant: Option<Mutant>, seed: u64, options: &Options) -> Option<CaughtBy> {
        match mutants::with(mutant, || run_in_subprocess(&self.binary, seed, options, &self.keep)) {
            Ok(outcome) => outcome.violation.map(|violation| kind_of(&violation)),
            Err(_) => Some("stuck".to_owned()),
        }
    }
}

/// The name of the violated invariant, or the history checker's first finding.
fn kind_of(violation: &Violation) -> CaughtBy {
    let found = violation.detail.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
    match violation.kind.as_str() {
        "history" => format!("history: {found}"),
        kind => kind.to_owned(),
    }
}
