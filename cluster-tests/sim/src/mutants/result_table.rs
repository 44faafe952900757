//! The mutation test's result table: which check caught each mutant (a deliberately seeded bug), and after
//! how many seeds. A *control* row shows the result for the unmodified code.

use std::fmt;

use super::seed_search::SeedSearch;

/// One row of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The mutant's number, or 0 for the control.
    pub number: u8,
    /// The mutant's name.
    pub name: &'static str,
    /// The name of the simulation profile, which selects the faults and workloads. Its column is `plan`.
    pub profile: &'static str,
    /// The result of the seed search.
    pub search: SeedSearch,
    /// The number of seeds within which the mutant must be caught. `None` for the control, which must show no
    /// violation.
    pub seed_limit: Option<u64>,
}

impl Row {
    /// Whether the result is as required. A stuck simulation does not count as catching a mutant, because
    /// one that merely gets no CPU time looks the same.
    pub fn passed(&self) -> bool {
        let is_caught = self.search.caught.as_ref().is_some_and(|(_, kind)| kind != "stuck");
        match self.seed_limit {
            Some(seed_limit) => is_caught && self.search.seeds <= seed_limit,
            None => self.search.caught.is_none(),
        }
    }

    /// The names of the columns.
    pub fn header() -> impl fmt::Display {
        Line(["#", "mutant", "plan", "caught by", "seed", "seeds", "limit", ""])
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seed, kind) = match &self.search.caught {
            Some((seed, kind)) => (seed.to_string(), kind.as_str()),
            None => ("-".to_owned(), "-"),
        };
        let limit = self.seed_limit.map_or("none found".to_owned(), |limit| limit.to_string());
        let number = self.number.to_string();
        let verdict = if self.passed() { "ok" } else { "FAILED" };
        let seeds = self.search.seeds.to_string();
        Line([&number, self.name, self.profile, kind, &seed, &seeds, &limit, verdict]).fmt(f)
    }
}

/// A line's cells.
struct Line<'a>([&'a str; 8]);

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [number, name, profile, kind, seed, seeds, limit, verdict] = self.0;
        write!(
            f,
            "{number:>2}  {name:<26} {profile:<12} {kind:<28} {seed:>8} {seeds:>6} {limit:>10}  {verdict}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the row of a search that tried `seeds` seeds. Without a limit, it is the row of the control,
    /// which has no seeded bug.
    fn row(seed_limit: Option<u64>, seeds: u64, caught: bool) -> Row {
        let caught = caught.then(|| (seeds, "StaleRead".to_owned()));
        Row {
            number: 4,
            name: "skip-read-round",
            profile: "all",
            search: SeedSearch { first: 1, seeds, caught },
            seed_limit,
        }
    }

    #[test]
    fn mutant_must_be_caught_within_its_limit_and_control_never() {
        assert!(row(Some(20), 20, true).passed());
        assert!(!row(Some(20), 21, true).passed());
        assert!(!row(Some(20), 20, false).passed());
        assert!(row(None, 20, false).passed());
        assert!(!row(None, 20, true).passed());
    }

    #[test]
    fn stuck_simulation_catches_no_mutant() {
        let mut stuck = row(Some(20), 1, true);
        stuck.search.caught = Some((1, "stuck".to_owned()));
        assert!(!stuck.passed());
    }

    #[test]
    fn columns_align_with_the_header() {
        let line = row(Some(20), 7, true).to_string();
        let at = |text: &str, needle: &str| text.find(needle).unwrap();
        assert_eq!(at(&Row::header().to_string(), "caught by"), at(&line, "StaleRead"), "{line}");
        assert!(line.ends_with("20  ok"), "{line}");
    }
}
