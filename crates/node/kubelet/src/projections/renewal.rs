//! Keeps one `podCertificate` source supplied: makes a key and a PodCertificateRequest, waits for the signer, and starts
//! again when the signer has asked for that.
//!
//! As upstream, a request that is denied or has failed ends this for good. Unlike upstream, each request has a watch of
//! its own while it is pending, so one that is deleted is replaced within seconds.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::certificates::{
    PodCertificateRequest, PodCertificateRequestSpec, PodCertificateRequestStatus,
};
use isopod_api::view::core::{Node, Pod, PodCertificateProjection, ServiceAccount};
use isopod_api::view::meta::ObjectMeta;
use isopod_backoff::Backoff;
use isopod_client::{Api, Client, Clock, Watch};
use isopod_pki::key::{KeyError, KeyType, PrivateKey};
use jiff::{SignedDuration, Timestamp};
use kube::api::PostParams;
use rand::Rng;
use tokio::sync::watch;

use super::credential::Credential;
use super::error::Error;
use crate::api_outage::is_outage;
use crate::objects::OnChange;

/// The delays after an attempt that has failed. The first is short, since the Node authorizer may not know the pod yet.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));
/// The most that a refresh is put off, so that pods that have started together do not stay in step.
const JITTER_SECONDS_MAX: i64 = 300;
/// The least time between refreshes, whatever the signer or the node's clock says.
const REFRESH_INTERVAL_MIN: SignedDuration = SignedDuration::from_secs(60);
/// How often the wall clock is read while waiting, since timers follow neither its steps nor a suspension.
const CLOCK_CHECK: Duration = Duration::from_secs(60);

/// Records a warning about a pod, with a reason and a message.
pub(crate) type Warn = Box<dyn Fn(&Pod, &str, String) + Send + Sync>;

/// What the renewals of all pods share.
pub(crate) struct Requester {
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) node: watch::Receiver<Arc<Node>>,
    pub(crate) warn: Warn,
    pub(crate) on_change: OnChange,
}

/// A source's current credential, or why it has none.
pub(super) type State = Result<Arc<Credential>, Error>;

