//! The newest status of a pod that the kubelet knows to be stored in the API.
//!
//! It comes from the pod watch or from the response to the kubelet's own write, whichever is newer. Others write the
//! status too: the node lifecycle controller marks the pods of an unreachable node as not ready.

use isopod_api::Map;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Pod, PodStatus};

#[derive(Default)]
pub(super) struct StoredStatus {
    uid: String,
    pub(super) status: PodStatus,
    /// A patch that is known not to change this status, because the API server drops or rewrites what it sets.
    pub(super) ineffective: Map,
    pub(super) version: u64,
    /// The resource version that the watch delivered last.
    pub(super) watched: u64,
}

impl StoredStatus {
    /// Takes a pod from the watch, unless the watch is still behind the kubelet's last write. A watch goes backwards only
    /// when the store was restored from a snapshot.
    pub(super) fn watched(&mut self, pod: &Pod) {
        let version = version_of(pod);
        let is_same_pod = pod.uid() == self.uid;
        if !is_same_pod || !(self.watched..self.version).contains(&version) {
            self.written(pod);
        }
        self.watched = version;
    }

    /// Whether the watch has yet to show the last write.
    pub(super) fn is_ahead_of_watch(&self) -> bool {
        self.version > self.watched
    }

    /// Takes a response of the API server.
    pub(super) fn written(&mut self, pod: &Pod) {
        self.uid = pod.uid().to_owned();
        let status = pod.status().clone();
        if status != self.status {
            (self.status, self.ineffective) = (status, Map::new());
        }
        self.version = version_of(pod);
    }
}

fn version_of(pod: &Pod) -> u64 {
    pod.resource_version().parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use isopod_api::view::View;

    use super::*;

    fn pod(uid: &str, version: &str, message: &str) -> Pod {
        let pod =
            json!({"metadata": {"uid": uid, "resourceVersion": version}, "status": {"message": message}});
        View::from_json(pod)
    }

    #[test]
    fn the_newest_status_wins() {
        let mut stored = StoredStatus::default();
        stored.watched(&pod("a", "8", "created"));
        stored.written(&pod("a", "11", "own"));
        for (uid, version, message, wanted) in [
            ("a", "8", "created", "own"),
            ("a", "9", "overwritten", "own"),
            ("a", "11", "same version in a restored store", "same version in a restored store"),
            ("a", "12", "foreign", "foreign"),
            ("a", "9", "restored", "restored"),
            ("b", "9", "another mirror pod", "another mirror pod"),
        ] {
            stored.watched(&pod(uid, version, message));
            assert_eq!(stored.status.message(), wanted, "{uid} {version}");
        }
    }
}
