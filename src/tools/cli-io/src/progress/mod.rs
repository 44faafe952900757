//! Progress of long-running commands, on stderr: a bar on a terminal, and periodic lines otherwise.
//!
//! A command only updates counters. A separate thread reports them, so that reports continue while the
//! command blocks on a file or waits for the cluster.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use serde_json::json;

use crate::output::{Format, stderr};
use crate::text_format::format_bytes;

/// How often the reporting thread samples the counters.
const TICK: Duration = Duration::from_millis(100);
/// A phase that ends sooner shows no bar.
const BAR_DELAY: Duration = Duration::from_millis(500);
/// The time before the first line, and between lines.
const LINE_INTERVAL: Duration = Duration::from_secs(3);
/// The rate is averaged over this period, which spans several batches or replica moves.
const RATE_WINDOW: Duration = Duration::from_secs(30);

/// The bar that is on the screen. It is global because stderr is.
static VISIBLE_BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Hides the bar, if there is one, while `write` writes to the terminal. Calls must not be nested.
pub fn suspend<T>(write: impl FnOnce() -> T) -> T {
    match &*VISIBLE_BAR.lock() {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

/// The unit in which a phase is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Bytes, shown with a binary prefix.
    Bytes,
    /// Keys.
    Keys,
    /// The moves of a rebalancing plan.
    Moves,
    /// Replicas.
    Replicas,
    /// Slots.
    Slots,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Keys => "keys",
            Self::Moves => "moves",
            Self::Replicas => "replicas",
            Self::Slots => "slots",
        }
    }
}

/// The counters of one phase. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Counter(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    done: AtomicU64,
    /// Zero if the total is unknown.
    total: AtomicU64,
    detail: Mutex<String>,
}

impl Counter {
    /// Adds to the completed work.
    pub fn add(&self, count: u64) {
        self.0.done.fetch_add(count, Ordering::Relaxed);
    }

    /// Sets the completed work.
    pub fn set_done(&self, done: u64) {
        self.0.done.store(done, Ordering::Relaxed);
    }

    /// Sets the total work.
    pub fn set_total(&self, total: u64) {
        self.0.total.store(total, Ordering::Relaxed);
    }

    /// Tracks a plan that may change: a shorter plan counts as progress, and a longer one raises the total.
    pub fn set_remaining(&self, remaining: u64) {
        let done = self.done().max(self.0.total.load(Ordering::Relaxed).saturating_sub(remaining));
        self.set_total(done + remaining);
        self.set_done(done);
    }

    /// Describes the current step.
    pub fn set_detail(&self, detail: &str) {
        detail.clone_into(&mut self.0.detail.lock());
    }

    /// Wraps a reader, and counts the bytes that are read from it.
    pub fn reader<R: Read>(&self, inner: R) -> CountingReader<R> {
        CountingReader { inner, counter: self.clone() }
    }

    fn done(&self) -> u64 {
        self.0.done.load(Ordering::Relaxed)
    }

    /// Returns the total work, if it is known. It is raised to the completed work, because a source may
    /// grow while it is read.
    fn total(&self) -> Option<u64> {
        let total = self.0.total.load(Ordering::Relaxed);
        (total > 0).then(|| total.max(self.done()))
    }
}

/// A reader that adds the bytes that it returns to a [`Counter`].
#[derive(Debug)]
pub struct CountingReader<R> {
    inner: R,
    counter: Counter,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|len| self.counter.add(*len as u64))
    }
}

/// Reports one phase of a command until it is dropped. Only one may exist at a time.
#[derive(Debug)]
pub struct Progress {
    /// The counts that are shown. Other tasks update a clone.
    pub counter: Counter,
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Progress {
    /// Starts showing the progress of a phase, until the result is dropped.
    pub fn start(format: Format, phase: &'static str, unit: Unit) -> Self {
        // The target is hidden if stderr is not a terminal, or is one that cannot move its cursor.
        let terminal = ProgressDrawTarget::stderr();
        let sink = if terminal.is_hidden() {
            Sink::Lines { format, write: Box::new(stderr), next: LINE_INTERVAL }
        } else {
            Sink::Bar { bar: ProgressBar::with_draw_target(None, terminal), is_visible: false }
        };
        let mut reporter = Reporter::new(phase, unit, sink);
        let counter = reporter.counter.clone();
        let started = Instant::now();
        let (stop, stopped) = mpsc::channel();
        let report = move || {
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                reporter.tick(started.elapsed());
            }
        };
        // Without the thread the command still works, only silently.
        let thread = thread::Builder::new().name("progress".into()).spawn(report).ok();
        Self { counter, stop, thread }
    }

    /// Sets the total work.
    pub fn with_total(self, total: u64) -> Self {
        self.counter.set_total(total);
        self
    }
}

