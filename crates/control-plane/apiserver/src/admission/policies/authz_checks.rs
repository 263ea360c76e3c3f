//! Runs the authorization checks of CEL expressions, each at most once per request.

use std::sync::Arc;

use isopod_api::identity::UserInfo;
use isopod_apiserver_core::admission::policy::AuthorizationDecisions;
use isopod_cel::{Check, CheckTarget, Decision as CelDecision};

use crate::expressions;
use crate::layers::{Attributes, Authorizer, Decision, Layers};

/// The CEL `authorizer` checks of one request, with their cached decisions.
pub(in crate::admission) struct AuthzChecks<'a> {
    layers: &'a Layers,
    user: &'a UserInfo,
    answers: AuthorizationDecisions,
}

impl<'a> AuthzChecks<'a> {
    /// Starts with no cached decisions.
    pub(in crate::admission) fn new(layers: &'a Layers, user: &'a UserInfo) -> AuthzChecks<'a> {
        AuthzChecks { layers, user, answers: AuthorizationDecisions::default() }
    }

    /// Layers that contain only the authorizers.
    pub(in crate::admission) fn layers(authorizers: &[Arc<dyn Authorizer>]) -> Layers {
        Layers { authorizers: authorizers.to_vec(), ..Layers::default() }
    }

    /// Repeats an evaluation until all authorization checks that it needs are resolved.
    pub(in crate::admission) async fn settle<T>(
        &mut self,
        mut evaluate: impl FnMut(&AuthorizationDecisions) -> Result<T, Box<Check>> + Send,
    ) -> T {
        loop {
            let check = match expressions::evaluate(|| evaluate(&self.answers)) {
                Ok(value) => return value,
                Err(check) => check,
            };
            let answer = self.authorize_check(&check).await;
            self.answers.insert(*check, answer);
        }
    }

    async fn authorize_check(&self, check: &Check) -> CelDecision {
        let account = check
            .service_account
            .as_ref()
            .map(|(namespace, name)| UserInfo::service_account(namespace, name, ""));
        let attributes = match check.what.clone() {
            CheckTarget::Path(path) => {
                Attributes { path, verb: check.verb.as_str().into(), ..Attributes::default() }
            }
            CheckTarget::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
                field_selector,
                label_selector,
            } => Attributes {
                verb: check.verb.as_str().into(),
                group,
                version: "*".to_owned(),
                resource,
                subresource,
                namespace,
                name,
                path: String::new(),
                is_resource: true,
                field_selector,
                label_selector,
            },
        };
        match self.layers.authorize(account.as_ref().unwrap_or(self.user), &attributes).await {
            Decision::Allow(reason) => CelDecision { allowed: true, reason, error: None },
            Decision::Failed { reason, .. } => {
                CelDecision { allowed: false, reason: String::new(), error: Some(reason) }
            }
            Decision::Deny(reason) | Decision::NoOpinion(reason) => {
                CelDecision { allowed: false, reason, error: None }
            }
        }
    }
}
