//! What is recorded about a pod whose logs are kept, and who may see them.
//!
//! A namespace's UID distinguishes it from a deleted namespace of the same name. If the UID was not recorded, creation
//! times are compared instead, which requires synchronized clocks on the servers.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How many minutes a CronJob's pod may be younger than its scheduled time: a month.
const SCHEDULE_DELAY_MINUTES_MAX: i64 = 31 * 24 * 60;

/// A controller of a pod, or of another controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) kind: String,
    pub(crate) name: String,
}

/// The identity of a pod.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) namespace: String,
    /// `None` if the API server could not be asked while the pod existed.
    pub(crate) namespace_uid: Option<String>,
    pub(crate) pod: String,
    pub(crate) uid: String,
    /// The nearest first.
    pub(crate) owners: Vec<Owner>,
    /// By the API server's clock.
    pub(crate) created_at: Timestamp,
}

/// One incarnation of a namespace.
pub(crate) struct Namespace<'a> {
    pub(crate) name: &'a str,
    pub(crate) uid: &'a str,
    pub(crate) created_at: Timestamp,
}

impl Record {
    /// `now` stands in for the creation time of a static pod.
    pub(crate) fn of(pod: &Pod, namespace_uid: Option<String>, now: Timestamp) -> Self {
        let created_at = pod.metadata().creation_timestamp().get().unwrap_or(now);
        Self {
            namespace: pod.namespace().to_owned(),
            namespace_uid,
            pod: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            owners: owners(pod, created_at),
            created_at,
        }
    }

    /// Adds owners that the pod itself does not show.
    pub(crate) fn add_owners(&mut self, owners: impl IntoIterator<Item = Owner>) {
        for owner in owners {
            if !self.owners.contains(&owner) {
                self.owners.push(owner);
            }
        }
    }

    /// Whether the pod was in this namespace, and not in an earlier one of the same name.
    pub(crate) fn is_in(&self, namespace: &Namespace<'_>) -> bool {
        let is_younger = self.created_at >= namespace.created_at;
        self.namespace == namespace.name
            && self.namespace_uid.as_ref().map_or(is_younger, |uid| uid == namespace.uid)
    }

    /// Whether the pod is, or belongs to, this object. An empty kind or name matches all.
    pub(crate) fn belongs_to(&self, kind: &str, name: &str) -> bool {
        let owners = self.owners.iter().map(|owner| (owner.kind.as_str(), owner.name.as_str()));
        owners.chain([("Pod", self.pod.as_str())]).any(|(own_kind, own_name)| {
            (kind.is_empty() || kind.eq_ignore_ascii_case(own_kind)) && (name.is_empty() || name == own_name)
        })
    }
}

/// A kubelet may not read ReplicaSets and Jobs, so their owners are derived from their names, which needs no API server.
fn owners(pod: &Pod, created_at: Timestamp) -> Vec<Owner> {
    let owner = |kind: &str, name: &str| Owner { kind: kind.to_owned(), name: name.to_owned() };
    let hash = pod.metadata().labels().get("pod-template-hash");
    let is_schedule = |suffix: &str| {
        let delay = suffix.parse::<u32>().map(|minute| created_at.as_second() / 60 - i64::from(minute));
        // The controller's clock may be ahead of the API server's.
        delay.is_ok_and(|delay| (-60..=SCHEDULE_DELAY_MINUTES_MAX).contains(&delay))
    };
    let mut owners = Vec::new();
    for reference in pod.metadata().owner_references() {
        owners.push(owner(reference.kind(), reference.name()));
        match (reference.kind(), reference.name().rsplit_once('-')) {
            ("ReplicaSet", Some((name, suffix))) if hash == Some(suffix) => {
                owners.push(owner("Deployment", name));
            }
            ("Job", Some((name, suffix))) if is_schedule(suffix) => owners.push(owner("CronJob", name)),
            _ => {}
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View;

    use super::*;

    /// Created in minute 29,453,760 of the epoch.
    fn record(kind: &str, name: &str, namespace_uid: Option<&str>) -> Record {
        let pod = Pod::from_json(json!({"metadata": {"name": "p", "namespace": "shop", "uid": "1",
            "creationTimestamp": "2026-01-01T00:00:00Z", "labels": {"pod-template-hash": "5d4f"},
            "ownerReferences": [{"kind": kind, "name": name}]}}));
        Record::of(&pod, namespace_uid.map(str::to_owned), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn deployments_and_cron_jobs_are_derived_from_names() {
        for (kind, name, parent) in [
            ("ReplicaSet", "my-web-5d4f", Some("Deployment/my-web")),
            ("ReplicaSet", "my-web", None),
            ("Job", "backup-29453759", Some("CronJob/backup")),
            ("Job", "backup-20260101", None),
            ("StatefulSet", "db-5d4f", None),
        ] {
            let record = record(kind, name, None);
            let found = record.owners.get(1).map(|owner| format!("{}/{}", owner.kind, owner.name));
            assert_eq!(found.as_deref(), parent, "{name}");
            assert!(
                record.belongs_to(kind, name) && record.belongs_to("Pod", "p") && record.belongs_to("", "")
            );
            assert!(!record.belongs_to("Pod", name));
        }
    }

    #[test]
    fn a_recreated_namespace_does_not_have_its_predecessors_pods() {
        let (before, after) = ("2025-12-31T23:59:59Z", "2026-01-01T00:00:01Z");
        for (recorded, created_at, wanted) in [
            (Some("new"), after, true),
            (Some("old"), before, false),
            (None, before, true),
            (None, after, false),
        ] {
            let namespace = Namespace { name: "shop", uid: "new", created_at: created_at.parse().unwrap() };
            assert_eq!(record("Job", "j", recorded).is_in(&namespace), wanted, "{recorded:?} {created_at}");
        }
    }
}
