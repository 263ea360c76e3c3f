//! ImagePolicyWebhook: sends the images of a pod to a backend as an `imagepolicy.k8s.io/v1alpha1` ImageReview.
//!
//! Responses are cached. If the backend fails, `defaultAllow` decides.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use isopod_api::field::{Error, Path};
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver_core::admission::SettingsError;
use serde::Deserialize;

use crate::layers::{Admission, AdmissionPhase, AdmissionRequest, Objects, Operation, Rollbacks};
use crate::webhook::{CacheKey, KubeconfigError, ResponseCache, Reviewer};

/// The plugin's name.
pub(super) const NAME: &str = "ImagePolicyWebhook";
/// The prefix of the plugin's audit annotations.
const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";
/// The backend gets the pod annotations whose key contains this.
const SENT_ANNOTATIONS: &str = ".image-policy.k8s.io/";
/// The timeout of one attempt, as in upstream.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The `imagePolicy` section. For a duration, 0 selects the default and -1 means none.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ImagePolicySection {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_seconds: i64,
    #[serde(rename = "denyTTL")]
    deny_seconds: i64,
    #[serde(rename = "retryBackoff")]
    retry_millis: i64,
    default_allow: bool,
}

impl ImagePolicySection {
    /// The cache lifetimes of allowed and denied reviews, and the delay before the first retry.
    pub(super) fn durations(&self) -> Result<[Duration; 3], SettingsError> {
        let duration = |field: &str, given: i64, default: i64, max: i64, unit_millis: u64| {
            let units = match given {
                -1 => 0,
                0 => default,
                _ if (1..=max).contains(&given) => given,
                _ => {
                    let (path, why) =
                        (Path::new("imagePolicy").child(field), format!("must be between -1 and {max}"));
                    return Err(SettingsError::Invalid(vec![Error::invalid(&path, given, why)]));
                }
            };
            Ok(Duration::from_millis(units.unsigned_abs() * unit_millis))
        };
        Ok([
            duration("allowTTL", self.allow_seconds, 300, 1800, 1000)?,
            duration("denyTTL", self.deny_seconds, 30, 1800, 1000)?,
            duration("retryBackoff", self.retry_millis, 500, 300_000, 1)?,
        ])
    }
}

/// The configured backend, with its cached responses.
#[derive(Debug)]
pub(super) struct ImageBackend {
    reviewer: Reviewer,
    allow_age_max: Duration,
    deny_age_max: Duration,
    default_allow: bool,
    statuses: ResponseCache<Value>,
}

impl ImageBackend {
    pub(super) fn new(
        section: &ImagePolicySection,
        durations: [Duration; 3],
    ) -> Result<Self, KubeconfigError> {
        let [allow_age_max, deny_age_max, first_pause] = durations;
        let mut reviewer = Reviewer::new(&section.kube_config_file, TIMEOUT)?;
        reviewer.first_pause = first_pause;
        let (default_allow, statuses) = (section.default_allow, ResponseCache::default());
        Ok(Self { reviewer, allow_age_max, deny_age_max, default_allow, statuses })
    }
}

/// The plugin. Without a backend it refuses all pods.
pub(super) struct ImagePolicy {
    pub(super) objects: Arc<dyn Objects>,
    pub(super) backend: Option<Arc<ImageBackend>>,
}

/// The `spec` of the review of a pod.
fn review_spec(pod: &Value, namespace: &str, subresource: &str) -> Value {
    let lists: &[&str] =
        if subresource.is_empty() { &["containers", "initContainers"] } else { &["ephemeralContainers"] };
    let containers = lists.iter().flat_map(|list| pod["spec"][*list].as_array().into_iter().flatten());
    let images: Vec<Value> = containers.map(|container| json!({"image": container["image"]})).collect();
    let mut spec = json!({"containers": images, "namespace": namespace});
    for (key, value) in pod["metadata"]["annotations"].as_object().into_iter().flatten() {
        if key.as_str().contains(SENT_ANNOTATIONS) {
            spec["annotations"][key] = value.clone();
        }
    }
    spec
}

#[async_trait]
impl Admission for ImagePolicy {
    fn name(&self) -> &'static str {
        NAME
    }

    fn handles(&self, operation: Operation, group: &str, resource: &str, subresource: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
            && matches!((group, resource, subresource), ("", "pods", "" | "ephemeralcontainers"))
    }

    fn runs_in(&self, phase: AdmissionPhase) -> bool {
        phase == AdmissionPhase::Validating
    }

    async fn validate(
        &self,
        request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        let Some(backend) = &self.backend else { return Err(request.forbidden("no config specified")) };
        let spec = review_spec(request.object, request.namespace, request.subresource);
        let key = CacheKey::new(&spec.to_string());
        let status = match backend.statuses.get(key, Instant::now()) {
            Some(status) => status,
            None => {
                let review = json!({"kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1",
                    "metadata": {}, "spec": spec, "status": {"allowed": false}});
                let answer =
                    backend.reviewer.status(&*self.objects, &review, request.deadline, |_, _| {}).await;
                let status = match answer {
                    Ok(status) => status,
                    Err(_) if backend.default_allow => {
                        request
                            .annotations
                            .push((format!("{AUDIT_PREFIX}failed-open").into(), "true".to_owned()));
                        return Ok(());
                    }
                    Err(failure) => return Err(request.forbidden(failure.to_string())),
                };
                let age_max =
                    if status["allowed"] == true { backend.allow_age_max } else { backend.deny_age_max };
                backend.statuses.put(key, status.clone(), age_max, Instant::now());
                status
            }
        };
        for (key, value) in status["auditAnnotations"].as_object().into_iter().flatten() {
            let value = value.as_str().unwrap_or_default().to_owned();
            request.annotations.push((format!("{AUDIT_PREFIX}{key}").into(), value));
        }
        match status["reason"].as_str().unwrap_or_default() {
            _ if status["allowed"] == true => Ok(()),
            "" => Err(request.forbidden("one or more images rejected by webhook backend")),
            reason => Err(request
                .forbidden(format!("image policy webhook backend denied one or more images: {reason}"))),
        }
    }
}
