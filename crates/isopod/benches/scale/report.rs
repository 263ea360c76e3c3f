//! Prints each figure as soon as it is measured, and compares two runs.

use anyhow::Result;

struct Figure {
    name: String,
    value: f64,
    unit: &'static str,
    /// The budget as a multiple by which upstream's value is larger.
    ratio_budget: Option<u32>,
}

/// The figures of one run.
pub(crate) struct Report {
    figures: Vec<Figure>,
    /// Budgets hold only for `isopod server` at full size.
    has_budgets: bool,
    failures: usize,
}

fn number(value: f64) -> String {
    let decimals = match value.abs() {
        size if size >= 100.0 || value.fract() == 0.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 0.1 => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

impl Report {
    pub(crate) fn new(has_budgets: bool) -> Self {
        Self { figures: Vec::new(), has_budgets, failures: 0 }
    }

    pub(crate) fn add(&mut self, name: impl Into<String>, value: f64, unit: &'static str) {
        self.add_with_budget(name, value, unit, None);
    }

    pub(crate) fn add_with_budget(
        &mut self,
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
        budget: Option<f64>,
    ) {
        let name = name.into();
        let budget = budget.filter(|_| self.has_budgets).map(|budget| {
            format!("budget {}{}", number(budget), if value > budget { ", missed" } else { "" })
        });
        let line = format!("  {name:<58}{:>10} {unit:<6}{}", number(value), budget.unwrap_or_default());
        println!("{}", line.trim_end());
        self.figures.push(Figure { name, value, unit, ratio_budget: None });
    }

    /// Adds a figure whose budget is relative to upstream's value.
    pub(crate) fn add_with_ratio(&mut self, name: &str, value: f64, unit: &'static str, times: u32) {
        self.add(name, value, unit);
        if let Some(figure) = self.figures.last_mut() {
            figure.ratio_budget = self.has_budgets.then_some(times);
        }
    }

    /// Records the outcome of a phase, so that the next one can run after a failure.
    pub(crate) fn check(&mut self, phase: &str, result: Result<()>) {
        if let Err(error) = result {
            println!("  FAILED {phase}: {error:#}");
            self.failures += 1;
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.failures > 0
    }

    /// Prints the figures that both runs have.
    pub(crate) fn compare(&self, upstream: &Report, divisor: usize) {
        println!("\n{:<60}{:>10}{:>10}{:>16}", format!("at 1/{divisor}"), "isopod", "upstream", "ratio");
        for Figure { name, value, unit, ratio_budget } in &self.figures {
            let Some(theirs) = upstream.figures.iter().find(|figure| figure.name == *name) else { continue };
            let ratio = match *value > 0.0 && theirs.value > 0.0 {
                true => format!("{:.1}×", theirs.value / value),
                false => String::new(),
            };
            let budget = ratio_budget.map(|times| format!("   budget {times}×")).unwrap_or_default();
            let (ours, theirs) = (number(*value), number(theirs.value));
            let line = format!("  {name:<58}{ours:>10}{theirs:>10} {unit:<6}{ratio:>9}{budget}");
            println!("{}", line.trim_end());
        }
    }
}
