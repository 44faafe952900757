//! `LATENCY`: the latency spikes of this node, and the latency distribution of each command.

use bytes::Bytes;
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::protocol::Value;

use super::{Call, help, subcommand_error};
use crate::limits::LATENCY_GRAPH_LINES;
use crate::metrics::info_counters::CommandStats;
use crate::metrics::latency_spikes::{Spike, SpikeHistory};
use crate::reply::quoted;

/// The only event. Redis's others, such as `fork`, measure work that blocks its single thread.
const EVENT: &str = "command";

const HELP: &[&str] = &[
    "DOCTOR",
    "    Return a report on the latency spikes.",
    "GRAPH <event>",
    "    Return a graph of the latency spikes of <event>.",
    "HISTOGRAM [<command> ...]",
    "    Return the cumulative latency distribution of these commands, or of all.",
    "HISTORY <event>",
    "    Return the time and the latency of each spike of <event>.",
    "LATEST",
    "    Return the latest spike of each event.",
    "RESET [<event> ...]",
    "    Discard the spikes of these events, or of all.",
];

pub(super) fn run(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    let spikes = &call.shared.latency_spikes;
    let history_of = |event: &Bytes| if event == EVENT { spikes.history() } else { SpikeHistory::default() };

    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"doctor", []) => Value::Verbatim(report(&spikes.history(), spikes.threshold_ms())),
        (b"graph", [event]) => graph(&history_of(event)).map_or_else(
            || Value::err(format_args!("No samples available for event '{}'", quoted(event))),
            Value::Verbatim,
        ),
        (b"histogram", names) => histograms(call, names),
        (b"history", [event]) => {
            let sample =
                |spike: &Spike| Value::Array(vec![Value::count(spike.at_s), Value::count(spike.latency_ms)]);
            Value::Array(history_of(event).spikes.iter().map(sample).collect())
        }
        (b"latest", []) => {
            let SpikeHistory { spikes, max_ms } = spikes.history();
            let latest = spikes.back().map(|spike| {
                let numbers = [spike.at_s, spike.latency_ms, max_ms].map(Value::count);
                Value::Array([Value::text(EVENT)].into_iter().chain(numbers).collect())
            });
            Value::Array(latest.into_iter().collect())
        }
        (b"reset", events) => {
            let is_selected = events.is_empty() || events.iter().any(|event| is_keyword(event, EVENT));
            Value::flag(is_selected && spikes.reset())
        }
        (b"help", []) => help("LATENCY", HELP),
        _ => subcommand_error("LATENCY", subcommand),
    }
}

fn histograms(call: &Call<'_>, names: &[Bytes]) -> Value {
    let is_requested = |name: &str| names.is_empty() || names.iter().any(|other| is_keyword(other, name));
    let commands = call.shared.metrics.commands_since_reset();
    let called = commands.into_iter().filter(|(name, stats)| stats.calls > 0 && is_requested(name));
    Value::Map(called.map(|(name, stats)| (Value::text(name), histogram(&stats))).collect())
}

/// Returns the upper bound of each bucket that is not empty, with the number of calls up to that bound. The
/// bound of bucket `i` is 2^`i` µs.
fn histogram(stats: &CommandStats) -> Value {
    let mut buckets = Vec::new();
    let mut calls = 0;
    for (power, count) in stats.latencies.iter().enumerate().filter(|(_, count)| **count > 0) {
        calls += count;
        buckets.push((Value::Int(1 << power), Value::count(calls)));
    }
    Value::Map(vec![
        (Value::text("calls"), Value::count(calls)),
        (Value::text("histogram_usec"), Value::Map(buckets)),
    ])
}

/// Draws a column for each spike, the oldest on the left. Returns `None` if there is none.
fn graph(SpikeHistory { spikes, max_ms }: &SpikeHistory) -> Option<String> {
    let latencies = || spikes.iter().map(|spike| spike.latency_ms);
    let low = latencies().min()?;
    let high = latencies().max()?;
    let mut text = format!("{EVENT} - high {high} ms, low {low} ms (all time high {max_ms} ms)\n");
    for line in (0..LATENCY_GRAPH_LINES).rev() {
        text.extend(latencies().map(|ms| if ms * LATENCY_GRAPH_LINES > line * high { '#' } else { ' ' }));
        text.push('\n');
    }
    Some(text)
}

fn report(SpikeHistory { spikes, max_ms }: &SpikeHistory, threshold_ms: u64) -> String {
    match (spikes.len() as u64, threshold_ms) {
        (0, 0) => {
            "Latency monitoring is disabled. Enable it with CONFIG SET latency-monitor-threshold <ms>.\n"
                .to_owned()
        }
        (0, _) => format!("No command on this node has taken {threshold_ms} ms or more.\n"),
        (count, _) => {
            let average_ms = spikes.iter().map(|spike| spike.latency_ms).sum::<u64>() / count;
            format!(
                "{EVENT}: {count} latency spikes (average {average_ms} ms). Worst all time event {max_ms} ms.\n\
                 SLOWLOG GET shows the commands, and `quorate slowlog` shows where they spent their time.\n"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graph_has_a_column_for_each_spike() {
        let spikes = [100, 400, 200].map(|latency_ms| Spike { at_s: 0, latency_ms }).into();
        let expected = "command - high 400 ms, low 100 ms (all time high 500 ms)\n # \n # \n ##\n###\n";
        assert_eq!(graph(&SpikeHistory { spikes, max_ms: 500 }).as_deref(), Some(expected));
        assert_eq!(graph(&SpikeHistory::default()), None);
    }
}
