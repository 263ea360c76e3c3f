//! `pods/eviction`: deletes a pod if its PodDisruptionBudget allows.

use std::sync::Arc;

use isopod_api::object::set_condition;
use isopod_api::release::changes::requests::{
    EVICTION_QUOTES_BUDGET_CONDITION, FORBIDDEN_EVICTION_HAS_CAUSE,
};
use isopod_api::selector::LabelSelector;
use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodPhase};
use isopod_api::view::policy::{
    Eviction, PodDisruptionBudget, PodDisruptionBudgetStatus, UnhealthyPodEvictionPolicyType,
};
use isopod_api::{Value, json};
use isopod_rules::pod::{is_ready, is_terminal};

use crate::body::RequestBody;
use crate::context::{Ctx, timestamp};
use crate::layers::{Objects as _, Operation};
use crate::options::WriteOptions;
use crate::registry::Resource;
use crate::registry::contention::time_left;
use crate::registry::decode::{decode_kind, media, read_body};
use crate::registry::delete_options::DeleteOptions;
use crate::registry::write::{Manager, Part, Write};
use crate::respond::HandlerResult;
use crate::server::ApiServer;
use crate::type_meta;

/// Maximum `disruptedPods` of a PDB before the disruption controller must catch up.
const DISRUPTED_PODS_MAX: usize = 2000;
/// The condition of a PDB.
const ALLOWED: &str = "DisruptionAllowed";
const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";
const REFUSES: &str = "does not allow evicting pods currently";

/// Serves a POST of an Eviction.
pub(super) async fn serve(
    server: &ApiServer,
    ctx: &Arc<Ctx>,
    resource: &Arc<Resource>,
    body: RequestBody,
) -> HandlerResult {
    let mut options = WriteOptions::parse(&ctx.query, "CreateOptions", false)?;
    let facts = isopod_api::facts::builtin().kind("policy", "v1", "Eviction");
    let schema = &facts.ok_or_else(|| Status::internal("no Eviction"))?.schema;
    let bytes = read_body(body).await?;
    let media = media(ctx)?;
    // Drain tools still send the beta version, which has the same fields.
    let is_beta =
        isopod_api::codec::peek(&bytes, media).is_ok_and(|(version, _)| version == "policy/v1beta1");
    let gvk = ("policy", if is_beta { "v1beta1" } else { "v1" }, "Eviction");
    let mut eviction = decode_kind(ctx, &bytes, media, schema, gvk, options.field_validation)?;
    type_meta::set_api_version(&mut eviction, "policy/v1");
    if eviction.metadata().name() != ctx.info.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    let manager = Manager::nobody();
    server.write(ctx, resource, &options, &manager).admit_passing(Operation::Create, &mut eviction).await?;
    let mut delete = DeleteOptions::parse(Eviction::of(&eviction).delete_options().if_set(), &ctx.query)?;
    delete.dry_run |= options.dry_run;
    options.dry_run = delete.dry_run;
    let write = Write { admission: &[], ..server.write(ctx, resource, &options, &manager) };
    while evict(server, &write, &delete).await? == Attempt::PodChanged {
        time_left(ctx.deadline)?;
    }
    super::success(ctx, resource)
}

#[derive(PartialEq, Eq)]
enum Attempt {
    Evicted,
    /// The pod changed after its eviction was found to be exempt from the PDB.
    PodChanged,
}

async fn evict(server: &ApiServer, write: &Write<'_>, asked: &DeleteOptions) -> Result<Attempt, Status> {
    let (ctx, namespace, name) = (write.ctx, write.namespace, write.name);
    let pod = server.objects.get_latest("", "pods", namespace, name).await?;
    let pod = pod.ok_or_else(|| write.resource.not_found(name))?;
    write.check_preconditions(&pod, asked)?;
    let pod = Pod::from_json(pod);
    let budget = if ignores_budget(&pod) { None } else { budget_of(server, &pod).await? };
    // A pod that is exempt because it is pending or not ready may stop being so at any moment.
    let exempt_for_now = match &budget {
        Some(budget) => !take(server, ctx, &pod, budget, asked.dry_run).await?,
        None => pod.status().phase() == PodPhase::Pending && !pod.metadata().deletion_timestamp().is_set(),
    };
    // Delete only the version of the pod that was checked.
    let mut delete = DeleteOptions { uid: Some(pod.metadata().uid().to_owned()), ..asked.clone() };
    if exempt_for_now {
        delete.resource_version = Some(pod.metadata().resource_version().to_owned());
    }
    match mark_and_delete(write, delete).await {
        Err(status) if status.code == 409 => Ok(Attempt::PodChanged),
        result => result.map(|()| Attempt::Evicted),
    }
}

