//! The trust anchors of `clusterTrustBundle` sources, from one watch that runs while any pod has such a source.
//!
//! Unlike upstream, which shuffles them, the certificates of a file are sorted, so that it changes only with its content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::View;
use isopod_api::view::certificates::{ClusterTrustBundle, ClusterTrustBundleSpec};
use isopod_api::view::core::ClusterTrustBundleProjection;
use isopod_client::{Client, Event, Watch};
use isopod_pki::pem;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::api;
use super::error::Error;
use crate::objects::OnChange;

/// How long after the start of the watch a reader waits for the API server's first response.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the kubelet keeps of a ClusterTrustBundle.
#[derive(Debug, PartialEq, Eq)]
struct Bundle {
    signer: Option<String>,
    labels: BTreeMap<String, String>,
    /// In DER.
    certificates: Vec<Vec<u8>>,
}

impl Bundle {
    /// With its name.
    fn of(object: ClusterTrustBundle) -> (String, Self) {
        let certificates =
            pem::blocks(object.spec().trust_bundle().as_bytes()).into_iter().map(|block| block.der);
        let bundle = Self {
            signer: object.spec().field(ClusterTrustBundleSpec::SIGNER_NAME).get().map(str::to_owned),
            labels: object.metadata().labels().to_map(),
            certificates: certificates.collect(),
        };
        (object.name().to_owned(), bundle)
    }
}

/// By name.
type Bundles = BTreeMap<String, Bundle>;

enum State {
    /// No response yet.
    Unknown,
    /// No list has succeeded, for this reason.
    Failed(String),
    /// It stays during an outage of the API server.
    Listed(Bundles),
}

/// The names of bundles and of signers that pods refer to, by the pod's UID.
type Users = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

struct Running {
    state: watch::Receiver<State>,
    first_response_by: Instant,
    users: Users,
    _task: AbortOnDropHandle<()>,
}

/// A cache of the cluster's ClusterTrustBundles.
pub(crate) struct TrustBundles {
    client: Client,
    on_change: OnChange,
    running: Mutex<Option<Running>>,
}

impl TrustBundles {
    pub(crate) fn new(client: Client, on_change: OnChange) -> Self {
        Self { client, on_change, running: Mutex::new(None) }
    }

    /// The content of a source's file. The pod `uid` is notified of changes until [`TrustBundles::release`].
    pub(crate) async fn get(
        &self,
        uid: &str,
        source: &ClusterTrustBundleProjection,
    ) -> Result<String, Error> {
        api::require::<ClusterTrustBundle>(Gate::ClusterTrustBundleProjection)?;
        let name = source.name().or(source.signer_name()).ok_or(Error::NoBundleNamed)?;
        let (mut state, deadline) = self.refer(uid, name);
        let _ =
            tokio::time::timeout_at(deadline, state.wait_for(|state| !matches!(state, State::Unknown))).await;
        match &*state.borrow() {
            State::Unknown => Err(Error::ListBundles("no response from the API server".to_owned())),
            State::Failed(text) => Err(Error::ListBundles(text.clone())),
            State::Listed(bundles) => anchors(bundles, source),
        }
    }

    fn refer(&self, uid: &str, name: &str) -> (watch::Receiver<State>, Instant) {
        let mut running = self.running.lock();
        let running = running.get_or_insert_with(|| {
            let (sender, state) = watch::channel(State::Unknown);
            let users = Users::default();
            let task = follow(Watch::all(self.client.clone()), sender, users.clone(), self.on_change.clone());
            let first_response_by = Instant::now() + FIRST_RESPONSE_TIMEOUT;
            Running { state, first_response_by, users, _task: AbortOnDropHandle::new(tokio::spawn(task)) }
        });
        running.users.lock().entry(uid.to_owned()).or_default().insert(name.to_owned());
        (running.state.clone(), running.first_response_by)
    }

    /// Drops a pod's references. The watch ends with the last one.
    pub(crate) fn release(&self, uid: &str) {
        self.running.lock().take_if(|running| {
            let mut users = running.users.lock();
            users.remove(uid);
            users.is_empty()
        });
    }
}

/// The certificates of the bundles that a source selects, each once, in PEM.
fn anchors(bundles: &Bundles, source: &ClusterTrustBundleProjection) -> Result<String, Error> {
    let is_selected = |bundle: &&Bundle| {
        let selector = source.label_selector().if_set();
        bundle.signer.as_deref() == source.signer_name()
            && selector.is_some_and(|selector| isopod_rules::labels::matches(selector, &bundle.labels))
    };
    let selected: Vec<&Bundle> = match source.name() {
        Some(name) => bundles.get(name).into_iter().collect(),
        None => bundles.values().filter(is_selected).collect(),
    };
    if selected.is_empty() && source.optional() != Some(true) {
        return Err(source.name().map(str::to_owned).map_or(Error::NoBundleMatches, Error::BundleNotFound));
    }
    let certificates: BTreeSet<&Vec<u8>> =
        selected.into_iter().flat_map(|bundle| &bundle.certificates).collect();
    Ok(certificates.into_iter().map(|der| pem::encode(pem::CERTIFICATE, der)).collect())
}

