//! The Pods API (`PodsAPI`): the node's pods with the status that the kubelet has computed, over gRPC on a Unix socket.
//!
//! Nothing is kept or computed without a client. Unlike upstream, calls are not rate-limited, and a watch that falls
//! behind is not closed: it skips to the latest state of each pod.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::codec::proto;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodCondition, PodPhase, PodStatus};
use isopod_api::{Value, json};
use isopod_plugin_api::pods::{
    EventType, GET_POD, GetPodRequest, GetPodResponse, LIST_PODS, ListPodsResponse, WATCH_PODS,
    WatchPodsEvent,
};
use isopod_plugin_api::{Responses, Status, StreamHandler};
use prost::Message;
use tokio::sync::watch;

use super::{PodShared, Pods};
use crate::config::PODS_API_DIR;

/// The longest delay before the socket is created again.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Serves below the kubelet's root directory until the future is dropped.
pub(crate) async fn serve(pods: Arc<Pods>, root: PathBuf) {
    let path = root.join(PODS_API_DIR).join("pods-api.sock");
    let handler: StreamHandler =
        Arc::new(move |method, message| Box::pin(std::future::ready(respond(&pods, &method, &message))));
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY_MAX);
    loop {
        match isopod_plugin_api::listen(&path) {
            Ok(listener) => match isopod_plugin_api::serve_streams(listener, handler.clone()).await {},
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to serve the Pods API"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn respond(pods: &Arc<Pods>, method: &str, message: &[u8]) -> Result<Responses, Status> {
    match method {
        LIST_PODS | GET_POD | WATCH_PODS if !pods.knows_all() => {
            Err(Status::failed_precondition("Kubelet is initializing"))
        }
        LIST_PODS => {
            let pods = snapshots(pods).values().map(Snapshot::encode).collect();
            Ok(Responses::one(ListPodsResponse { pods }.encode_to_vec()))
        }
        GET_POD => {
            let request = GetPodRequest::decode(message);
            let uid = request.map_err(|error| Status::invalid_argument(error.to_string()))?.pod_uid;
            let shared =
                pods.get(&uid).ok_or_else(|| Status::not_found(format!("pod with UID {uid} not found")))?;
            Ok(Responses::one(GetPodResponse { pod: Snapshot::of(&shared).encode() }.encode_to_vec()))
        }
        WATCH_PODS => Ok(Responses::new(futures::stream::unfold(Watcher::new(pods), Watcher::next))),
        _ => Err(Status::unimplemented(method)),
    }
}

/// A pod and its status at one time.
#[derive(PartialEq)]
struct Snapshot {
    pod: Arc<Pod>,
    status: PodStatus,
}

impl Snapshot {
    fn of(shared: &PodShared) -> Self {
        let (pod, own) = (shared.pod(), shared.with_view(|view| view.status.clone()));
        let status = if own.phase().is_set() { own } else { unconfirmed(&pod) };
        Self { pod, status }
    }

    fn encode(&self) -> Vec<u8> {
        encode(&Pod::clone(&self.pod).with(Pod::STATUS, &self.status).json().without_nulls())
    }
}

/// The stored status of a pod whose worker has computed none yet. It does not count as ready.
fn unconfirmed(pod: &Pod) -> PodStatus {
    let mut status = pod.status().clone();
    status.set_default(PodStatus::PHASE, PodPhase::Pending);
    for ready in status.conditions_mut().iter_mut().filter(|c| c.type_() == "Ready" && c.status() == "True") {
        ready
            .set(PodCondition::STATUS, "False")
            .set(PodCondition::REASON, "ContainersNotReady")
            .set(PodCondition::MESSAGE, "Kubelet is initializing pod containers");
    }
    status
}

fn encode(pod: &Value) -> Vec<u8> {
    let kind = isopod_api::facts::builtin().kind("", "v1", "Pod").expect("every release has pods");
    proto::encode_message(&kind.schema, pod)
}

/// By UID.
fn snapshots(pods: &Pods) -> BTreeMap<String, Snapshot> {
    pods.list().iter().map(|shared| (shared.uid.clone(), Snapshot::of(shared))).collect()
}

/// One `WatchPods` call.
struct Watcher {
    pods: Arc<Pods>,
    changed: watch::Receiver<u64>,
    /// What the client has once it has received the pending events.
    sent: BTreeMap<String, Snapshot>,
    /// At most one event for each pod, and the end of the first list.
    pending: VecDeque<WatchPodsEvent>,
}

impl Watcher {
    fn new(pods: &Arc<Pods>) -> Self {
        let changed = pods.subscribe();
        let mut watcher =
            Self { pods: pods.clone(), changed, sent: BTreeMap::new(), pending: VecDeque::new() };
        watcher.compare();
        watcher.push(EventType::InitialSyncComplete, Vec::new());
        watcher
    }

    async fn next(mut self) -> Option<(Result<Vec<u8>, Status>, Self)> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Some((Ok(event.encode_to_vec()), self));
            }
            self.changed.changed().await.ok()?;
            self.compare();
        }
    }

    fn compare(&mut self) {
        let (before, now) = (std::mem::take(&mut self.sent), snapshots(&self.pods));
        for (uid, gone) in before.iter().filter(|(uid, _)| !now.contains_key(*uid)) {
            let identity =
                json!({"metadata": {"name": gone.pod.name(), "namespace": gone.pod.namespace(), "uid": uid}});
            self.push(EventType::Deleted, encode(&identity));
        }
        for (uid, snapshot) in &now {
            match before.get(uid) {
                None => self.push(EventType::Added, snapshot.encode()),
                Some(old) if old != snapshot => self.push(EventType::Modified, snapshot.encode()),
                Some(_) => {}
            }
        }
        self.sent = now;
    }

    fn push(&mut self, event_type: EventType, pod: Vec<u8>) {
        self.pending.push_back(WatchPodsEvent { event_type: event_type.into(), pod });
    }
}

