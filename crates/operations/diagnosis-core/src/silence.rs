//! Applies the annotation that silences causes.

use isopod_api::Value;
use isopod_api::keys::SILENCE;
use isopod_api::view::{AnyObject, View};

use crate::{Cause, Facts, Resource, Step, Subject, Verdict, workloads};

fn find<'f>(subject: &Subject, facts: &'f Facts) -> Option<&'f Value> {
    match [Resource::SERVICES, Resource::INGRESSES].iter().find(|resource| resource.has(subject)) {
        Some(resource) => {
            facts.get::<AnyObject>(resource, &subject.namespace, &subject.name).ok()?.map(View::json)
        }
        None => workloads::find(subject, facts).ok()?,
    }
}

fn names<'f>(subject: &Subject, facts: &'f Facts) -> impl Iterator<Item = &'f str> + use<'f> {
    let annotation = find(subject, facts).and_then(|object| object.metadata().annotations().get(SILENCE));
    annotation.unwrap_or_default().split([',', ' ', '\n']).filter(|name| !name.is_empty())
}

/// The objects that can silence a step alone: its subject, the namespace, and the pod through its template.
fn owners(step: &Step) -> Vec<Subject> {
    let Some(subject) = &step.subject else { return Vec::new() };
    let mut all = vec![subject.clone()];
    if !subject.namespace.is_empty() {
        all.push(Resource::NAMESPACES.subject("", &subject.namespace));
        all.extend(
            step.pods
                .first()
                .filter(|_| step.affects.is_empty())
                .map(|pod| Resource::PODS.subject(&subject.namespace, pod)),
        );
    }
    all
}

/// The object whose annotation silences a step.
fn silencer(step: &Step, facts: &Facts) -> Option<Subject> {
    let cause = step.cause?;
    let silences =
        |subject: &Subject| names(subject, facts).any(|name| name == "*" || name == cause.as_str());
    let of_affected = || step.affects.first().filter(|_| step.affects.iter().all(silences)).cloned();
    owners(step).into_iter().find(silences).or_else(of_affected)
}

/// Removes the silenced steps from a list.
pub(crate) fn in_list(steps: &mut Vec<Step>, facts: &Facts) {
    steps.retain(|step| silencer(step, facts).is_none());
    steps.iter_mut().for_each(|step| name_typo(step, facts));
}

/// A chain still shows a silenced step, as one that needs nobody.
pub(crate) fn in_chain(steps: &mut [Step], facts: &Facts) {
    for step in steps.iter_mut().filter(|step| step.verdict >= Verdict::Warning) {
        match silencer(step, facts) {
            Some(owner) => {
                step.verdict = Verdict::Waiting;
                step.message = format!("{} (silenced on {owner})", step.message);
            }
            None => name_typo(step, facts),
        }
    }
}

fn name_typo(step: &mut Step, facts: &Facts) {
    let Some(cause) = step.cause else { return };
    for owner in owners(step) {
        if let Some(name) = names(&owner, facts).find(|name| *name != "*" && Cause::named(name).is_none()) {
            step.message += &format!(
                " ({SILENCE} on {owner} has {name}, which is no cause; this one is {})",
                cause.as_str()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use crate::Inquiry;
    use crate::workloads::examples::{crashed, survey, web};
    use crate::world::World;

    #[test]
    fn annotation_silences_only_the_causes_that_it_names() {
        let pod = |value: &str| {
            let mut pod = crashed(json!({}), "Error", 1, "");
            pod["metadata"]["annotations"] = json!({"isopod.io/silence": value});
            pod
        };
        assert_eq!(["Evicted, Crash", "*"].map(|value| survey([pod(value)])), ["", ""]);
        assert!(survey([pod("Evicted")]).starts_with("problem Crash"));
        assert!(survey([pod("Crashes")]).contains("has Crashes, which is no cause; this one is Crash"));
        let chain = World::new([pod("Crash")]).ask(&Inquiry::Object(web()));
        assert!(chain.contains("waiting Crash: ") && chain.contains("(silenced on Pod shop/web)"), "{chain}");
        let namespace = json!({"kind": "Namespace", "metadata": {"name": "shop", "annotations": {"isopod.io/silence": "Crash"}}});
        assert_eq!(survey([pod(""), namespace]), "");
    }
}
