//! The credentials of the node's `podCertificate` sources, each kept current by a [`Renewal`].
//!
//! A private key exists only in memory and in its volume's tmpfs. As upstream, a restarted kubelet requests new
//! certificates at once. Unlike upstream, it takes the old ones from the volumes meanwhile, so that containers can restart
//! and the volumes' other files are updated while a signer is down.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::certificates::PodCertificateRequest;
use isopod_api::view::core::{Pod, PodCertificateProjection};
use isopod_pki::key::KeyType;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::api;
use super::credential::{self, Credential};
use super::error::Error;
use super::renewal::{Renewal, Requester, State};

/// How long after the start of a renewal a reader waits for it, so that a prompt signer causes no `FailedMount` event.
const FIRST_DECISION_TIMEOUT: Duration = Duration::from_secs(5);

struct Entry {
    pod_uid: String,
    signer: String,
    state: watch::Receiver<State>,
    first_decision_by: Instant,
    _task: AbortOnDropHandle<()>,
}

/// The pod certificates of the node.
pub(crate) struct PodCertificates {
    requester: Arc<Requester>,
    /// By the directory of the volume and the index of the source.
    entries: Mutex<BTreeMap<(PathBuf, usize), Entry>>,
}

impl PodCertificates {
    pub(crate) fn new(requester: Requester) -> Self {
        Self { requester: Arc::new(requester), entries: Mutex::default() }
    }

    /// The credential of a source, which is given by the directory of its volume and its index there. The first call
    /// starts its renewal, with the credential that is `written` there, if any. The pod is notified of each new one until
    /// [`PodCertificates::release`].
    pub(crate) async fn get(
        &self,
        pod: &Pod,
        (dir, index): (&Path, usize),
        source: &PodCertificateProjection,
        written: impl FnOnce() -> Option<Credential>,
    ) -> Result<Arc<Credential>, Error> {
        api::require::<PodCertificateRequest>(Gate::PodCertificateRequest)?;
        let key_type = credential::key_type(source.key_type())?;
        let (mut state, deadline) = {
            let mut entries = self.entries.lock();
            let entry = entries.entry((dir.to_owned(), index));
            let entry = entry.or_insert_with(|| self.start(pod, source, key_type, written()));
            (entry.state.clone(), entry.first_decision_by)
        };
        let is_decided = |state: &State| !matches!(state, Err(Error::NotIssued | Error::NotRequested(_)));
        let _ = tokio::time::timeout_at(deadline, state.wait_for(is_decided)).await;
        State::clone(&state.borrow())
    }

    fn start(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        key_type: KeyType,
        written: Option<Credential>,
    ) -> Entry {
        let (sender, state) = watch::channel(written.map(Arc::new).ok_or(Error::NotIssued));
        let requester = self.requester.clone();
        let renewal =
            Renewal { requester, pod: pod.clone(), source: source.clone(), key_type, state: sender };
        Entry {
            pod_uid: pod.uid().to_owned(),
            signer: source.signer_name().to_owned(),
            state,
            first_decision_by: Instant::now() + FIRST_DECISION_TIMEOUT,
            _task: AbortOnDropHandle::new(tokio::spawn(renewal.run())),
        }
    }

    /// Ends the renewals of a pod, and forgets its keys.
    pub(crate) fn release(&self, uid: &str) {
        self.entries.lock().retain(|_, entry| entry.pod_uid != uid);
    }