#[cfg(test)]
mod tests {
    use isopod_plugin_api::{Code, ResponseStream, Socket};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// The UID, the phase and the status of the first condition.
    fn summary(message: &[u8]) -> String {
        let kind = isopod_api::facts::builtin().kind("", "v1", "Pod").unwrap();
        let pod = proto::decode_message(&kind.schema, message).unwrap();
        let paths = ["/metadata/uid", "/status/phase", "/status/conditions/0/status"];
        paths.into_iter().filter_map(|path| pod.pointer(path)?.as_str()).collect::<Vec<_>>().join(" ")
    }

    async fn event(stream: &mut ResponseStream) -> (EventType, String) {
        let event: WatchPodsEvent = stream.next().await.unwrap().unwrap();
        (event.event_type(), summary(&event.pod))
    }

    #[tokio::test]
    async fn pods_are_listed_read_and_watched_with_the_kubelets_own_status() {
        let (dir, pods) = (tempfile::tempdir().unwrap(), Arc::new(Pods::new()));
        let text = "{metadata: {uid: a}, status: {conditions: [{type: Ready, status: 'True'}]}}";
        let shared =
            pods.upsert(Arc::new(isopod_api::yaml::from_slice(text.as_bytes()).unwrap()), false).unwrap();
        tokio::spawn(serve(pods.clone(), dir.path().to_owned()));
        let path = dir.path().join("pods-api/pods-api.sock");
        while !path.exists() {
            tokio::task::yield_now().await;
        }
        let socket = Socket::new(&path);
        let early = socket.call::<_, ListPodsResponse>(LIST_PODS, &(), LIMIT).await;
        assert_eq!(early.unwrap_err().code, Code::FailedPrecondition);

        pods.set_listed();
        let list: ListPodsResponse = socket.call(LIST_PODS, &(), LIMIT).await.unwrap();
        assert_eq!(list.pods.iter().map(|pod| summary(pod)).collect::<Vec<_>>(), ["a Pending False"]);
        for (uid, want) in [("a", Ok("a Pending False".to_owned())), ("b", Err(Code::NotFound))] {
            let request = GetPodRequest { pod_uid: uid.to_owned() };
            let found = socket.call::<_, GetPodResponse>(GET_POD, &request, LIMIT).await;
            assert_eq!(found.map(|found| summary(&found.pod)).map_err(|error| error.code), want);
        }

        let mut stream = socket.watch(WATCH_PODS, &(), LIMIT).await.unwrap();
        assert_eq!(event(&mut stream).await, (EventType::Added, "a Pending False".to_owned()));
        assert_eq!(event(&mut stream).await.0, EventType::InitialSyncComplete);
        shared.view.write().status.set(PodStatus::PHASE, PodPhase::Running);
        pods.touch();
        assert_eq!(event(&mut stream).await, (EventType::Modified, "a Running".to_owned()));
        pods.remove("a", None);
        pods.retire("a");
        assert_eq!(event(&mut stream).await, (EventType::Deleted, "a".to_owned()));
    }
}
