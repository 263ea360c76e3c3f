//! Validating admission webhooks.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use isopod_api::status::Status;

use super::configured::HookSource;
use crate::admission::manifests::ManifestDirectory;
use crate::admission::policies::AuthzChecks;
use crate::layers::{
    Admission, AdmissionPhase, AdmissionRequest, Authorizer, Layers, Objects, Operation, Rollbacks,
};
use crate::webhook::WebhookUsers;

/// Calls the webhooks of ValidatingWebhookConfigurations.
pub(in crate::admission) struct Validating {
    objects: Arc<dyn Objects>,
    configured: HookSource,
    layers: Layers,
}

impl Validating {
    pub(in crate::admission) fn new(
        objects: &Arc<dyn Objects>,
        authorizers: &[Arc<dyn Authorizer>],
        users: &WebhookUsers,
        manifests: Option<ManifestDirectory>,
    ) -> Self {
        let configured = HookSource::new(objects, AdmissionPhase::Validating, users, manifests);
        Self { objects: Arc::clone(objects), configured, layers: AuthzChecks::layers(authorizers) }
    }
}

#[async_trait]
impl Admission for Validating {
    fn name(&self) -> &'static str {
        "ValidatingAdmissionWebhook"
    }

    fn handles(&self, _operation: Operation, _group: &str, _resource: &str, _subresource: &str) -> bool {
        true
    }

    fn runs_in(&self, phase: AdmissionPhase) -> bool {
        phase == AdmissionPhase::Validating
    }

    async fn validate(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        let configured = self.configured.now().await?;
        let hooks = configured.for_request(&request.change);
        if hooks.is_empty() {
            return Ok(());
        }
        let mut asked = Vec::new();
        for hook in hooks {
            if let Some(target) = hook.wants(request, &*self.objects, &self.layers).await? {
                let object = request.versions.show(request.object, &target).await?;
                asked.push((hook, target, object));
            }
        }
        let (objects, shared) = (&*self.objects, &*request);
        let calls = asked.iter_mut().map(|(hook, target, object)| {
            hook.invoke(objects, shared, target, object, AdmissionPhase::Validating)
        });
        let waiting = shared.versions.ctx.waiting();
        let answers = join_all(calls).await;
        drop(waiting);
        // The first rejection in configuration order wins, regardless of which call finished first.
        let mut result = Ok(());
        for (at, ((hook, ..), mut call)) in asked.into_iter().zip(answers).enumerate() {
            call.annotate_request(request);
            if let Err(refusal) = call.patch {
                let place = format!("validating.webhook.admission.k8s.io/round_0_index_{at}");
                result = result.and(hook.apply_failure_policy(refusal, request, place));
            }
        }
        result
    }
}
