//! How fast a node moves bytes: the built-in runtime beside containerd, both under the kubelet of `isopod server`.
//!
//! The arguments `pulls` and `streams` select the tables. With the names of rows, only those run: `gzip`, `zstd`, `files`,
//! `latency` and `neighbours`; `log`, `probes`, `exec` and `forward`. `alone` leaves out containerd, and a fraction such as
//! `1/5` scales the amounts of data.

mod images;
mod node;
mod pulls;
mod relay;
mod streams;

use anyhow::{Result, ensure};
use isopod_figures::{Table, Unit, number};
use node::{Node, Runtime};
use std::time::Instant;

/// The arguments that select this module.
pub(crate) const PARTS: [&str; 2] = ["pulls", "streams"];
const MEGABYTE: usize = 1_000_000;

/// Measures one scenario on each runtime, and reports it.
type Scenario = fn(&Options) -> Result<()>;

/// Each scenario with its part and its name.
const SCENARIOS: [(&str, &str, Scenario); 9] = [
    ("pulls", "gzip", pulls::gzip),
    ("pulls", "zstd", pulls::zstd),
    ("pulls", "files", pulls::small_files),
    ("pulls", "latency", pulls::latency),
    ("pulls", "neighbours", pulls::neighbours),
    ("streams", "log", streams::log),
    ("streams", "probes", streams::probes),
    ("streams", "exec", streams::exec),
    ("streams", "forward", streams::port_forward),
];

struct Options {
    /// Whether containerd is left out.
    is_alone: bool,
    /// The factor for amounts of data.
    scale: f64,
}

impl Options {
    fn scaled(&self, amount: usize) -> usize {
        (amount as f64 * self.scale).round().max(1.0) as usize
    }

    /// Runs `measure` on a new node with each runtime, so that nothing is left of another scenario.
    fn compare(&self, table: Table, measure: impl Fn(&Node) -> Result<Vec<Measurement>>) -> Result<()> {
        let on = |runtime| {
            let node = Node::start(runtime)?;
            measure(&node).inspect_err(|_| node.print_logs())
        };
        let built_in = on(Runtime::BuiltIn)?;
        let containerd = if self.is_alone { Vec::new() } else { on(Runtime::Containerd)? };
        for (index, own) in built_in.into_iter().enumerate() {
            let mut row = table.row(own.label).column("isopod", own.value, own.unit).at_most(own.at_most);
            if let Some(other) = containerd.get(index) {
                row = row.column("containerd 2.1", other.value, other.unit);
                if own.has_ratio {
                    row = row
                        .column("Ratio", other.value / own.value, Unit::Times)
                        .at_least(own.ratio_at_least);
                }
            }
            row.report();
        }
        Ok(())
    }
}

/// One runtime's figure for a row.
struct Measurement {
    label: String,
    value: f64,
    unit: Unit,
    has_ratio: bool,
    /// The budget for the built-in runtime's figure.
    at_most: Option<f64>,
    /// The budget for containerd's figure divided by the built-in runtime's.
    ratio_at_least: Option<f64>,
}

impl Measurement {
    /// A figure of which less is better.
    fn cost(label: impl Into<String>, value: f64, unit: Unit) -> Self {
        Self { label: label.into(), value, unit, has_ratio: true, at_most: None, ratio_at_least: None }
    }

    fn without_ratio(self) -> Self {
        Self { has_ratio: false, ..self }
    }

    fn at_most(self, limit: f64) -> Self {
        Self { at_most: Some(limit), ..self }
    }

    fn ratio_at_least(self, limit: f64) -> Self {
        Self { ratio_at_least: Some(limit), ..self }
    }
}

fn megabytes(bytes: usize) -> String {
    format!("{} MB", number((bytes as f64 / MEGABYTE as f64).round()))
}

#[allow(clippy::disallowed_methods, reason = "paces threads that have no async runtime")]
fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Runs the scenarios that the arguments select. It needs a sandbox.
pub(crate) fn measure(arguments: &[String]) -> Result<()> {
    let has = |word: &str| arguments.iter().any(|argument| argument == word);
    let of_parts = || SCENARIOS.iter().filter(|(part, ..)| has(part));
    let mut options = Options { is_alone: has("alone"), scale: 1.0 };
    for word in arguments.iter().filter(|word| !word.starts_with('-') && *word != "alone") {
        if let Some((numerator, denominator)) = word.split_once('/') {
            options.scale = numerator.parse::<f64>()? / denominator.parse::<f64>()?;
            ensure!(options.scale.is_finite() && options.scale > 0.0, "invalid scale {word}");
        } else {
            let is_known = of_parts().any(|(part, name, _)| word == part || word == name);
            ensure!(is_known, "the selected parts have no row {word}");
        }
    }
    let is_all = !of_parts().any(|(_, name, _)| has(name));
    of_parts().filter(|(_, name, _)| is_all || has(name)).try_for_each(|(.., scenario)| scenario(&options))
}
