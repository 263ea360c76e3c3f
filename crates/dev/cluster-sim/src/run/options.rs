//! What a run overlooks and prints. Printing does not change its course.

use serde::{Deserialize, Serialize};

use crate::checks::Violation;

/// The options of a run.
#[derive(Clone, Debug, Default, clap::Args, Serialize, Deserialize)]
pub struct Options {
    /// Overlook the rules whose names start with this.
    #[arg(long, value_name = "RULE")]
    pub ignore: Vec<String>,
    /// Print each step, write, failed request, container, fault and Warning Event.
    #[arg(long)]
    pub trace: bool,
    /// Print the components' logs, such as `info` or `warn,isopod_kubelet=debug`.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Print the objects of this kind at the end.
    #[arg(long, value_name = "KIND")]
    pub dump: Vec<String>,
}

impl Options {
    /// Whether the run goes on after this violation.
    pub fn ignores(&self, violation: &Violation) -> bool {
        self.ignore.iter().any(|prefix| violation.rule.starts_with(prefix))
    }
}
