//! The ResourceClaim controller: creates claims from pod templates, and releases and deletes them when pods finish.
//!
//! Matches upstream's pkg/controller/resourceclaim. A claim is deallocated when its last pod finishes.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::release::changes::controllers::CLAIMS_DO_NOT_BLOCK_POD_DELETION;
use isopod_api::view::core::{Pod, PodResourceClaim};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::view::resource::{
    ResourceClaim, ResourceClaimConsumerReference, ResourceClaimStatus, ResourceClaimTemplate,
};
use isopod_api::view::{List, View};
use isopod_api::{Value, json};
use isopod_rules::devices::{PROTECTION, allocation, claim_name, claims_of, is_made_for, is_reserved_for};

use crate::meta::{alive, controller_ref, dependent, non_empty, reference, set_annotation};
use crate::plan::{Action, Event, Guard, Outcome, PatchKind, Plan, Resource, Tail, Target};
use crate::pods;

/// The claim annotation with the entry of the pod's `spec.resourceClaims` that it was created for.
const ENTRY: &str = "resource.kubernetes.io/pod-claim-name";
/// The maximum length of a generated name before its random suffix.
const BASE_MAX: usize = 57;
/// The most consumers that a claim can be reserved for.
const RESERVED_FOR_MAX: usize = 256;

/// Looks up claims and templates by name in the pod's namespace.
pub struct ClaimLookup<'a> {
    /// A claim.
    pub claim: &'a dyn Fn(&str) -> Option<Arc<ResourceClaim>>,
    /// A template.
    pub template: &'a dyn Fn(&str) -> Option<Arc<ResourceClaimTemplate>>,
    /// Claims that the pod controls.
    pub own: Vec<Arc<ResourceClaim>>,
}

/// The `generateName` of a claim. Long pod and entry names are truncated proportionally.
fn base(pod: &str, entry: &str) -> String {
    let whole = format!("{pod}-{entry}-");
    if whole.len() <= BASE_MAX {
        return whole;
    }
    let cut = |part: &str| part.chars().take(part.len() * BASE_MAX / whole.len()).collect::<String>();
    format!("{}-{}", cut(pod), cut(entry))
}

fn claim_from_template(template: &ResourceClaimTemplate, pod: &Pod, entry: &str) -> ResourceClaim {
    let blocks = (!CLAIMS_DO_NOT_BLOCK_POD_DELETION.is_on()).then_some(true);
    let owner = controller_ref(pod).with(OwnerReference::BLOCK_OWNER_DELETION, blocks);
    let mut claim: ResourceClaim = dependent(pod, "", template.spec().metadata());
    let metadata = claim.metadata_mut();
    metadata
        .set(ObjectMeta::GENERATE_NAME, base(pod.name(), entry))
        .set(ObjectMeta::OWNER_REFERENCES, [owner]);
    set_annotation(metadata, ENTRY, entry);
    claim.with(ResourceClaim::SPEC, template.spec().spec().if_set().cloned().unwrap_or_default())
}

/// Records the generated claims in the pod's status.
fn record_claims_in_status(pod: &Pod, names: &[(String, String)]) -> Action {
    let created = names.iter().map(|(entry, claim)| json!({"name": entry, "resourceClaimName": claim}));
    // An apply removes the entries that it leaves out.
    let recorded = pod.status().resource_claim_statuses().iter();
    let kept =
        recorded.filter(|old| names.iter().all(|(entry, _)| *entry != old.name())).map(|old| json!(old));
    let body = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": pod.name(), "resourceVersion": pod.metadata().resource_version()},
        "status": {"resourceClaimStatuses": kept.chain(created).collect::<Vec<_>>()}});
    Action::patch_status(Target::of(pod), PatchKind::Apply("ResourceClaimController"), body)
}

/// Whether an entry of a pod has its claim.
fn has_claim(pod: &Pod, entry: &PodResourceClaim, found: &ClaimLookup<'_>) -> bool {
    match claim_name(pod, entry) {
        Ok(None) => true,
        Ok(Some(name)) => (found.claim)(name).is_some_and(|claim| is_made_for(&claim, pod.uid())),
        Err(_) => false,
    }
}