/// Why an attempt ended without a decision of the signer.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("failed to generate a key: {0}")]
    Key(#[from] KeyError),
    #[error("failed to generate a key: {0}")]
    Task(#[from] tokio::task::JoinError),
    #[error("failed to get the service account: {0}")]
    GetAccount(#[source] Box<kube::Error>),
    #[error("failed to create a PodCertificateRequest: {0}")]
    Create(#[source] Box<kube::Error>),
    #[error("PodCertificateRequest {0} was deleted")]
    Deleted(String),
}

/// A private key in PEM, and the PKCS#10 request that proves it.
struct ProvenKey {
    pem: String,
    proof: Vec<u8>,
}

impl ProvenKey {
    async fn generate(key_type: KeyType) -> Result<Self, AttemptError> {
        let generate = move || -> Result<Self, KeyError> {
            let key = PrivateKey::generate_of(key_type)?;
            Ok(Self { pem: key.to_pem(), proof: isopod_pki::stub_request(&key)? })
        };
        Ok(tokio::task::spawn_blocking(generate).await??)
    }
}

/// The renewal of one source.
pub(super) struct Renewal {
    pub(super) requester: Arc<Requester>,
    pub(super) pod: Pod,
    pub(super) source: PodCertificateProjection,
    pub(super) key_type: KeyType,
    pub(super) state: watch::Sender<State>,
}

impl Renewal {
    /// Runs until a request is denied or has failed.
    pub(super) async fn run(self) {
        loop {
            let current = self.state.borrow().as_ref().ok().cloned();
            if let Some(at) = current.as_ref().and_then(|current| current.refresh_at) {
                self.sleep_until(at).await;
            }
            let new = tokio::select! {
                new = self.obtain() => new,
                never = self.report_delays(current.as_deref()) => never,
            };
            let is_final = new.is_err();
            self.state.send_modify(|state| *state = new);
            (self.requester.on_change)(self.pod.uid());
            if is_final {
                return;
            }
        }
    }

    async fn sleep_until(&self, at: Timestamp) {
        while let Ok(left) = Duration::try_from(at.duration_since(self.requester.clock.now()))
            && !left.is_zero()
        {
            tokio::time::sleep(left.min(CLOCK_CHECK)).await;
        }
    }

    /// Records the events about a credential that is not replaced in time. Never returns.
    async fn report_delays(&self, current: Option<&Credential>) -> State {
        let (overdue_at, not_after) =
            (current.and_then(Credential::overdue_at), current.and_then(|c| c.not_after));
        tokio::join!(
            self.warn_at(overdue_at, "CertificateOverdueForRefresh", "PodCertificate refresh overdue"),
            self.warn_at(not_after, "CertificateExpired", "PodCertificate expired"),
        );
        std::future::pending().await
    }

    async fn warn_at(&self, at: Option<Timestamp>, reason: &str, text: &str) {
        if let Some(at) = at {
            self.sleep_until(at).await;
            (self.requester.warn)(&self.pod, reason, text.to_owned());
        }
    }

    /// Makes requests until the signer decides on one.
    async fn obtain(&self) -> State {
        // An RSA key takes seconds of CPU time, so all attempts use the same.
        let (mut backoff, mut key) = (RETRY, None);
        loop {
            let error = match self.attempt(&mut key).await {
                Ok(decided) => return decided,
                Err(error) => error,
            };
            let (namespace, pod) = (self.namespace(), self.pod.name());
            match &error {
                AttemptError::GetAccount(cause) | AttemptError::Create(cause) if is_outage(cause) => {
                    tracing::debug!(namespace, pod, %error, "failed to request pod certificate");
                }
                _ => tracing::warn!(namespace, pod, %error, "failed to request pod certificate"),
            }
            self.state.send_modify(|state| {
                if state.is_err() {
                    *state = Err(Error::NotRequested(error.to_string()));
                }
            });
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn attempt(&self, kept: &mut Option<ProvenKey>) -> Result<State, AttemptError> {
        let key = match kept.take() {
            Some(key) => key,
            None => ProvenKey::generate(self.key_type).await?,
        };
        let key = &*kept.insert(key);
        let created = self.create(key).await?;
        let name = created.name();
        // The Node authorizer requires the first term.
        let fields = format!("spec.nodeName={},metadata.name={name}", created.spec().node_name());
        let mut watch: Watch<PodCertificateRequest> =
            Watch::matching(self.requester.client.clone(), Some(self.namespace()), fields);
        let name = format!("{}/{name}", self.namespace());
        loop {
            // The watch logs its failures, and retries.
            let Ok(found) = watch.state().await else { continue };
            let request = found.ok_or_else(|| AttemptError::Deleted(name.clone()))?;
            if let Some(decided) = self.decision(&name, request.status(), key) {
                return Ok(decided);
            }
        }
    }

    fn namespace(&self) -> &str {
        self.pod.namespace()
    }

    async fn create(&self, key: &ProvenKey) -> Result<PodCertificateRequest, AttemptError> {
        let (client, pod) = (&self.requester.client, &self.pod);
        let account_name = crate::tokens::account_name(pod);
        let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), self.namespace());
        let account =
            accounts.get(account_name).await.map_err(|error| AttemptError::GetAccount(error.into()))?;
        let node = Arc::clone(&self.requester.node.borrow());
        let mut request = PodCertificateRequest::named(self.namespace(), "");
        request
            .metadata_mut()
            .set(ObjectMeta::GENERATE_NAME, "req-")
            .push(ObjectMeta::OWNER_REFERENCES, crate::objects::owner("Pod", pod.name(), pod.uid()));
        request
            .spec_mut()
            .set(PodCertificateRequestSpec::SIGNER_NAME, self.source.signer_name())
            .set(PodCertificateRequestSpec::POD_NAME, pod.name())
            .set(PodCertificateRequestSpec::POD_UID, pod.uid())
            .set(PodCertificateRequestSpec::SERVICE_ACCOUNT_NAME, account_name)
            .set(PodCertificateRequestSpec::SERVICE_ACCOUNT_UID, account.uid())
            .set(PodCertificateRequestSpec::NODE_NAME, node.name())
            .set(PodCertificateRequestSpec::NODE_UID, node.uid())
            .set(PodCertificateRequestSpec::MAX_EXPIRATION_SECONDS, self.source.max_expiration_seconds())
            .set(PodCertificateRequestSpec::STUB_PKCS10_REQUEST, key.proof.as_slice())
            .set(PodCertificateRequestSpec::UNVERIFIED_USER_ANNOTATIONS, self.source.user_annotations());
        let requests: Api<PodCertificateRequest> = Api::namespaced(client.clone(), self.namespace());
        requests
            .create(&PostParams::default(), &request)
            .await
            .map_err(|error| AttemptError::Create(error.into()))
    }

    /// What the signer has decided about the request `name`, if anything. A refusal is recorded as an event.
    fn decision(&self, name: &str, status: &PodCertificateRequestStatus, key: &ProvenKey) -> Option<State> {
        let mut conditions = status.conditions().iter();
        let condition = conditions.find(|c| matches!(c.type_(), "Issued" | "Denied" | "Failed"))?;
        if condition.type_() == "Issued" {
            let now = self.requester.clock.now();
            let jitter = SignedDuration::from_secs(rand::rng().random_range(0..JITTER_SECONDS_MAX));
            let earliest = now.checked_add(REFRESH_INTERVAL_MIN).unwrap_or(now);
            let asked = status.begin_refresh_at().get().and_then(|at| at.checked_add(jitter).ok());
            let refresh_at = asked.map_or(earliest, |at| at.max(earliest));
            let (chain, not_after) = (status.certificate_chain(), status.not_after().get());
            return Some(Ok(Arc::new(Credential::new(
                key.pem.clone(),
                chain.as_bytes(),
                refresh_at,
                not_after,
            ))));
        }
        let is_denied = condition.type_() == "Denied";
        let (reason, message) = (condition.reason().to_owned(), condition.message().to_owned());
        let outcome = if is_denied { "was denied" } else { "failed" };
        let text = format!("PodCertificateRequest {name} {outcome}, reason={reason:?}, message={message:?}");
        (self.requester.warn)(&self.pod, condition.type_(), text);
        Some(Err(if is_denied {
            Error::Denied { reason, message }
        } else {
            Error::Failed { reason, message }
        }))
    }
}
