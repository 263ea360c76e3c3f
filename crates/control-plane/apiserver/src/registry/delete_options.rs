//! Parses and validates `metav1.DeleteOptions`.

use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::status::Status;

use crate::options::Query;

const IGNORE_READ_ERROR: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

/// `metav1.DeleteOptions`.
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    /// The grace period in seconds.
    pub grace_seconds: Option<i64>,
    /// `Orphan`, `Background` or `Foreground`.
    pub propagation: Option<String>,
    /// Uid the object must have.
    pub uid: Option<String>,
    /// Revision the object must have.
    pub resource_version: Option<String>,
    /// Whether this is a dry run.
    pub dry_run: bool,
    /// Remove the object even if it cannot be decoded (KEP-3926).
    pub ignore_read_error: bool,
}

impl DeleteOptions {
    /// Reads options from a decoded body (which wins) and the query.
    pub fn parse(body: Option<&Value>, query: &Query) -> Result<DeleteOptions, Status> {
        let field = |key: &str| body.and_then(|b| b.get(key)).filter(|v| !v.is_null());
        let text = |v: &Value| v.as_str().map(str::to_owned);
        let in_query = || query.has("orphanDependents").then(|| query.flag("orphanDependents"));
        let orphan = field("orphanDependents").and_then(Value::as_bool).or_else(in_query);
        let mut propagation = field("propagationPolicy").and_then(text);
        if propagation.is_none() && !query.get("propagationPolicy").is_empty() {
            propagation = Some(query.get("propagationPolicy").to_owned());
        }
        let mut errors = Vec::new();
        let at = Path::new("propagationPolicy");
        if let Some(policy) = &propagation {
            if orphan.is_some() {
                let detail = "orphanDependents and deletionPropagation cannot be both set";
                errors.push(Error::invalid(&at, policy.as_str(), detail));
            }
            if !matches!(policy.as_str(), "Orphan" | "Background" | "Foreground") {
                let known = ["Foreground", "Background", "Orphan", "nil"];
                errors.push(Error::not_supported(&at, policy.as_str(), &known));
            }
        }
        if !errors.is_empty() {
            return Err(Status::invalid("meta.k8s.io", "DeleteOptions", "", &errors));
        }
        let propagation = propagation.or(orphan.map(|o| if o { "Orphan" } else { "Background" }.to_owned()));
        let preconditions = field("preconditions");
        let precondition = |key: &str| preconditions.and_then(|p| p.get(key)).and_then(text);
        let dry_run = query.all("dryRun").any(|v| v == "All")
            || field("dryRun").and_then(Value::as_array).is_some_and(|l| l.iter().any(|v| v == "All"));
        Ok(DeleteOptions {
            grace_seconds: match field("gracePeriodSeconds").and_then(Value::as_i64) {
                Some(seconds) => Some(seconds),
                None => query.number("gracePeriodSeconds")?,
            },
            propagation,
            uid: precondition("uid"),
            resource_version: precondition("resourceVersion"),
            dry_run,
            ignore_read_error: field(IGNORE_READ_ERROR)
                .and_then(Value::as_bool)
                .unwrap_or_else(|| query.get(IGNORE_READ_ERROR) == "true"),
        })
    }
}