/// Creates the pod's missing ResourceClaims, and reserves those that no other component reserves for it.
pub fn for_pod(pod: &Pod, found: &ClaimLookup<'_>) -> Plan {
    let mut plan = Plan::nothing();
    if pod.deleting() || pods::is_terminal(pod) {
        return plan;
    }
    let (mut known, mut created) = (Vec::new(), Vec::new());
    for entry in claims_of(pod) {
        let Some(template) = entry.resource_claim_template_name() else { continue };
        if has_claim(pod, entry, found) {
            continue;
        }
        // Reuse a claim that was created but not yet recorded in the pod's status.
        let is_for = |claim: &&Arc<ResourceClaim>| claim.annotations().get(ENTRY) == Some(entry.name());
        if let Some(claim) = found.own.iter().find(is_for) {
            known.push((entry.name().to_owned(), claim.name().to_owned()));
            continue;
        }
        let failed = |why: String| {
            let text = format!("PodResourceClaim {}: {why}", entry.name());
            Event::warning(reference(pod), "FailedResourceClaimCreation", text)
        };
        let Some(object) = (found.template)(template) else {
            let why = format!(
                "resource claim template {template:?}: resourceclaimtemplate.resource.k8s.io {template:?} not found"
            );
            plan.note(failed(why));
            plan.retry = true;
            continue;
        };
        let claim = claim_from_template(&object, pod, entry.name());
        let event = failed("create ResourceClaim : ".to_owned()).tail(Tail::Error);
        plan.push(Action::create(&claim).guarded(alive(pod)).err_event(event));
        created.push(entry.name().to_owned());
    }
    if !known.is_empty() || !created.is_empty() {
        let pod = pod.clone();
        plan.then = Some(Box::new(move |outcome: &Outcome| {
            let name = |answer: &Value| answer.metadata().field(ObjectMeta::NAME).get().map(str::to_owned);
            let created = created.into_iter().zip(&outcome.results);
            known.extend(created.filter_map(|(entry, answer)| Some((entry, name(answer.as_ref().ok()?)?))));
            let mut plan = Plan::nothing();
            if !known.is_empty() {
                plan.push(record_claims_in_status(&pod, &known));
            }
            plan
        }));
        return plan;
    }
    if !pods::node(pod).is_empty() {
        reserve(pod, found, &mut plan);
    }
    plan
}

/// Reserves the claims of a pod that bypassed the scheduler.
fn reserve(pod: &Pod, found: &ClaimLookup<'_>, plan: &mut Plan) {
    for name in claims_of(pod).iter().filter_map(|entry| claim_name(pod, entry).ok().flatten()) {
        let Some(claim) = (found.claim)(name) else { continue };
        if allocation(&claim).is_none() || is_reserved_for(&claim, pod.uid()) {
            continue;
        }
        let mut claim = claim.as_ref().clone();
        if claim.status().reserved_for().len() >= RESERVED_FOR_MAX {
            continue;
        }
        claim.status_mut().push(
            ResourceClaimStatus::RESERVED_FOR,
            ResourceClaimConsumerReference::default()
                .with(ResourceClaimConsumerReference::NAME, pod.name())
                .with(ResourceClaimConsumerReference::RESOURCE, "pods")
                .with(ResourceClaimConsumerReference::UID, pod.uid()),
        );
        plan.push(Action::update_status(&claim));
    }
}

/// Whether no container of a pod runs or will run.
fn is_done(pod: &Pod) -> bool {
    pods::is_terminal(pod) || pod.deleting() && pods::node(pod).is_empty()
}

/// Removes finished pods from a claim's reservations, and deallocates it when none remain. `pod` looks up pods in
/// the claim's namespace.
pub fn for_claim(claim: &ResourceClaim, pod: impl Fn(&str) -> Option<Arc<Pod>>) -> Plan {
    let users = claim.status().reserved_for();
    let (mut kept, mut unseen) = (Vec::new(), None);
    for user in users {
        let is_pod = user.resource() == "pods" && user.api_group().is_empty();
        match pod(user.name()).filter(|_| is_pod) {
            Some(pod) if pod.uid() != user.uid() || is_done(&pod) => continue,
            // The pod may be too new for the cache, so confirm its deletion with the API server, one pod per pass.
            None if is_pod && unseen.is_none() => unseen = Some(user),
            _ => {}
        }
        kept.push(user.clone());
    }
    let mut guard = None;
    if let Some(user) = unseen
        && kept.len() == users.len()
    {
        kept.retain(|kept| kept.uid() != user.uid());
        let target = Target {
            resource: Resource::of::<Pod>(),
            namespace: non_empty(claim.namespace()),
            name: user.name().to_owned(),
        };
        guard = Some(Guard { target, uid: user.uid().to_owned(), gone: true });
    }
    if kept.len() < users.len() {
        return release(claim, kept, guard);
    }
    let mut plan = Plan::nothing();
    if !kept.is_empty() {
        return plan;
    }
    if claim.deleting() && claim.finalizers().contains(PROTECTION) {
        return match allocation(claim) {
            Some(_) => release(claim, kept, None),
            None => unprotect(claim),
        };
    }
    // The garbage collector would wait until its pod is deleted.
    let owner = claim.controller().filter(|owner| owner.kind() == "Pod" && owner.api_version() == "v1");
    let owner = owner.and_then(|owner| Some((owner, pod(owner.name())?)));
    if let Some((owner, pod)) = owner
        && (pod.uid() != owner.uid() || is_done(&pod))
        && !claim.deleting()
    {
        plan.push(Action::delete(claim));
    }
    plan
}

