//! Asks the API server for the UID of a pod's namespace and the owner of its Job, which a node may not read by itself.
//!
//! Pods of one controller that start together share an answer. Anyone can write an owner reference, also in a new namespace of
//! the same name, so a pod takes another's answer only [while both exist](Identity::holds_for).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::record::{Owner, Record};

const SHARED_FOR: Duration = Duration::from_secs(10);
/// Few controllers start pods on one node at once. The pods of others ask again.
const CONTROLLERS_MAX: usize = 16;

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Identity {
    /// Of the pod that has asked.
    pod_uid: String,
    pub(super) namespace_uid: String,
    /// The controller of the pod's Job.
    pub(super) job_owner: Option<Owner>,
}

impl Identity {
    /// Whether the answer is also that for the pod `uid`, which has the same namespace name and controller. Two pods that exist
    /// at once are in the same namespace, since a namespace is deleted after its pods.
    pub(super) fn holds_for(&self, uid: &str, exists: impl Fn(&str) -> bool) -> bool {
        self.pod_uid == uid || (exists(&self.pod_uid) && exists(uid))
    }
}

/// isopod's API server has a route for it that needs only the right to get the pod.
pub(super) async fn fetch(client: &isopod_client::Client, record: &Record) -> Option<Identity> {
    let path = format!("/isopod/namespaces/{}/pods/{}/identity", record.namespace, record.pod);
    let text = client.request_text(http::Request::get(path).body(Vec::new()).ok()?).await.ok()?;
    let identity: Identity = serde_json::from_str(&text).ok()?;
    (identity.pod_uid == record.uid).then_some(identity)
}

/// The answer for the pods of one controller.
#[derive(Clone, Default)]
pub(super) struct SharedIdentity(Arc<OnceCell<Identity>>);

impl SharedIdentity {
    /// A failure is not shared.
    pub(super) async fn get_or_fetch(
        &self,
        fetch: impl Future<Output = Option<Identity>>,
    ) -> Option<Identity> {
        self.0.get_or_try_init(|| async { fetch.await.ok_or(()) }).await.ok().cloned()
    }
}

struct Entry {
    namespace: String,
    controller_uid: String,
    expires_at: Instant,
    identity: SharedIdentity,
}

/// The recent answers, the oldest first.
#[derive(Default)]
pub(super) struct Identities(Mutex<VecDeque<Entry>>);

impl Identities {
    pub(super) fn of(&self, pod: &Pod) -> SharedIdentity {
        let mut owners = pod.metadata().owner_references().iter();
        let Some(controller) = owners.find(|owner| owner.controller() == Some(true)) else {
            return SharedIdentity::default();
        };
        let (mut entries, now) = (self.0.lock(), Instant::now());
        entries.retain(|entry| entry.expires_at > now);
        let is_own =
            |entry: &&Entry| entry.controller_uid == controller.uid() && entry.namespace == pod.namespace();
        if let Some(entry) = entries.iter().find(is_own) {
            return entry.identity.clone();
        }
        if entries.len() == CONTROLLERS_MAX {
            entries.pop_front();
        }
        let identity = SharedIdentity::default();
        entries.push_back(Entry {
            namespace: pod.namespace().to_owned(),
            controller_uid: controller.uid().to_owned(),
            expires_at: now + SHARED_FOR,
            identity: identity.clone(),
        });
        identity
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_recent_pods_of_one_controller_and_namespace_share_an_answer() {
        let identities = Identities::default();
        // The namespace's UID that a pod gets if the API server would respond with `answer`.
        let ask = async |namespace: &str, controller: Option<&str>, answer: Option<&str>| {
            let owners = Vec::from_iter(controller.map(|uid| json!({"uid": uid, "controller": true})));
            let pod =
                Pod::from_json(json!({"metadata": {"namespace": namespace, "ownerReferences": owners}}));
            let answer = answer.map(|uid| Identity {
                pod_uid: String::new(),
                namespace_uid: uid.into(),
                job_owner: None,
            });
            identities.of(&pod).get_or_fetch(async { answer }).await.map(|identity| identity.namespace_uid)
        };
        for (namespace, controller, answer, wanted) in [
            ("a", Some("x"), None, None),
            ("a", Some("x"), Some("1"), Some("1")),
            ("a", Some("x"), Some("2"), Some("1")),
            ("b", Some("x"), Some("3"), Some("3")),
            ("a", Some("y"), Some("4"), Some("4")),
            ("a", None, Some("5"), Some("5")),
            ("a", None, Some("6"), Some("6")),
        ] {
            assert_eq!(ask(namespace, controller, answer).await.as_deref(), wanted);
        }
        tokio::time::advance(SHARED_FOR).await;
        assert_eq!(ask("a", Some("x"), Some("7")).await.as_deref(), Some("7"));
    }

    #[test]
    fn an_answer_does_not_pass_between_a_deleted_pod_and_another() {
        for (asker, pod, wanted) in
            [("a", "b", true), ("gone", "gone", true), ("gone", "b", false), ("a", "gone", false)]
        {
            let identity = Identity { pod_uid: asker.into(), namespace_uid: "1".into(), job_owner: None };
            assert_eq!(identity.holds_for(pod, |uid| uid != "gone"), wanted, "{asker} {pod}");
        }
    }
}
