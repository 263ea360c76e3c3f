//! Errors of an HPA pass. The messages match upstream's, and appear in conditions and events.

use std::sync::Arc;

use crate::plan::ApiError;

/// Why a metrics query has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MetricsError {
    /// The entry of `spec.metrics` has an unknown type.
    #[error("unknown metric source")]
    UnknownSource,
    /// API discovery failed for the object that the metric describes.
    #[error(transparent)]
    Discovery(Arc<dyn std::error::Error + Send + Sync>),
    /// No resource serves the kind of the object that the metric describes.
    #[error(
        "unable to fetch metrics from custom metrics API: unable to map kind {kind}{}{group} to resource: no matches \
         for kind \"{kind}\" in group \"{group}\"",
        if group.is_empty() { "" } else { "." }
    )]
    UnmappedKind {
        /// The object's API group.
        group: String,
        /// The object's kind.
        kind: String,
    },
    /// The request to the metrics API failed.
    #[error("unable to fetch metrics from {api} metrics API: {error}")]
    Fetch {
        /// `resource`, `custom` or `external`.
        api: &'static str,
        /// The API server's error.
        error: ApiError,
    },
    /// A built-in metric describes a Service that does not exist, or whose clients pass no proxy.
    #[error("the Service does not exist or has no cluster IP")]
    NoClusterIp,
    /// A built-in metric has a selector.
    #[error("the built-in metrics of a Service have no labels to select")]
    NoLabels,
    /// A query for one object returned this many results.
    #[error(
        "unable to fetch metrics from custom metrics API: the custom metrics API server returned {0} results when we \
         asked for exactly one"
    )]
    NotExactlyOne(usize),
    /// This metrics API returned an empty list.
    #[error("no metrics returned from {0} metrics API")]
    Empty(&'static str),
    /// The metric was not queried.
    #[error("no metrics returned")]
    NotQueried,
    /// A per-pod metric has a single value.
    #[error("got one value for all pods")]
    ExpectedSamples,
    /// An object or external metric has per-pod values.
    #[error("got values of pods")]
    ExpectedValue,
}

/// Why the selector in the target's scale cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ScaleSelectorError {
    /// The scale has no selector.
    #[error("selector is required")]
    Missing,
    /// The selector does not parse.
    #[error("couldn't convert selector into a corresponding internal selector object: {0}")]
    Invalid(isopod_api::selector::Error),
}

/// Why the metrics yield no replica count.
#[derive(Debug, thiserror::Error)]
pub(super) enum ComputeError {
    #[error(transparent)]
    Selector(ScaleSelectorError),
    #[error("pods by selector {selector} are controlled by multiple HPAs: [{}]", .autoscalers.join(" "))]
    AmbiguousSelector { selector: String, autoscalers: Vec<String> },
    #[error("invalid metrics ({failed} invalid out of {total}), first error is: {first}")]
    InvalidMetrics { failed: usize, total: usize, first: String },
}
