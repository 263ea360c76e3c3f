//! The lists of series without data in docs/monitoring.md.

use super::server::{Prometheus, Selector};
use anyhow::{Context, Result};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/monitoring.md");

/// The series that the page excuses.
pub(super) struct Exceptions {
    /// They must have no data.
    pub(super) absent: Vec<Selector>,
    /// They have data only after an event that the test does not cause.
    pub(super) rare: Vec<Selector>,
}

impl Exceptions {
    pub(super) fn read(prometheus: &Prometheus) -> Result<Self> {
        let page = std::fs::read_to_string(PAGE)?;
        let list = |heading: &str| -> Result<Vec<Selector>> {
            let (_, section) = page.split_once(heading).with_context(|| format!("{PAGE} lacks {heading}"))?;
            let rows = section.lines().take_while(|line| !line.starts_with('#'));
            let cells = rows.filter_map(|line| line.strip_prefix('|')?.split('|').next());
            let mut selectors = Vec::new();
            for code in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
                selectors.extend(prometheus.selectors(code)?);
            }
            Ok(selectors)
        };
        Ok(Self {
            absent: list("## Series that isopod does not have")?,
            rare: list("## Series that appear after an event")?,
        })
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Selector> {
        self.absent.iter().chain(&self.rare)
    }

    pub(super) fn cover(&self, selector: &Selector) -> bool {
        self.entries().any(|entry| covers(entry, selector))
    }
}

/// The names of a metric's series end so.
pub(super) const SUFFIXES: [&str; 4] = ["", "_bucket", "_count", "_sum"];

/// Whether `selector` selects only series of a list's `entry`.
pub(super) fn covers(entry: &Selector, selector: &Selector) -> bool {
    selector.name.strip_prefix(&entry.name).is_some_and(|suffix| SUFFIXES.contains(&suffix))
        && entry.matchers.is_subset(&selector.matchers)
}