/// The PodDisruptionBudget that selects a pod.
async fn budget_of(server: &ApiServer, pod: &Pod) -> Result<Option<PodDisruptionBudget>, Status> {
    let namespace = pod.metadata().namespace();
    let budgets = server.objects.list("policy", "poddisruptionbudgets", namespace).await?;
    let labels = pod.metadata().labels();
    let mut matching = budgets
        .into_iter()
        .map(PodDisruptionBudget::from_json)
        .filter(|b| LabelSelector::from_value(b.spec().selector().json()).is_ok_and(|s| s.matches(labels)));
    let budget = matching.next();
    if matching.next().is_some() {
        return Err(Status::failure(
            500,
            Reason::InternalError,
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
        ));
    }
    Ok(budget)
}

/// Sets the pod's `DisruptionTarget` condition and deletes the pod, both under the preconditions of `delete`.
async fn mark_and_delete(write: &Write<'_>, mut delete: DeleteOptions) -> Result<(), Status> {
    if !delete.dry_run {
        let mut mark = |pod: &Value| {
            write.check_preconditions(pod, &delete)?;
            let mut new = pod.clone();
            set_condition(
                &mut new,
                json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
                    "message": "Eviction API: evicting", "lastProbeTime": null,
                    "lastTransitionTime": timestamp(write.ctx.now)}),
            );
            Ok(new)
        };
        let marked = write.update(Part::Subresource, &mut mark, None).await?.now.into_value();
        if delete.resource_version.is_some() {
            delete.resource_version = Some(marked.metadata().resource_version().to_owned());
        }
    }
    write.delete(&delete).await.map(drop)
}

/// Pods that are finished, pending or already terminating do not count against a PDB.
fn ignores_budget(pod: &Pod) -> bool {
    is_terminal(pod)
        || pod.status().phase() == PodPhase::Pending
        || pod.metadata().deletion_timestamp().is_set()
}

/// Takes one disruption from a PDB, or fails if none is allowed. `false` if the pod is not ready and needs none.
async fn take(
    server: &ApiServer,
    ctx: &Ctx,
    pod: &Pod,
    budget: &PodDisruptionBudget,
    dry_run: bool,
) -> Result<bool, Status> {
    let (namespace, name) = (budget.metadata().namespace(), budget.metadata().name());
    let ready = is_ready(pod);
    let mut needed = true;
    let mut change = |budget: Value| {
        let mut budget = PodDisruptionBudget::from_json(budget);
        let status = budget.status();
        let (healthy, desired) = (status.current_healthy(), status.desired_healthy());
        let always =
            budget.spec().unhealthy_pod_eviction_policy() == UnhealthyPodEvictionPolicyType::AlwaysAllow;
        needed = ready || !(always || healthy >= desired && desired > 0);
        if !needed {
            return Ok(None);
        }
        if status.observed_generation() < budget.metadata().generation() {
            let cause = format!("The disruption budget {name} is still being processed by the server.");
            return Err(Status::too_many_requests(REFUSED, 10).cause("DisruptionBudget", &cause, ""));
        }
        let allowed = status.disruptions_allowed();
        if allowed < 0 {
            let why = "pdb disruptions allowed is negative";
            return Err(forbidden(name, why, why));
        }
        if status.disrupted_pods().len() > DISRUPTED_PODS_MAX {
            let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
            return Err(forbidden(name, why, "too many pending evictions not confirmed by PDB controller"));
        }
        if allowed == 0 {
            let cause = format!("The disruption budget {name} {}", why_exhausted(status));
            return Err(Status::too_many_requests(REFUSED, 0).cause("DisruptionBudget", &cause, ""));
        }
        if allowed == 1 {
            let exhausted = json!({"type": ALLOWED, "status": "False", "reason": "InsufficientPods", "message": "",
                "observedGeneration": status.observed_generation(), "lastTransitionTime": timestamp(ctx.now)});
            set_condition(budget.json_mut(), exhausted);
        }
        let status = budget.status_mut().set(PodDisruptionBudgetStatus::DISRUPTIONS_ALLOWED, allowed - 1);
        status.disrupted_pods_mut().insert(pod.metadata().name(), timestamp(ctx.now));
        Ok((!dry_run).then(|| budget.into_json()))
    };
    server.objects.update("policy", "poddisruptionbudgets", namespace, name, &mut change).await?;
    Ok(needed)
}

