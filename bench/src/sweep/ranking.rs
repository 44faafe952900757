//! Orders the results of a sweep, worst first.

use serde_json::{Value, json};

use super::case::Trial;
use super::measure::Cost;
use crate::result_table::Table;

const COLUMNS: [&str; 8] = ["case", "interface", "size", "groups", "cpu_us", "wall_us", "entries", "syncs"];

/// The result of a trial on one cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) trial: Trial,
    pub(super) groups: u32,
    pub(super) quorate: Cost,
    /// `None` if Valkey lacks the feature.
    pub(super) valkey: Option<Cost>,
}

impl Row {
    fn ratio(&self) -> Option<f64> {
        self.valkey.map(|valkey| self.quorate.cpu_us / valkey.cpu_us)
    }

    /// Returns a cell for each of [`COLUMNS`].
    fn cells(&self) -> Vec<Value> {
        let Self { trial, groups, quorate, .. } = self;
        let mut cells =
            vec![json!(trial.case.name), json!(trial.interface.name()), json!(trial.size), json!(groups)];
        cells.extend([quorate.cpu_us, quorate.wall_us].map(whole));
        cells.extend([quorate.entries, quorate.syncs].map(Value::from));
        cells
    }
}

fn whole(us: f64) -> Value {
    json!(us.round() as u64)
}

/// Returns the rows that have a ratio, ordered by it, and the other rows, ordered by their CPU time.
pub(super) fn tables(version: &str, mut rows: Vec<Row>) -> [Table; 2] {
    let badness = |row: &Row| row.ratio().unwrap_or(row.quorate.cpu_us);
    rows.sort_by(|a, b| badness(b).total_cmp(&badness(a)));

    let title = format!("Cost of one operation, and its CPU time as a multiple of Valkey's ({version})");
    let mut compared = Table::new(title, COLUMNS.into_iter().chain(["valkey_cpu_us", "ratio"]));
    let mut alone = Table::new("Cost of one operation that Valkey lacks", COLUMNS);
    for row in rows {
        let mut cells = row.cells();
        if let Some(valkey) = row.valkey {
            cells.extend([whole(valkey.cpu_us), json!(row.ratio())]);
            compared.row(cells);
        } else {
            alone.row(cells);
        }
    }
    [compared, alone]
}
