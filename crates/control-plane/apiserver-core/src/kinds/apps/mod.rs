//! Deployments, ReplicaSets, StatefulSets, DaemonSets, ControllerRevisions and ReplicationControllers.
//!
//! Unlike upstream, the `non-convertible.kubernetes.io` annotations of ReplicationControllers have no effect, since
//! they are obsolete.

mod columns;
mod stateful_set;
mod validate;

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::{DaemonSet, Deployment, ReplicaSet};
use isopod_api::view::meta::ObjectMeta;

use super::shared::count_change_of;
use super::{Absent, Strategy, meta, pod};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        validate: validate::deployment,
        // Its ReplicaSets inherit the annotations, so the controller must see a change.
        prepare_for_update: |new, old, _| {
            count_change_of(Deployment::of_mut(new), Deployment::of(old), |object| {
                object.metadata().annotations().json()
            })
        },
        prepare_for_status_update: |new, old, _| {
            if let Some(metadata) = Deployment::of_mut(new).field_mut(Deployment::METADATA) {
                metadata.copy_from(ObjectMeta::LABELS, old.metadata());
            }
        },
        validate_update: validate::deployment_update,
        validate_status_update: validate::deployment_status,
        columns: columns::DEPLOYMENT,
        row: columns::deployment,
        ..workload("Deployment")
    },
    &Strategy {
        validate: validate::daemon_set,
        warnings: |new, old| pod::template_warnings::<DaemonSet>(new, old, |set| set.spec().template()),
        validate_update: validate::daemon_set_update,
        validate_status_update: validate::daemon_set_status,
        complete_sent: |new| {
            if new.metadata().annotations().get(TEMPLATE_GENERATION).is_none() {
                template_generation(new, 0);
            }
        },
        // The pods of a restored DaemonSet are labelled with its generation.
        prepare_for_create: |new, _| {
            let sent = known_template_generation(new);
            template_generation(new, sent.max(1));
        },
        prepare_for_status_update: |new, old, _| template_generation(new, known_template_generation(old)),
        prepare_for_update: |new, old, _| {
            let changed = DaemonSet::of(new).spec().template() != DaemonSet::of(old).spec().template();
            template_generation(new, known_template_generation(old).saturating_add(i64::from(changed)));
        },
        columns: columns::DAEMON_SET,
        row: columns::daemon_set,
        ..workload("DaemonSet")
    },
    &Strategy {
        name: meta::label,
        validate: stateful_set::create,
        validate_update: stateful_set::update,
        warnings: stateful_set::warnings,
        validate_status_update: validate::stateful_set_status,
        columns: columns::STATEFUL_SET,
        row: columns::stateful_set,
        ..workload("StatefulSet")
    },
    &Strategy {
        validate: validate::replica_set,
        validate_update: validate::replica_set_update,
        ..replicas("ReplicaSet")
    },
    &Strategy {
        group: "",
        orphan_by_default: true,
        name: super::meta::long_name,
        validate: validate::replication_controller,
        validate_update: validate::replication_controller_update,
        ..replicas("ReplicationController")
    },
    &Strategy {
        group: "apps",
        kind: "ControllerRevision",
        validate: validate::revision,
        validate_update: validate::revision_update,
        columns: columns::REVISION,
        row: columns::revision,
        ..Strategy::DEFAULT
    },
];

const fn replicas(kind: &'static str) -> Strategy {
    Strategy {
        validate_status_update: validate::replicas_status,
        selectable: &[("status.replicas", "status.replicas")],
        selectable_absent: &[("status.replicas", Absent::Text("0"))],
        columns: columns::REPLICAS,
        row: columns::replicas,
        ..workload(kind)
    }
}

const fn workload(kind: &'static str) -> Strategy {
    Strategy {
        group: "apps",
        kind,
        generation: true,
        // All workloads have their template where a ReplicaSet does.
        warnings: |new, old| pod::workload_warnings::<ReplicaSet>(new, old, |set| set.spec().template()),
        ..Strategy::DEFAULT
    }
}

/// The deprecated annotation that counts template changes of a DaemonSet, for clients that still read it.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

fn known_template_generation(object: &Value) -> i64 {
    let known = object.metadata().annotations().get(TEMPLATE_GENERATION);
    known.and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn template_generation(object: &mut Value, generation: i64) {
    object.metadata_mut().annotations_mut().insert(TEMPLATE_GENERATION, generation.to_string());
}