/// The error for a PDB whose status is unusable.
fn forbidden(budget: &str, why: &str, cause: &str) -> Status {
    let status = Status::forbidden("policy", "poddisruptionbudget", budget, why);
    if !FORBIDDEN_EVICTION_HAS_CAUSE.is_on() {
        return status;
    }
    status.cause("DisruptionBudget", &format!("The disruption budget {budget} {REFUSES}: {cause}"), "")
}

/// Why a PDB with this status allows no disruption.
fn why_exhausted(status: &PodDisruptionBudgetStatus) -> String {
    let (healthy, desired) = (status.current_healthy(), status.desired_healthy());
    let condition = status.conditions().iter().find(|c| c.type_() == ALLOWED && c.status() == "False");
    let explanation = condition.map(|c| (c.reason(), c.message()));
    let is_quoted = EVICTION_QUOTES_BUDGET_CONDITION.is_on();
    match explanation.filter(|(_, message)| is_quoted && !message.is_empty()) {
        Some(("SyncFailed", message)) => format!("{REFUSES} because it failed sync: {message}"),
        _ if healthy <= desired || !is_quoted => {
            format!("needs {desired} healthy pods and has {healthy} currently")
        }
        Some((reason, message)) => format!("{REFUSES} ({reason}): {message}"),
        None => REFUSES.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};

    use super::*;

    #[test]
    fn eviction_refusals_explain_the_pdb_state() {
        for (healthy, reason, message, want) in [
            (1, "SyncFailed", "no owner", "because it failed sync: no owner"),
            (1, "InsufficientPods", "", "needs 2 healthy pods and has 1 currently"),
            (3, "Other", "wait", "currently (Other): wait"),
            (3, "InsufficientPods", "", "does not allow evicting pods currently"),
        ] {
            let condition = json!({"type": ALLOWED, "status": "False", "reason": reason, "message": message});
            let why = why_exhausted(
                json!({"currentHealthy": healthy, "desiredHealthy": 2, "conditions": [condition]}).view(),
            );
            assert!(why.ends_with(want), "{why}");
        }
    }

    #[test]
    fn eviction_refusals_follow_the_release() {
        isopod_testkit::own_process!();
        let condition =
            json!({"type": ALLOWED, "status": "False", "reason": "SyncFailed", "message": "no owner"});
        let status = json!({"currentHealthy": 3, "desiredHealthy": 2, "conditions": [condition]});
        let cause = json!("The disruption budget b does not allow evicting pods currently: too many");
        for (release, exhausted, cause) in [
            (Release::V1_34, "needs 2 healthy pods and has 3 currently", Value::Null),
            (Release::V1_35, "no owner", Value::Null),
            (Release::V1_36, "no owner", Value::Null),
            (Release::V1_37, "no owner", cause),
        ] {
            Selection::of(release).apply();
            assert!(why_exhausted(status.view()).ends_with(exhausted), "{release}");
            let refusal = forbidden("b", "why", "too many").to_value();
            assert_eq!(refusal["details"]["causes"][0]["message"], cause, "{release}");
        }
    }
}
