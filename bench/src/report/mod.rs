//! Benchmark reports as text, JSON and HTML. All formats render the same [`summary`].

mod html;
mod plot;
pub(crate) mod summary;
mod text;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::Context;

use self::summary::Report;
use crate::load::Measured;
use crate::load::arguments::LoadArguments;

/// Prints the table, and writes the requested files.
pub(crate) fn write(load: &LoadArguments, measured: &[Measured]) -> anyhow::Result<()> {
    let report = Report::new(load, measured)?;
    let to_stdout = load.json.as_deref() == Some(Path::new("-"));
    if !to_stdout {
        std::io::stdout().lock().write_all(text::table(&report).as_bytes())?;
    }
    if let Some(path) = &load.html {
        create(path, |out| html::write(&report, out))?;
    }
    match &load.json {
        Some(_) if to_stdout => write_json(&report, &mut std::io::stdout().lock()),
        Some(path) => create(path, |out| write_json(&report, out)),
        None => Ok(()),
    }
}

/// Writes a report as one line.
fn write_json(report: &Report, out: &mut impl Write) -> anyhow::Result<()> {
    serde_json::to_writer(&mut *out, report)?;
    Ok(writeln!(out)?)
}

/// Writes a file.
fn create(path: &Path, write: impl FnOnce(&mut BufWriter<File>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let written = || {
        let mut out = BufWriter::new(File::create(path)?);
        write(&mut out)?;
        Ok(out.flush()?)
    };
    let written: anyhow::Result<()> = written();
    written.with_context(|| format!("write {}", path.display()))
}