impl Drop for Progress {
    /// Waits until the bar is erased, so that the command's result starts on an empty line.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The destination of reports. `next` is the elapsed time at which the next line is due.
enum Sink {
    Bar { bar: ProgressBar, is_visible: bool },
    Lines { format: Format, write: Box<dyn FnMut(&str) + Send>, next: Duration },
}

/// Builds progress reports from the counters, and sends them to the sink. The caller supplies the time.
struct Reporter {
    phase: &'static str,
    unit: Unit,
    counter: Counter,
    sink: Sink,
    /// The elapsed time and the count at each tick within [`RATE_WINDOW`].
    samples: VecDeque<(Duration, u64)>,
}

impl Reporter {
    fn new(phase: &'static str, unit: Unit, sink: Sink) -> Self {
        Self { phase, unit, counter: Counter::default(), sink, samples: [(Duration::ZERO, 0)].into() }
    }

    fn tick(&mut self, elapsed: Duration) {
        let report = self.sample(elapsed);
        match &mut self.sink {
            Sink::Bar { bar, is_visible } if elapsed >= BAR_DELAY => {
                let mut visible = VISIBLE_BAR.lock();
                (*visible, *is_visible) = (Some(bar.clone()), true);
                report.draw(bar);
            }
            Sink::Lines { format, write, next } if elapsed >= *next => {
                *next = elapsed + LINE_INTERVAL;
                write(&report.line(*format));
            }
            Sink::Bar { .. } | Sink::Lines { .. } => {}
        }
    }

    fn sample(&mut self, elapsed: Duration) -> Report {
        while self.samples.get(1).is_some_and(|(at, _)| *at + RATE_WINDOW <= elapsed) {
            self.samples.pop_front();
        }
        let (since, before) = self.samples.front().copied().unwrap_or_default();
        let done = self.counter.done();
        self.samples.push_back((elapsed, done));
        Report {
            phase: self.phase,
            unit: self.unit,
            done,
            total: self.counter.total(),
            rate: done.saturating_sub(before) as f64 / (elapsed - since).max(TICK).as_secs_f64(),
            elapsed,
            detail: self.counter.0.detail.lock().clone(),
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if let Sink::Bar { bar, is_visible: true } = &self.sink {
            let mut visible = VISIBLE_BAR.lock();
            bar.finish_and_clear();
            *visible = None;
        }
    }
}

/// The state of a phase at one time.
struct Report {
    phase: &'static str,
    unit: Unit,
    done: u64,
    total: Option<u64>,
    /// In units per second.
    rate: f64,
    elapsed: Duration,
    detail: String,
}

impl Report {
    fn remaining_seconds(&self) -> Option<u64> {
        let remaining = self.total?.saturating_sub(self.done);
        (self.rate > 0.0).then(|| (remaining as f64 / self.rate).ceil() as u64)
    }

    fn draw(&self, bar: &ProgressBar) {
        let template =
            if self.total.is_some() { "{prefix} [{bar:20}] {wide_msg}" } else { "{prefix}: {wide_msg}" };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_prefix(self.phase);
        bar.set_message(self.text());
        bar.update(|state| {
            state.set_len(self.total.unwrap_or(0));
            state.set_pos(self.done);
        });
    }

    fn line(&self, format: Format) -> String {
        if format != Format::Json {
            return format!("{}: {}\n", self.phase, self.text());
        }
        let progress = json!({
            "phase": self.phase,
            "unit": self.unit.name(),
            "done": self.done,
            "total": self.total,
            "per_second": (self.rate * 100.0).round() / 100.0,
            "elapsed_seconds": self.elapsed.as_secs(),
            "remaining_seconds": self.remaining_seconds(),
            "detail": (!self.detail.is_empty()).then_some(&self.detail),
        });
        format!("{}\n", json!({ "progress": progress }))
    }

    fn text(&self) -> String {
        if self.done == 0 && self.total.is_none() && !self.detail.is_empty() {
            return self.detail.clone();
        }

        let is_bytes = self.unit == Unit::Bytes;
        let amount = |count: u64| if is_bytes { format_bytes(count) } else { count.to_string() };
        let unit = if is_bytes { String::new() } else { format!(" {}", self.unit.name()) };
        let mut text = match self.total {
            Some(total) => {
                let percent = u128::from(self.done) * 100 / u128::from(total);
                format!("{percent}% {}/{}{unit}", amount(self.done), amount(total))
            }
            None => format!("{}{unit}", amount(self.done)),
        };

        if is_bytes || self.rate >= 10.0 {
            text += &format!(", {}{unit}/s", amount(self.rate.round() as u64));
        } else {
            text += &format!(", {:.2}{unit}/s", self.rate);
        }
        if let Some(seconds) = self.remaining_seconds() {
            text += &format!(", {} left", format_seconds(seconds));
        }
        if !self.detail.is_empty() {
            text += &format!(" ({})", self.detail);
        }

        text
    }
}

fn format_seconds(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        _ => format!("{}h {}m", seconds / 3600, seconds % 3600 / 60),
    }
}

#[cfg(test)]
mod tests;
