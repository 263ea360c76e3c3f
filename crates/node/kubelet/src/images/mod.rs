//! Inspects and pulls container images according to the pull policy, with credentials and a limit on parallel pulls.

mod access;
mod policy;
mod progress;
mod records;
pub(crate) mod volumes;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use isopod_api::kind::ApiObject;
use isopod_api::release::changes::kubelet::{
    PULL_SECRET_EVENT_FOLLOWS_FAILURE, PULLED_EVENT_MENTIONS_ACCESS,
};
use isopod_api::view::core::{Container, Pod, PullPolicy, Secret};
use isopod_client::{Client, Clock};
use isopod_cri::v1;
use isopod_cri::{ImageService, Reference, RuntimeService};
use isopod_kubelet_core::{ImageFacts, ImageFault};
use isopod_rules::messages::kubelet::PULL_FAILED;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) use access::{Access, ImageAccess};
pub use policy::{CredentialVerification, VerificationPolicyError};
pub(crate) use records::{ImagePullSecret, ImagePullServiceAccount, Source};

use crate::config::Config;
use crate::credentials::{self, Credential, Keyring, Providers};
use crate::events::Events;
use crate::objects::Objects;
use crate::tokens::Tokens;

/// The state and dependencies of image pulls and image garbage collection.
pub(crate) struct Context {
    pub(crate) service: Arc<dyn ImageService>,
    pub(crate) puller: Puller,
    pub(crate) access: ImageAccess,
    pub(crate) credential_providers: Providers,
    pub(crate) runtime: Arc<dyn RuntimeService>,
    pub(crate) secrets: Arc<Objects<Secret>>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) events: Events,
}

/// Why an image is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PullError {
    #[error("the container is no longer in the pod spec")]
    NotInSpec,
    #[error(transparent)]
    InvalidName(credentials::InvalidImageName),
    #[error("Failed to inspect image {image:?}: {source}")]
    Inspect { image: String, source: isopod_cri::Error },
    #[error("Container image {0:?} is not present with pull policy of Never")]
    NeverPull(String),
    #[error("Failed to record image pull intent for container image {image:?}: {source}")]
    RecordIntent { image: String, source: std::io::Error },
    #[error("failed to pull image {image:?}: {source}")]
    Pull { image: String, source: isopod_cri::Error },
    /// The image of an `image` volume is not available.
    #[error("{source}")]
    Volume { image: String, source: Box<Self> },
}

impl PullError {
    /// Determines the waiting reason in the container status.
    pub(crate) fn fault(&self) -> ImageFault {
        match self {
            Self::InvalidName(_) => ImageFault::InvalidName,
            Self::Inspect { .. } => ImageFault::Inspect,
            Self::NeverPull(_) => ImageFault::NeverPull,
            Self::NotInSpec | Self::RecordIntent { .. } | Self::Pull { .. } => ImageFault::Pull,
            Self::Volume { source, .. } => source.fault(),
        }
    }

    /// The image that is not available, if it is a volume's.
    pub(crate) fn volume_image(&self) -> Option<&str> {
        match self {
            Self::Volume { image, .. } => Some(image),
            _ => None,
        }
    }
}

/// Limits how many pulls run at once. Namespaces take turns.
pub(crate) struct Puller {
    parallel: usize,
    slots: Arc<Semaphore>,
    /// Lets only `parallel` pulls of a namespace hold or wait for a slot, so that the rest delay no other namespace.
    namespaces: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Puller {
    pub(crate) fn new(parallel: usize) -> Self {
        Self { parallel, slots: Arc::new(Semaphore::new(parallel)), namespaces: Mutex::default() }
    }

    /// Waits for a slot, which is free again when the result is dropped.
    async fn slot(&self, namespace: &str) -> [Option<OwnedSemaphorePermit>; 2] {
        // Neither semaphore is ever closed.
        let turn = self.queue_of(namespace).acquire_owned().await.ok();
        [self.slots.clone().acquire_owned().await.ok(), turn]
    }

    fn queue_of(&self, namespace: &str) -> Arc<Semaphore> {
        let mut namespaces = self.namespaces.lock();
        namespaces.retain(|_, queue| queue.strong_count() > 0);
        namespaces.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(self.parallel));
            namespaces.insert(namespace.to_owned(), Arc::downgrade(&queue));
            queue
        })
    }
}