async fn follow(
    mut watch: Watch<ClusterTrustBundle>,
    state: watch::Sender<State>,
    users: Users,
    on_change: OnChange,
) {
    let mut listed = Bundles::new();
    loop {
        let mut changed = BTreeSet::new();
        let event = watch.next().await;
        state.send_modify(|state| match event {
            Ok(event) => changed = apply(state, &mut listed, event),
            Err(_) if matches!(state, State::Listed(_)) => {}
            Err(error) => *state = State::Failed(error.to_string()),
        });
        for (uid, _) in users.lock().iter().filter(|(_, names)| !names.is_disjoint(&changed)) {
            on_change(uid);
        }
    }
}

/// Applies an event. `listed` collects the current list. Returns the names and signers of the bundles that have changed.
fn apply(state: &mut State, listed: &mut Bundles, event: Event<ClusterTrustBundle>) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    let mut note = |name: &String, bundle: &Bundle| {
        changed.insert(name.clone());
        changed.extend(bundle.signer.clone());
    };
    match (event, state) {
        (Event::Listing, _) => listed.clear(),
        (Event::Listed(object), _) => listed.extend([Bundle::of(object)]),
        (Event::Complete, state) => {
            let (new, none) = (std::mem::take(listed), Bundles::new());
            let old = if let State::Listed(old) = &*state { old } else { &none };
            for (name, bundle) in old.iter().chain(&new).filter(|(name, _)| old.get(*name) != new.get(*name))
            {
                note(name, bundle);
            }
            *state = State::Listed(new);
        }
        (Event::Changed(object), State::Listed(bundles)) => {
            let (name, bundle) = Bundle::of(object);
            note(&name, &bundle);
            bundles.insert(name, bundle);
        }
        (Event::Deleted(object), State::Listed(bundles)) => {
            let (name, bundle) = Bundle::of(object);
            note(&name, &bundle);
            bundles.remove(&name);
        }
        // A watch starts only after a list.
        (Event::Changed(_) | Event::Deleted(_), _) => {}
    }
    changed
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};
    use isopod_testkit::fake_api::FakeApi;

    use super::*;

    const RESOURCE: &str = "apis/certificates.k8s.io/v1/clustertrustbundles";

    /// One certificate for each byte.
    fn text(certificates: &str) -> String {
        certificates.bytes().map(|byte| pem::encode(pem::CERTIFICATE, &[byte])).collect()
    }

    fn put(api: &FakeApi, name: &str, signer: &str, state: &str, certificates: &str) {
        let spec =
            serde_json::json!({"signerName": signer, "trustBundle": format!("note\n{}", text(certificates))});
        api.put(
            RESOURCE,
            serde_json::json!({"metadata": {"name": name, "labels": {"state": state}}, "spec": spec}),
        );
    }

    fn source(fields: &str) -> ClusterTrustBundleProjection {
        isopod_api::yaml::from_slice(format!("{{path: p, {fields}}}").as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn bundles_are_selected_merged_and_followed_while_a_pod_needs_them() {
        isopod_testkit::own_process!();
        let api = FakeApi::default();
        put(&api, "one", "a.test/s", "live", "ba");
        put(&api, "two", "a.test/s", "dead", "bc");
        put(&api, "other", "b.test/s", "live", "d");
        let woken = Arc::new(Mutex::new(BTreeSet::new()));
        let seen = woken.clone();
        let on_change: OnChange = Arc::new(move |uid| {
            seen.lock().insert(uid.to_owned());
        });
        let bundles = TrustBundles::new(api.client().into(), on_change);
        let refused = bundles.get("p", &source("name: one")).await.unwrap_err().to_string();
        assert!(
            refused.ends_with("certificates.k8s.io/v1, which Kubernetes 1.36 does not have"),
            "{refused}"
        );
        assert!(bundles.running.lock().is_none());

        Selection::of(Release::V1_37).apply();
        for (fields, want) in [
            ("name: one", Ok("ab")),
            ("name: none, optional: true", Ok("")),
            ("name: none", Err(Error::BundleNotFound("none".into()))),
            ("signerName: a.test/s, labelSelector: {}", Ok("abc")),
            ("signerName: a.test/s, labelSelector: {matchLabels: {state: dead}}", Ok("bc")),
            ("signerName: a.test/s, optional: true", Ok("")),
            ("signerName: a.test/s, labelSelector: {matchLabels: {state: none}}, optional: true", Ok("")),
            ("signerName: a.test/s", Err(Error::NoBundleMatches)),
        ] {
            assert_eq!(bundles.get("p", &source(fields)).await, want.map(text), "{fields}");
        }

        assert_eq!(bundles.get("q", &source("name: other")).await, Ok(text("d")));
        woken.lock().clear();
        api.delete(RESOURCE, "", "two");
        put(&api, "three", "a.test/s", "live", "e");
        let all = source("signerName: a.test/s, labelSelector: {}");
        while bundles.get("p", &all).await != Ok(text("abe")) {
            tokio::task::yield_now().await;
        }
        assert_eq!(*woken.lock(), BTreeSet::from(["p".to_owned()]));
        for (uid, is_watched) in [("p", true), ("q", false)] {
            bundles.release(uid);
            assert_eq!(bundles.running.lock().is_some(), is_watched);
        }
    }
}