    /// The number of sources by signer and state, for `kubelet_podcertificate_states`.
    pub(crate) fn count(&self) -> BTreeMap<(String, &'static str), u32> {
        let now = self.requester.clock.now();
        let has_passed = |at: Option<Timestamp>| at.is_some_and(|at| at < now);
        let mut counts = BTreeMap::new();
        for entry in self.entries.lock().values() {
            let state = match &*entry.state.borrow() {
                Ok(credential) if has_passed(credential.not_after) => "expired",
                Ok(credential) if has_passed(credential.overdue_at()) => "overdue_for_refresh",
                Ok(_) => "fresh",
                Err(Error::Denied { .. }) => "denied",
                Err(Error::Failed { .. }) => "failed",
                Err(_) => "not_yet_issued",
            };
            *counts.entry((entry.signer.clone(), state)).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};
    use isopod_client::Clock;
    use isopod_pki::pem;
    use isopod_testkit::fake_api::FakeApi;
    use serde_json::{Value, json};

    use isopod_api::view::View;
    use isopod_api::view::core::Node;

    use super::*;

    /// The fake API server generates no names, so it holds one request at a time, with an empty name.
    const REQUESTS: &str = "apis/certificates.k8s.io/v1/podcertificaterequests";

    /// Follows tokio's paused time from the epoch.
    struct PausedClock(Instant);

    impl Clock for PausedClock {
        fn now(&self) -> Timestamp {
            Timestamp::UNIX_EPOCH + self.0.elapsed()
        }
    }

    struct Fixture {
        api: FakeApi,
        certificates: PodCertificates,
        source: PodCertificateProjection,
        events: Arc<Mutex<Vec<String>>>,
    }

    async fn wait(seconds: u64) {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    impl Fixture {
        fn new() -> Self {
            Selection::of(Release::V1_37).apply();
            let (api, events) = (FakeApi::default(), Arc::new(Mutex::new(Vec::new())));
            let account = json!({"metadata": {"namespace": "default", "name": "default", "uid": "a"}});
            api.put("api/v1/serviceaccounts", account);
            let node = Node::from_json(isopod_api::json!({"metadata": {"name": "node", "uid": "n"}}));
            let (warnings, changes) = (events.clone(), events.clone());
            let certificates = PodCertificates::new(Requester {
                client: api.client().into(),
                clock: Arc::new(PausedClock(Instant::now())),
                node: watch::channel(Arc::new(node)).1,
                warn: Box::new(move |_: &Pod, reason: &str, _: String| {
                    warnings.lock().push(reason.to_owned())
                }),
                on_change: Arc::new(move |uid: &str| changes.lock().push(format!("changed {uid}"))),
            });
            let source = isopod_api::json!({"signerName": "a.test/s", "keyType": "ED25519", "certificateChainPath": "c",
                "maxExpirationSeconds": 3600, "userAnnotations": {"a.test/k": "v"}});
            Self { api, certificates, source: PodCertificateProjection::from_json(source), events }
        }

        /// The byte that stands for the certificate in the volume, if an earlier kubelet has `written` this one.
        async fn get(&self, written: Option<u8>) -> Result<u8, Error> {
            let pod = Pod::from_json(
                isopod_api::json!({"metadata": {"namespace": "default", "name": "web", "uid": "p"}}),
            );
            let read = |_: &str| written.map(|byte| pem::encode(pem::CERTIFICATE, &[byte]).into_bytes());
            let written = || Credential::from_files(&self.source, read);
            let credential = self.certificates.get(&pod, (Path::new("v"), 0), &self.source, written).await?;
            Ok(pem::blocks(credential.files(&self.source)[0].1.as_bytes())[0].der[0])
        }

        fn request(&self) -> Option<Value> {
            self.api.get(REQUESTS, "default", "")
        }

        /// Decides on the pending request, and then deletes it. A certificate is valid until second 3600 times `serial`.
        async fn decide(&self, condition: &str, serial: u8) {
            let mut request = self.request().expect("a request");
            let at =
                |before: i64| Timestamp::from_second(3600 * i64::from(serial) - before).unwrap().to_string();
            request["status"] = json!({
                "conditions": [{"type": condition, "status": "True", "reason": "Why", "message": "so",
                    "lastTransitionTime": at(3600)}],
                "certificateChain": pem::encode(pem::CERTIFICATE, &[serial]),
                "beginRefreshAt": at(1800),
                "notAfter": at(0),
            });
            self.api.put(REQUESTS, request);
            wait(1).await;
            self.api.delete(REQUESTS, "default", "");
        }

        fn states(&self) -> Vec<&'static str> {
            self.certificates.count().into_keys().map(|(_, state)| state).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_is_requested_and_refreshed_with_a_new_key() {
        isopod_testkit::own_process!();
        let fixture = Fixture::new();
        assert_eq!(fixture.get(None).await, Err(Error::NotIssued));
        let mut spec = fixture.request().unwrap()["spec"].take();
        let first_proof = spec["stubPKCS10Request"].take();
        let want = json!({"signerName": "a.test/s", "podName": "web", "podUID": "p", "nodeName": "node",
            "nodeUID": "n", "serviceAccountName": "default", "serviceAccountUID": "a", "stubPKCS10Request": null,
            "maxExpirationSeconds": 3600, "unverifiedUserAnnotations": {"a.test/k": "v"}});
        assert_eq!(spec, want);
        fixture.decide("Issued", 1).await;
        wait(1700).await;
        assert_eq!(
            (fixture.get(None).await, fixture.request(), fixture.states()),
            (Ok(1), None, vec!["fresh"])
        );

        // The signer is down until the certificate has expired.
        wait(1200).await;
        assert_eq!(fixture.states(), ["overdue_for_refresh"]);
        wait(800).await;
        assert_eq!((fixture.get(None).await, fixture.states()), (Ok(1), vec!["expired"]));
        assert_ne!(fixture.request().unwrap()["spec"]["stubPKCS10Request"], first_proof);
        fixture.decide("Issued", 2).await;
        assert_eq!(fixture.get(None).await, Ok(2));
        let want = ["changed p", "CertificateOverdueForRefresh", "CertificateExpired", "changed p"];
        assert_eq!(*fixture.events.lock(), want);

        fixture.certificates.release("p");
        wait(7200).await;
        assert_eq!((fixture.request(), fixture.states()), (None, Vec::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deleted_request_is_replaced_and_a_refused_one_is_not() {
        isopod_testkit::own_process!();
        for (condition, state) in [("Denied", "denied"), ("Failed", "failed")] {
            let fixture = Fixture::new();
            assert_eq!(fixture.get(None).await, Err(Error::NotIssued));
            fixture.api.delete(REQUESTS, "default", "");
            wait(1).await;
            fixture.decide(condition, 1).await;
            wait(7200).await;
            let want =
                format!("PodCertificateRequest was permanently {state}: reason=\"Why\" message=\"so\"");
            assert_eq!(fixture.get(None).await.unwrap_err().to_string(), want);
            assert_eq!((fixture.request(), fixture.states()), (None, vec![state]));
            assert_eq!(*fixture.events.lock(), [condition, "changed p"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_kubelet_keeps_the_written_certificate_until_it_has_a_new_one() {
        isopod_testkit::own_process!();
        let fixture = Fixture::new();
        assert_eq!(fixture.get(Some(9)).await, Ok(9));
        wait(1).await;
        fixture.decide("Issued", 1).await;
        assert_eq!(fixture.get(Some(9)).await, Ok(1));
    }
}