/// An image that a pod needs: a container's, or a volume's.
#[derive(Clone, Copy)]
pub(crate) struct ImageRequest<'a> {
    /// The name that the user gave.
    pub(crate) image: &'a str,
    pub(crate) policy: Option<PullPolicy>,
    /// The container that it is for; none for a volume.
    pub(crate) container: Option<&'a str>,
}

impl<'a> ImageRequest<'a> {
    /// The image of a container.
    pub(crate) fn of(c: &'a Container) -> Self {
        Self { image: c.image(), policy: c.image_pull_policy().get(), container: Some(c.name()) }
    }
}

fn policy(policy: Option<PullPolicy>, reference: &str) -> PullPolicy {
    policy.unwrap_or(if reference.ends_with(":latest") {
        PullPolicy::Always
    } else {
        PullPolicy::IfNotPresent
    })
}

/// Returns the runtime's `ImageStatus`; `None` if the image is not present.
pub(crate) async fn look_up(
    images: &dyn ImageService,
    reference: &str,
) -> Result<Option<v1::Image>, isopod_cri::Error> {
    let image = Some(v1::ImageSpec { image: reference.to_owned(), ..v1::ImageSpec::default() });
    let answer = images.image_status(v1::ImageStatusRequest { image, verbose: false }).await;
    answer.map(|a| a.image)
}

fn facts(image: v1::Image) -> ImageFacts {
    let uid = image.uid.map(|uid| uid.value);
    ImageFacts { reference: image.id, uid, username: image.username, ..ImageFacts::default() }
}

/// Returns the image if it is present and the pod may use it without a pull. Credentials that were looked up for the
/// check are kept.
async fn on_node(
    cx: &Context,
    pod: &Pod,
    w: ImageRequest<'_>,
    named: &Reference,
    reference: &str,
    credentials: &mut Option<Vec<Credential>>,
) -> Result<Option<ImageFacts>, isopod_cri::Error> {
    if policy(w.policy, reference) == PullPolicy::Always {
        // The registry is contacted even if the image is present.
        return Ok(None);
    }
    let Some(image) = look_up(&*cx.service, reference).await? else { return Ok(None) };
    let is_open = match cx.access.of(named, &image) {
        Access::Open => true,
        Access::Closed => false,
        Access::Holders(known) => {
            let offered = credentials.insert(credentials_for(cx, pod, named).await);
            let offered: Vec<_> = offered.iter().filter_map(|credential| credential.source.clone()).collect();
            cx.access.admits(named, &image.id, &known, &offered, cx.clock.now())
        }
    };
    if !is_open {
        return Ok(None);
    }
    let name = w.image;
    let access = if PULLED_EVENT_MENTIONS_ACCESS.is_on() { " and can be accessed by the pod" } else { "" };
    let text = format!("Container image {name:?} already present on machine{access}");
    cx.events.pod(pod, w.container, false, "Pulled", text);
    Ok(Some(facts(image)))
}

/// Returns the image if it is on the node and this pod may use it. Never pulls, and reports no errors.
pub(crate) async fn present(cx: &Context, pod: &Pod, w: ImageRequest<'_>) -> Option<ImageFacts> {
    let (named, reference) = credentials::reference(w.image).ok()?;
    on_node(cx, pod, w, &named, &reference, &mut None).await.ok().flatten()
}

