//! One admission webhook, compiled from its configuration.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::status::Status;
use isopod_apiserver_core::admission::policy::{Conditions, Failure};
use isopod_apiserver_core::admission::webhook::is_spared;
use isopod_apiserver_core::admission::{Criteria, Target};

use crate::admission::policies::{AuthzChecks, Subjects};
use crate::layers::{AdmissionRequest, Layers, Objects};
use crate::webhook::{ClientConfigError, Endpoint, WebhookUsers};

/// The default for `timeoutSeconds`.
const TIMEOUT_SECONDS: u64 = 10;
/// The supported AdmissionReview versions.
const REVIEWS: [&str; 2] = ["v1", "v1beta1"];

/// A webhook.
pub(super) struct Hook {
    /// Unique across all configurations.
    pub(super) key: String,
    /// The webhook's name.
    pub(super) name: String,
    /// Name of its configuration.
    pub(super) configuration: String,
    /// Whether `failurePolicy` is `Ignore`.
    pub(super) may_fail: bool,
    /// Whether `sideEffects` allows calling it for dry runs.
    pub(super) takes_dry_runs: bool,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(super) is_reinvoked: bool,
    /// Its most preferred supported AdmissionReview version.
    pub(super) review: Option<&'static str>,
    /// The call timeout.
    pub(super) timeout: Duration,
    /// The client for its `clientConfig`.
    pub(super) endpoint: Result<Endpoint, ClientConfigError>,
    criteria: Result<Criteria, String>,
    conditions: Conditions,
    service_namespace: Option<String>,
}

impl Hook {
    /// The webhooks of a configuration.
    pub(super) fn all(configuration: &Value, users: &WebhookUsers) -> Vec<Arc<Hook>> {
        let name = configuration["metadata"]["name"].as_str().unwrap_or_default();
        let webhooks = configuration["webhooks"].as_array().into_iter().flatten();
        webhooks.enumerate().map(|(at, webhook)| Arc::new(Hook::new(name, at, webhook, users))).collect()
    }

    fn new(configuration: &str, at: usize, webhook: &Value, users: &WebhookUsers) -> Hook {
        let text = |key: &str| webhook[key].as_str().unwrap_or_default();
        let versions = webhook["admissionReviewVersions"].as_array().into_iter().flatten();
        let known = |version: &Value| REVIEWS.into_iter().find(|known| version == known);
        let client = &webhook["clientConfig"];
        Hook {
            key: format!("{configuration}/{}/{at}", text("name")),
            name: text("name").to_owned(),
            configuration: configuration.to_owned(),
            may_fail: text("failurePolicy") == "Ignore",
            takes_dry_runs: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            is_reinvoked: text("reinvocationPolicy") == "IfNeeded",
            review: versions.filter_map(known).next(),
            timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(TIMEOUT_SECONDS)),
            endpoint: users.endpoint(client),
            criteria: Criteria::of_webhook(webhook).map_err(|error| error.to_string()),
            conditions: Conditions::of_webhook(webhook),
            service_namespace: client["service"]["namespace"].as_str().map(str::to_owned),
        }
    }

    /// The version in which the webhook gets the object; `None` if the request does not match. `layers` provides the
    /// authorizers for `matchConditions`.
    pub(super) async fn wants<'a>(
        &self,
        request: &AdmissionRequest<'a>,
        objects: &dyn Objects,
        layers: &Layers,
    ) -> Result<Option<Target<'a>>, Status> {
        let criteria = self.criteria.as_ref().map_err(Status::internal)?;
        let target = request.wanted(criteria, objects).await?;
        let Some(target) =
            target.filter(|_| !is_spared(request, criteria, self.service_namespace.as_deref()))
        else {
            return Ok(None);
        };
        if self.conditions.is_empty() {
            return Ok(Some(target));
        }
        let mut subjects = Subjects::new(request);
        subjects.prepare(request, &target, objects).await?;
        let failure = if self.may_fail { Failure::Ignore } else { Failure::Fail };
        let mut authz_checks = AuthzChecks::new(layers, request.user);
        let evaluate =
            |answers: &_| self.conditions.admit(subjects.seen(&target, &Value::Null, answers), failure);
        let (group, resource) = (request.asked.group, request.asked.resource);
        match authz_checks.settle(evaluate).await {
            Ok(holds) => Ok(holds.then_some(target)),
            Err(why) => Err(Status::forbidden(group, resource, request.name, &why.to_string())),
        }
    }
}
