//! Mutating admission webhooks.

use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::json;
use isopod_api::patch::json_patch;
use isopod_api::status::Status;
use isopod_api::{Value, facts::Name};

use super::configured::HookSource;
use super::hook::Hook;
use crate::admission::manifests::ManifestDirectory;
use crate::admission::policies::AuthzChecks;
use crate::layers::{
    Admission, AdmissionPhase, AdmissionRequest, Authorizer, Layers, Objects, Operation, Rollbacks,
};
use crate::webhook::WebhookUsers;

/// Calls the webhooks of MutatingWebhookConfigurations.
pub(in crate::admission) struct Mutating {
    objects: Arc<dyn Objects>,
    configured: HookSource,
    layers: Layers,
}

impl Mutating {
    pub(in crate::admission) fn new(
        objects: &Arc<dyn Objects>,
        authorizers: &[Arc<dyn Authorizer>],
        users: &WebhookUsers,
        manifests: Option<ManifestDirectory>,
    ) -> Self {
        let configured = HookSource::new(objects, AdmissionPhase::Mutating, users, manifests);
        Self { objects: Arc::clone(objects), configured, layers: AuthzChecks::layers(authorizers) }
    }

    async fn call_in_order(
        &self,
        hooks: &[Arc<Hook>],
        request: &mut AdmissionRequest<'_>,
    ) -> Result<(), Status> {
        let again = request.reinvocation.again;
        for (at, hook) in hooks.iter().enumerate() {
            if again && !request.reinvocation.webhooks.is_due(&hook.key) {
                continue;
            }
            let Some(target) = hook.wants(request, &*self.objects, &self.layers).await? else { continue };
            let mut object = request.versions.show(request.object, &target).await?;
            let waiting = request.versions.ctx.waiting();
            let mut call =
                hook.invoke(&*self.objects, request, &target, &mut object, AdmissionPhase::Mutating).await;
            drop(waiting);
            call.annotate_request(request);
            let place = format!("mutation.webhook.admission.k8s.io/round_{}_index_{at}", u8::from(again));
            let mut changed = false;
            let result = match call.patch {
                Ok(None) => Ok(()),
                Ok(Some(patch)) => {
                    if request.records_objects {
                        let name = place.replacen("mutation", "patch", 1);
                        let more = json!({"patch": patch, "patchType": "JSONPatch"});
                        request.annotations.push(note(hook, name, more));
                    }
                    let before = request.object.clone();
                    apply(hook, &patch, &mut object)?;
                    *request.object = request.versions.take(object, &target).await?;
                    changed = before != *request.object;
                    Ok(())
                }
                Err(refusal) => hook.apply_failure_policy(refusal, request, place.clone()),
            };
            request.annotations.push(note(hook, place, json!({"mutated": changed})));
            result?;
            let reinvocation = &mut *request.reinvocation;
            if changed {
                reinvocation.webhooks.changed();
                reinvocation.wanted = true;
            }
            if hook.is_reinvoked {
                reinvocation.webhooks.note(&hook.key);
            }
        }
        Ok(())
    }
}

fn apply(hook: &Hook, patch: &Value, object: &mut Value) -> Result<(), Status> {
    if object.is_null() {
        let name = &hook.name;
        return Err(Status::internal(format!(
            "admission webhook {name:?} attempted to modify the object, which is not supported for this operation"
        )));
    }
    json_patch(object, patch).map_err(Status::internal)
}

/// The audit annotation for a call. It is JSON in a string, which log queries match as text, so the keys are in
/// upstream's order: the fields of `more` come last.
fn note(hook: &Hook, name: String, more: Value) -> (Name, String) {
    let (names, more) =
        (json!({"configuration": hook.configuration, "webhook": hook.name}), more.to_string());
    (name.into(), format!("{},{}", names.to_string().trim_end_matches('}'), more.trim_start_matches('{')))
}

#[async_trait]
impl Admission for Mutating {
    fn name(&self) -> &'static str {
        "MutatingAdmissionWebhook"
    }

    fn handles(&self, _operation: Operation, _group: &str, _resource: &str, _subresource: &str) -> bool {
        true
    }

    fn runs_in(&self, phase: AdmissionPhase) -> bool {
        phase == AdmissionPhase::Mutating
    }

    async fn admit(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        let configured = self.configured.now().await?;
        let hooks = configured.for_request(&request.change);
        if hooks.is_empty() {
            return Ok(());
        }
        if request.reinvocation.again {
            request.reinvocation.webhooks.enter(request.change.object);
        }
        let result = self.call_in_order(hooks, request).await;
        request.reinvocation.webhooks.leave(request.change.object);
        result
    }
}