/// Ensures that an image is on the node, and returns its metadata so that no further lookup is needed.
/// A runtime may choose how to pull from the configuration of the pod's sandbox.
pub(crate) async fn ensure_for(
    cx: &Context,
    pod: &Pod,
    w: ImageRequest<'_>,
    sandbox: &(dyn Fn() -> Option<v1::PodSandboxConfig> + Sync),
) -> Result<ImageFacts, PullError> {
    let name = w.image;
    let event = |warning, reason: &str, text: String| {
        cx.events.pod(pod, w.container, warning, reason, text);
    };
    let (named, reference) = credentials::reference(name).map_err(|error| {
        event(true, "InspectFailed", error.to_string());
        event(true, "Failed", "Error: InvalidImageName".into());
        PullError::InvalidName(error)
    })?;
    let mut credentials = None;
    let found = on_node(cx, pod, w, &named, &reference, &mut credentials).await;
    if let Some(image) = found.map_err(|e| not_inspected(cx, pod, w, &reference, e))? {
        return Ok(image);
    }
    if policy(w.policy, &reference) == PullPolicy::Never {
        // The error is the same whether or not the image is present, which an unauthorized pod must not learn.
        let error = PullError::NeverPull(name.to_owned());
        event(true, "ErrImageNeverPull", error.to_string());
        event(true, "Failed", "Error: ErrImageNeverPull".into());
        return Err(error);
    }
    event(false, "Pulling", format!("Pulling image {name:?}"));
    let credentials = match credentials {
        Some(credentials) => credentials,
        None => credentials_for(cx, pod, &named).await,
    };
    pull(cx, pod, w, named, &reference, credentials, sandbox()).await
}

fn not_inspected(
    cx: &Context,
    pod: &Pod,
    w: ImageRequest<'_>,
    reference: &str,
    source: isopod_cri::Error,
) -> PullError {
    let error = PullError::Inspect { image: reference.to_owned(), source };
    cx.events.pod(pod, w.container, true, "InspectFailed", error.to_string());
    error
}

async fn pull(
    cx: &Context,
    pod: &Pod,
    w: ImageRequest<'_>,
    named: Reference,
    reference: &str,
    credentials: Vec<Credential>,
    sandbox: Option<v1::PodSandboxConfig>,
) -> Result<ImageFacts, PullError> {
    let (asked, name) = (Instant::now(), w.image);
    let slot = cx.puller.slot(pod.namespace()).await;
    let began = Instant::now();
    let mut open_to_all = Vec::new();
    if credentials.iter().any(|credential| credential.source.is_some())
        && let Ok(list) = cx.service.list_images(v1::ListImagesRequest::default()).await
    {
        open_to_all = cx.access.open_to_all(&named, &list.images);
    }
    let mut attempts: Vec<Option<Credential>> = credentials.into_iter().map(Some).collect();
    if attempts.is_empty() {
        attempts.push(None);
    }
    let noted =
        cx.access.pull(named).map_err(|source| PullError::RecordIntent { image: name.to_owned(), source })?;
    let mut last = None;
    for credential in attempts {
        let image = Some(v1::ImageSpec { image: reference.to_owned(), ..v1::ImageSpec::default() });
        let auth = credential.as_ref().map(|credential| credential.auth.clone());
        let request = v1::PullImageRequest { image, auth, sandbox_config: sandbox.clone() };
        let report = |text| cx.events.pod(pod, w.container, false, "PullProgress", text);
        let pulled = tokio::select! {
            pulled = cx.service.pull_image(request) => pulled,
            never = progress::follow(&*cx.service, name, reference, report) => match never {},
        };
        match pulled {
            Ok(answer) => {
                drop(slot);
                let source = credential.and_then(|credential| credential.source);
                let source = source.filter(|_| !open_to_all.contains(&answer.image_ref));
                noted.succeeded(&answer.image_ref, source.as_ref(), cx.clock.now());
                let found = look_up(&*cx.service, &answer.image_ref).await;
                let image = found
                    .and_then(|image| {
                        image.ok_or_else(|| isopod_cri::Error::not_found("it was removed meanwhile"))
                    })
                    .map_err(|e| not_inspected(cx, pod, w, reference, e))?;
                cx.events.pod(
                    pod,
                    w.container,
                    false,
                    "Pulled",
                    format!(
                        "Successfully pulled image {name:?} in {} ({} including waiting). Image size: {} bytes.",
                        rounded(began.elapsed()),
                        rounded(asked.elapsed()),
                        image.size
                    ),
                );
                return Ok(ImageFacts { reference: answer.image_ref, ..facts(image) });
            }
            Err(e) => last = Some(e),
        }
    }
    noted.failed();
    let error = last.expect("at least one attempt was made");

    let text = PULL_FAILED.fill([&name, &error]);
    cx.events.pod(pod, w.container, true, "Failed", text);
    cx.events.pod(pod, w.container, true, "Failed", "Error: ErrImagePull".to_owned());
    if PULL_SECRET_EVENT_FOLLOWS_FAILURE.is_on() {
        let (_, missing) = keyring(cx, pod).await;
        if !missing.is_empty() {
            report_missing_secrets(cx, pod, &missing.join(", "));
        }
    }
    Err(PullError::Pull { image: name.to_owned(), source: error })
}

