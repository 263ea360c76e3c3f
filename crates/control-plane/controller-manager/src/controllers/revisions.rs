//! The live read that StatefulSets and DaemonSets make before they create a ControllerRevision.
//!
//! The cache may still show a revision with the owner that orphaned it. A second revision for the same template would
//! get another hash and restart every pod.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::view::apps::ControllerRevision;
use isopod_api::view::meta::LabelSelector;
use isopod_controller_manager_core::plan::{ApiError, Plan, Resource, Write};

use crate::request;

/// When to look again if the API server has a revision that the cache lacks: the cache may never report it.
const RECHECK: Duration = Duration::from_secs(1);

/// The plan that `decide` makes from the cached revisions or, if that would create one, from the live revisions.
pub(super) async fn confirm(
    client: &isopod_client::Client,
    namespace: &str,
    selector: &LabelSelector,
    cached: Vec<Arc<ControllerRevision>>,
    decide: impl Fn(Vec<Arc<ControllerRevision>>) -> Plan,
) -> Result<Plan, ApiError> {
    let plan = decide(cached);
    if !creates_revision(&plan) {
        return Ok(plan);
    }
    let mut plan = decide(list(client, namespace, selector).await?);
    if !creates_revision(&plan) {
        plan.requeue(RECHECK);
    }
    Ok(plan)
}

fn creates_revision(plan: &Plan) -> bool {
    plan.actions().any(|action| {
        matches!(&action.write, Write::Create { target, .. } if target.resource == Resource::of::<ControllerRevision>())
    })
}

/// Lists the revisions of a namespace that have the selector's `matchLabels`, whoever controls them.
async fn list(
    client: &isopod_client::Client,
    namespace: &str,
    selector: &LabelSelector,
) -> Result<Vec<Arc<ControllerRevision>>, ApiError> {
    let terms: Vec<String> =
        selector.match_labels().iter().map(|(key, value)| format!("{key}={value}")).collect();
    let found = request::list(client, namespace, &[("labelSelector", terms.join(","))]).await?;
    Ok(found.into_iter().map(Arc::new).collect())
}