fn release(claim: &ResourceClaim, users: Vec<ResourceClaimConsumerReference>, guard: Option<Guard>) -> Plan {
    let mut changed = claim.clone();
    let status = changed.status_mut();
    // Without the finalizer, it was not the scheduler that allocated the claim.
    if users.is_empty() && claim.finalizers().contains(PROTECTION) {
        status.remove(ResourceClaimStatus::ALLOCATION);
        status.remove(ResourceClaimStatus::DEVICES);
    }
    status.set_or_omit(ResourceClaimStatus::RESERVED_FOR, users);
    let is_free = !status.allocation().is_set();
    let mut plan = Plan::nothing();
    let mut action = Action::update_status(&changed);
    if let Some(guard) = guard {
        action = action.guarded(guard);
    }
    plan.push(action);
    if is_free {
        plan.then = Some(Box::new(|outcome: &Outcome| {
            let answer = outcome.results.first().and_then(|answer| answer.as_ref().ok());
            answer.map(ResourceClaim::of).map_or_else(Plan::nothing, unprotect)
        }));
    }
    plan
}

/// Removes the finalizer of an unallocated claim.
fn unprotect(claim: &ResourceClaim) -> Plan {
    let mut plan = Plan::nothing();
    if claim.finalizers().contains(PROTECTION) {
        let mut changed = claim.clone();
        let others = claim.finalizers().iter().filter(|finalizer| *finalizer != PROTECTION);
        changed.metadata_mut().set(ObjectMeta::FINALIZERS, List::from_iter(others));
        plan.push(Action::update(&changed));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use expect_test::{Expect, expect};
    use isopod_api::release::{Release, Selection};

    fn pod(more: Value) -> Pod {
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
        isopod_fixtures::pod("p").uid("u").version("1").spec(spec).patch(more).build()
    }

    fn claim(more: Value) -> Arc<ResourceClaim> {
        isopod_fixtures::namespaced("c").uid("c").spec(json!({})).patch(more).arc()
    }

    fn owned() -> Value {
        json!({"metadata": {"annotations": {ENTRY: "gpu"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true}]}})
    }

    /// The plan and what follows when all its writes succeed.
    fn describe_with_follow_up(mut plan: Plan) -> String {
        let mut text = describe(&plan);
        let answers = plan.actions().map(|action| match &action.write {
            crate::plan::Write::Create { body, .. } | crate::plan::Write::Update { body, .. } => {
                let mut answer = body.value();
                let name = answer["metadata"]["generateName"].as_str().map(|base| format!("{base}x"));
                if let Some(name) = name {
                    answer["metadata"]["name"] = name.into();
                }
                Ok(answer)
            }
            _ => Ok(Value::Null),
        });
        let outcome = Outcome { failures: vec![], results: answers.collect() };
        if let Some(then) = plan.then.take() {
            text.push_str("then\n");
            text.push_str(&describe(&then(&outcome)));
        }
        text
    }

    fn check(plan: Plan, wanted: Expect) {
        wanted.assert_eq(&describe_with_follow_up(plan));
    }

    #[test]
    fn a_pod_gets_the_claims_that_its_templates_describe() {
        let template: ResourceClaimTemplate =
            isopod_fixtures::namespaced("t").spec(json!({"spec": {}})).build();
        let created = claim_from_template(&template, &pod(json!({})), "gpu");
        assert_eq!(created.controller().map(|owner| owner.block_owner_deletion()), Some(None));
        let template = Arc::new(template);
        let plan = |pod: &Pod, templates: bool, own: Vec<Arc<ResourceClaim>>| {
            let by_name = own.clone();
            let claim = move |name: &str| by_name.iter().find(|claim| claim.name() == name).cloned();
            let template = |_: &str| Some(template.clone()).filter(|_| templates);
            for_pod(pod, &ClaimLookup { claim: &claim, template: &template, own })
        };
        check(
            plan(&pod(json!({})), true, vec![]),
            expect![[r#"
                create resourceclaims/
                then
                patch pods/p/status {"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","resourceVersion":"1"},"status":{"resourceClaimStatuses":[{"name":"gpu","resourceClaimName":"p-gpu-x"}]}}
            "#]],
        );
        check(
            plan(&pod(json!({})), false, vec![]),
            expect![[r#"
                event FailedResourceClaimCreation PodResourceClaim gpu: resource claim template "t": resourceclaimtemplate.resource.k8s.io "t" not found
                retry
            "#]],
        );
        check(
            plan(&pod(json!({})), true, vec![claim(owned())]),
            expect![[r#"
                then
                patch pods/p/status {"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","resourceVersion":"1"},"status":{"resourceClaimStatuses":[{"name":"gpu","resourceClaimName":"c"}]}}
            "#]],
        );
        let recorded =
            json!({"status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]}});
        check(plan(&pod(recorded.clone()), true, vec![claim(owned())]), expect![""]);
        // Bound manually, so the scheduler does not reserve the claim.
        let mut bound = recorded;
        bound["spec"] = json!({"nodeName": "n"});
        let mut has_devices = owned();
        has_devices["status"] = json!({"allocation": {}});
        check(
            plan(&pod(bound), true, vec![claim(has_devices)]),
            expect![[r#"
                update resourceclaims/c/status
            "#]],
        );
    }

    #[test]
    fn long_claim_name_prefix_keeps_part_of_both_pod_and_claim_name() {
        assert_eq!(base("pod", "gpu"), "pod-gpu-");
        assert_eq!(base(&"p".repeat(60), &"c".repeat(60)), format!("{}-{}", "p".repeat(28), "c".repeat(28)));
    }

    #[test]
    fn claim_is_deallocated_when_its_last_pod_finishes() {
        let used = |more: Value| {
            let value = json!({"metadata": {"finalizers": [PROTECTION]}, "status": {"allocation": {},
                "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]}});
            claim(isopod_fixtures::merged(value, &more))
        };
        let live = |_: &str| Some(Arc::new(pod(json!({}))));
        let done = |_: &str| Some(Arc::new(pod(json!({"status": {"phase": "Succeeded"}}))));
        let freed = "update resourceclaims/c/status\nthen\nupdate resourceclaims/c\n";
        check(for_claim(&used(json!({})), live), expect![""]);
        assert_eq!(describe_with_follow_up(for_claim(&used(json!({})), done)), freed);
        let unseen = for_claim(&used(json!({})), |_| None);
        assert!(unseen.actions().next().unwrap().guard.as_ref().is_some_and(|guard| guard.gone));
        assert_eq!(describe_with_follow_up(unseen), freed);
        let idle = used(json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"},
            "status": {"allocation": null, "reservedFor": null}}));
        check(
            for_claim(&idle, live),
            expect![[r#"
                update resourceclaims/c
            "#]],
        );
        check(
            for_claim(&claim(owned()), done),
            expect![[r#"
                delete resourceclaims/c
            "#]],
        );
        check(for_claim(&claim(owned()), live), expect![""]);
    }

    #[test]
    fn a_claim_that_someone_else_allocated_stays_allocated() {
        let foreign = claim(json!({"status": {"allocation": {},
            "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]}}));
        let plan = for_claim(&foreign, |_| Some(Arc::new(pod(json!({"status": {"phase": "Failed"}})))));
        let crate::plan::Write::Update { body, .. } = &plan.actions().next().unwrap().write else { panic!() };
        assert_eq!(body.value()["status"], json!({"allocation": {}}));
    }

    #[test]
    fn claim_at_the_reserved_for_limit_is_not_reserved() {
        let users = vec![json!({"resource": "pods", "name": "x", "uid": "x"}); RESERVED_FOR_MAX];
        let full = claim(json!({"status": {"allocation": {}, "reservedFor": users}}));
        let pod = pod(
            json!({"spec": {"nodeName": "n", "resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}]}}),
        );
        let found = ClaimLookup { claim: &|_| Some(full.clone()), template: &|_| None, own: Vec::new() };
        assert!(for_pod(&pod, &found).is_idle());
    }

    #[test]
    fn a_claim_blocks_the_deletion_of_its_pod_only_in_v1_34() {
        isopod_testkit::own_process!();
        for (release, want) in [(Release::V1_34, Some(true)), (Release::V1_35, None)] {
            Selection::of(release).apply();
            let created = claim_from_template(&ResourceClaimTemplate::default(), &pod(json!({})), "gpu");
            assert_eq!(created.controller().unwrap().block_owner_deletion(), want, "{release}");
        }
    }
}