/// The credentials for a pull, in the order to try them: the pod's image pull Secrets, then the credential providers'.
async fn credentials_for(cx: &Context, pod: &Pod, image: &Reference) -> Vec<Credential> {
    let (keys, missing) = keyring(cx, pod).await;
    if !PULL_SECRET_EVENT_FOLLOWS_FAILURE.is_on() {
        for name in missing {
            report_missing_secrets(cx, pod, name);
        }
    }
    let mut found = keys.find(image);
    let well_known = cx.config.host_paths.as_ref().map(|host| host.kubelet_root.as_path());
    let roots: Vec<_> = [cx.config.data_dir.as_path()].into_iter().chain(well_known).collect();
    found.extend(credentials::node_keyring(&roots).find(image));
    let for_providers = credentials::Context { client: &cx.client, tokens: &cx.tokens, clock: &*cx.clock };
    found.extend(cx.credential_providers.find(&for_providers, pod, image).await);
    found
}

/// The pod's image pull Secrets, and the names of those that cannot be read. The image may be public.
async fn keyring<'a>(cx: &Context, pod: &'a Pod) -> (Keyring, Vec<&'a str>) {
    let (mut keys, mut missing) = (Keyring::default(), Vec::new());
    let uid = pod.uid();
    let namespace = pod.namespace();
    for s in pod.spec().image_pull_secrets() {
        match cx.secrets.get(uid, namespace, s.name()).await {
            Ok(secret) => keys.add(&secret),
            Err(e) => {
                tracing::debug!(error = %e, "failed to get image pull secret");
                missing.push(s.name());
            }
        }
    }
    (keys, missing)
}

fn report_missing_secrets(cx: &Context, pod: &Pod, names: &str) {
    let text = format!(
        "Unable to retrieve some image pull secrets ({names}); attempting to pull the image may not succeed."
    );
    cx.events.pod(pod, None, true, "FailedToRetrieveImagePullSecret", text);
}

/// A duration as Go prints it, to the millisecond.
fn rounded(d: std::time::Duration) -> String {
    isopod_api::duration::format(std::time::Duration::new(d.as_secs(), d.subsec_millis() * 1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pull_does_not_wait_for_the_backlog_of_another_namespace() {
        let (puller, started) = (&Puller::new(2), &Mutex::new(String::new()));
        let pulls = ["a", "a", "a", "a", "a", "b"].map(|namespace| async move {
            let _slot = puller.slot(namespace).await;
            started.lock().push_str(namespace);
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        });
        futures::future::join_all(pulls).await;
        let order = started.lock().clone();
        assert!(order.len() == 6 && order[..4].contains('b'), "{order}");
    }
}
