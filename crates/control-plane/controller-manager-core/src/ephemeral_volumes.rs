//! Generic ephemeral volumes: creates a PVC for one pod, which is deleted with that pod.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_rules::volumes::ephemeral_claim_name;

use crate::meta::{dependent, reference};
use crate::plan::{Action, Event, Guard, Plan, Tail, Target, Tolerate};
use crate::pods;

/// Creates the pod's missing PVCs. `find` looks up a PVC in the pod's namespace by name.
pub fn reconcile(pod: &Pod, find: impl Fn(&str) -> Option<PersistentVolumeClaim>) -> Plan {
    let mut plan = Plan::nothing();
    if pod.deleting() || pods::is_terminal(pod) {
        return plan;
    }
    for volume in pod.spec().volumes().iter() {
        let Some(template) = volume.ephemeral().volume_claim_template().if_set() else {
            continue;
        };
        let name = ephemeral_claim_name(pod.name(), volume.name());
        let failed = |why: String| Event::warning(reference(pod), "FailedBinding", why);
        if let Some(there) = find(&name) {
            if !there.controlled_by(pod.uid()) {
                let (volume, namespace, pod) = (volume.name(), pod.namespace(), pod.name());
                plan.note(failed(format!(
                    "ephemeral volume {volume}: PVC {namespace}/{name} was not created for pod {namespace}/{pod} \
                     (pod is not owner)"
                )));
                plan.retry = true;
            }
            continue;
        }
        let text = format!("ephemeral volume {}: create PVC {name}: ", volume.name());
        let claim = dependent::<PersistentVolumeClaim>(pod, &name, template.metadata())
            .with(PersistentVolumeClaim::SPEC, template.spec());
        // If only the cache still has the pod, the PVC would be collected and created again without a pause.
        let guard = Guard { target: Target::of(pod), uid: pod.uid().to_owned(), gone: false };
        // `AlreadyExists` is retried: the PVC may be that of an earlier pod of the same name.
        plan.push(
            Action::create(&claim)
                .guarded(guard)
                .tolerating(Tolerate { terminating: true, ..Tolerate::default() })
                .err_event(failed(text).tail(Tail::Error)),
        );
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::controller_ref;
    use crate::plan::describe;
    use isopod_api::json;
    use isopod_api::view::meta::ObjectMeta;

    #[test]
    fn pvc_is_created_for_each_ephemeral_volume_that_lacks_one() {
        let volume = |name: &str| json!({"name": name, "ephemeral": {"volumeClaimTemplate": {"spec": {"accessModes": ["ReadWriteOnce"]}}}});
        let pod = Pod::from_json(json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "volumes": [volume("new"), volume("own"), volume("taken"), {"name": "x"}]}}));
        let claim = |owner: Option<&Pod>| {
            PersistentVolumeClaim::default().with(
                PersistentVolumeClaim::METADATA,
                ObjectMeta::default()
                    .with(ObjectMeta::OWNER_REFERENCES, owner.map(|pod| vec![controller_ref(pod)])),
            )
        };
        let plan = reconcile(&pod, |name| match name {
            "p-own" => Some(claim(Some(&pod))),
            "p-taken" => Some(claim(None)),
            _ => None,
        });
        let guard = Guard { target: Target::of(&pod), uid: "u".to_owned(), gone: false };
        assert_eq!(plan.actions().next().unwrap().guard, Some(guard));
        assert_eq!(
            describe(&plan),
            "create persistentvolumeclaims/p-new\n\
             event FailedBinding ephemeral volume taken: PVC d/p-taken was not created for pod d/p (pod is not owner)\n\
             retry\n"
        );
    }
}
