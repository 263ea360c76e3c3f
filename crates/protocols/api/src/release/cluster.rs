//! The release that a cluster has stored, and what a server reports to `isopod upgrade` about raising it.

use super::{Release, ReleaseError, Selection};
use crate::facts::{Facts, ResourceFacts};
use crate::schema::Node;
use serde::{Deserialize, Serialize};

/// Where a server has its [`Report`]. A PUT of a release stores it, and restarts that server with it.
pub const PATH: &str = "/isopod/kubernetes-version";

/// The stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterVersion {
    /// The release that the cluster serves.
    pub release: Release,
    /// The one that it was created with, which its flags may still name.
    pub created: Release,
    /// Whether it has [isopod's extra gates](Selection::with_extra_gates). Raising the release keeps them, since
    /// workloads may use them.
    pub extra_gates: bool,
}

/// Why a server cannot run a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The binary is too old or too new.
    #[error("the cluster has Kubernetes {0}, but {1}: run another release of isopod")]
    NotServed(Release, ReleaseError),
    /// The flag names a later release.
    #[error(
        "--kubernetes-version is {asked}, but the cluster has {stored}: start without the flag, and run `isopod upgrade \
         --kubernetes-version {next}`", next = stored.next()
    )]
    Later {
        /// The flag's value.
        asked: Release,
        /// The cluster's.
        stored: Release,
    },
    /// The flag names a release that the cluster has never had.
    #[error("--kubernetes-version is {asked}, but the cluster has {stored}, which cannot be lowered")]
    Earlier {
        /// The flag's value.
        asked: Release,
        /// The cluster's.
        stored: Release,
    },
}

impl ClusterVersion {
    /// That of a cluster without a record, whatever the default for new ones is.
    pub const UNRECORDED: ClusterVersion =
        ClusterVersion { release: Release::V1_36, created: Release::V1_36, extra_gates: true };

    /// That of a new cluster.
    pub fn new(asked: Option<Release>) -> ClusterVersion {
        let release = asked.unwrap_or(Release::DEFAULT);
        ClusterVersion { release, created: release, extra_gates: asked.is_none() }
    }

    /// Checks that this binary can serve the cluster, and that `--kubernetes-version` names a release that it has had.
    pub fn check(self, asked: Option<Release>) -> Result<ClusterVersion, Mismatch> {
        let stored = self.release.check_served().map_err(|error| Mismatch::NotServed(self.release, error))?;
        match asked {
            Some(asked) if asked > stored => Err(Mismatch::Later { asked, stored }),
            Some(asked) if asked < self.created => Err(Mismatch::Earlier { asked, stored }),
            _ => Ok(self),
        }
    }

    /// What the cluster's servers and agents select.
    pub fn selection(self) -> Selection {
        let selection = Selection::of(self.release);
        if self.extra_gates { selection.with_extra_gates() } else { selection }
    }
}

/// What one server knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The server's node name.
    pub server: String,
    /// The release that the cluster has stored.
    pub stored: Release,
    /// The one that this server serves: an earlier one until it has restarted.
    pub serving: Release,
    /// The newest that its binary can serve.
    pub newest: Release,
    /// The resources with objects that the next release cannot read, and the number of those.
    pub objects: Vec<(String, u64)>,
    /// The recent requests for APIs that the next release does not have.
    pub requests: Vec<LastRequest>,
}

/// The last request for a resource in one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastRequest {
    /// As `RESOURCE.VERSION.GROUP`.
    pub resource: String,
    /// Who sent it.
    pub user: String,
    /// How long ago.
    pub seconds_ago: u64,
}

/// Whether a later release can read and serve the objects that were stored for a resource.
///
/// An alpha version may also lose fields, without which an object can mean something else: a selector, all devices.
pub fn keeps_objects(later: &Facts, resource: &ResourceFacts) -> bool {
    let stored = later.kind(&resource.storage_group, &resource.storage_version, &resource.kind);
    let is_alpha = resource.version == resource.storage_version && resource.version.contains("alpha");
    later.preferred_resource(&resource.group, &resource.plural).is_some()
        && stored
            .is_some_and(|stored| !is_alpha || has_all_fields(stored.schema.root(), resource.schema.root()))
}

/// No alpha type is recursive.
fn has_all_fields(later: Node<'_>, earlier: Node<'_>) -> bool {
    match later.element().zip(earlier.element()) {
        Some((later, earlier)) => has_all_fields(later, earlier),
        None => earlier.fields().all(|field| {
            later.field(field.json()).is_some_and(|same| has_all_fields(same.node(), field.node()))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_flag_may_name_any_release_that_the_cluster_has_had() {
        let raised = ClusterVersion { release: Release::V1_36, ..ClusterVersion::new(Some(Release::V1_35)) };
        let errors =
            Release::served().map(|asked| raised.check(Some(asked)).err().map(|error| error.to_string()));
        let want = [
            Some("--kubernetes-version is 1.34, but the cluster has 1.36, which cannot be lowered"),
            None,
            None,
            Some(
                "--kubernetes-version is 1.37, but the cluster has 1.36: start without the flag, and run `isopod upgrade \
                 --kubernetes-version 1.37`",
            ),
        ];
        assert_eq!(errors.collect::<Vec<_>>(), want.map(|text| text.map(str::to_owned)));
        let later = ClusterVersion { release: Release::NEWEST.next(), ..raised };
        assert!(matches!(later.check(None), Err(Mismatch::NotServed(..))));
    }

    #[test]
    fn the_record_has_a_stable_format() {
        let text = r#"{"release":"1.36","created":"1.36","extraGates":true}"#;
        assert_eq!(serde_json::to_string(&ClusterVersion::UNRECORDED).unwrap(), text);
        assert_eq!(serde_json::from_str::<ClusterVersion>(text).unwrap(), ClusterVersion::UNRECORDED);
    }

    /// The check before an upgrade looks only at the storage version of the release before it, so a version that was
    /// used earlier must not lose its types later.
    #[test]
    fn only_alpha_objects_are_lost_and_only_in_the_next_release() {
        let all: Vec<Facts> = Release::served().map(|release| Facts::load(&Selection::of(release))).collect();
        let mut lost = BTreeSet::new();
        for (at, facts) in all.iter().enumerate() {
            for resource in facts.resources() {
                if let Some(steps) = all[at..].iter().position(|later| !keeps_objects(later, resource)) {
                    lost.insert(format!("{} {} after {steps}", resource.plural, resource.storage_version));
                }
            }
        }
        let want = [
            "devicetaintrules v1alpha3 after 1",
            "podcertificaterequests v1alpha1 after 1",
            "podgroups v1alpha2 after 1",
            "workloads v1alpha2 after 1",
        ];
        assert_eq!(Vec::from_iter(lost), want);
    }
}
