//! Per-kind behaviour: one [`Strategy`] of plain functions for each kind, in one table.
//!
//! The API server uses the same code path for every resource and calls the strategy only where kinds differ. All
//! functions receive defaulted objects in their storage version. A kind without its own file gets
//! [`Strategy::DEFAULT`]. To add a kind's rules, add a file and a line here. A strategy's functions take a
//! [`isopod_api::Value`] and read it through the views of [`isopod_api::view`], so the compiler checks field names. The
//! paths of selectable fields are strings.
//!
//! Some kinds have more selectable fields than upstream's, such as `spec.storageClassName` of PersistentVolumes and
//! `spec.parentRef.*` of IPAddresses, so that clients can filter on the server.
//!
//! Validation errors have upstream's status code, field and reason, which are what programs read. They show an invalid
//! list or object as the client sent it and not as upstream's internal type, and a few are worded differently. They
//! keep the index of a list item where upstream omits it, as in `downwardAPI.items[0].path`, to show which item is
//! invalid.

mod base64;
mod bounds;
mod columns;
mod conditions;
mod deprecated;
pub mod gates;
pub mod inert;
mod ip;
pub mod meta;
mod pem;
mod shared;
pub mod stored;
mod strategy;

mod admissionregistration;
pub mod apiextensions;
mod apiserver;
mod apps;
mod autoscaling;
mod batch;
mod certificates;
mod configmap;
mod coordination;
mod endpoints;
mod event;
mod flowcontrol;
mod limits;
mod metrics;
mod namespace;
mod networking;
mod node;
mod pod;
mod podspec;
mod policy;
mod rbac;
mod resource;
mod scheduling;
mod secret;
pub mod service;
mod serviceaccount;
mod storage;

use isopod_api::release::Gate;
use isopod_api::release::changes::kinds as changes;

pub use certificates::date_conditions as date_csr_conditions;
pub use columns::{AGE, Column, NAME, age, human_duration};
pub use meta::NameRule;
pub use strategy::{Absent, Context, GraceRule, Strategy};

/// All kinds with rules of their own.
static TABLE: &[&[&Strategy]] = &[
    admissionregistration::STRATEGIES,
    apiextensions::STRATEGIES,
    apiserver::STRATEGIES,
    apps::STRATEGIES,
    autoscaling::STRATEGIES,
    batch::STRATEGIES,
    certificates::STRATEGIES,
    configmap::STRATEGIES,
    coordination::STRATEGIES,
    endpoints::STRATEGIES,
    event::STRATEGIES,
    flowcontrol::STRATEGIES,
    limits::STRATEGIES,
    metrics::STRATEGIES,
    namespace::STRATEGIES,
    networking::STRATEGIES,
    node::STRATEGIES,
    pod::STRATEGIES,
    policy::STRATEGIES,
    rbac::STRATEGIES,
    resource::STRATEGIES,
    scheduling::STRATEGIES,
    secret::STRATEGIES,
    service::STRATEGIES,
    serviceaccount::STRATEGIES,
    storage::STRATEGIES,
];

/// A condition on the release or its gates, and the strategy that then replaces the one in the table.
type Variant = (fn() -> bool, &'static Strategy);

/// The kinds whose settings or columns differ between releases. Functions test gates and changes themselves.
static VARIANTS: &[Variant] = &[
    (|| changes::DETAILED_CRD_TABLE.is_on(), &apiextensions::WITH_DETAILED_TABLE),
    (|| Gate::HPAGeneration.is_on(), &autoscaling::WITH_GENERATION),
    (|| changes::POOL_NAME_SELECTOR.is_on(), &resource::SLICE_WITH_POOL_SELECTOR),
    (|| !changes::ACCOUNT_TABLE_WITHOUT_SECRETS.is_on(), &serviceaccount::WITH_SECRETS_COLUMN),
];

/// The strategy of a kind in the selected release.
pub fn strategy(group: &str, kind: &str) -> &'static Strategy {
    let variants = VARIANTS.iter().filter(|(applies, _)| applies()).map(|(_, variant)| *variant);
    variants
        .chain(TABLE.iter().flat_map(|file| file.iter().copied()))
        .find(|s| s.group == group && s.kind == kind)
        .unwrap_or(&Strategy::DEFAULT)
}

/// The errors as clients see them.
#[cfg(test)]
fn texts(errors: &isopod_api::field::ErrorList) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod scripts;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_once() {
        let mut seen = std::collections::BTreeSet::new();
        for s in TABLE.iter().flat_map(|f| f.iter()) {
            assert!(seen.insert((s.group, s.kind)), "{s:?} stands twice");
            let cells = (s.row)(&isopod_api::json!({}), jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(cells.len(), s.columns.len(), "cells of {s:?}");
        }
    }

    #[test]
    fn settings_and_columns_of_strategies_follow_the_release() {
        use isopod_api::release::{Release, Selection};
        isopod_testkit::own_process!();
        for (release, want) in [
            (Release::V1_34, (2, false, false, 1)),
            (Release::V1_35, (2, false, false, 0)),
            (Release::V1_36, (2, false, false, 0)),
            (Release::V1_37, (8, true, true, 0)),
        ] {
            Selection::of(release).apply();
            let found = (
                strategy("apiextensions.k8s.io", "CustomResourceDefinition").columns.len(),
                strategy("autoscaling", "HorizontalPodAutoscaler").generation,
                strategy("resource.k8s.io", "ResourceSlice").selectable_label("", "spec.pool.name").is_some(),
                strategy("", "ServiceAccount").columns.len(),
            );
            assert_eq!(found, want, "{release}");
        }
        for (_, s) in VARIANTS {
            let cells = (s.row)(&isopod_api::json!({}), jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(cells.len(), s.columns.len(), "cells of {s:?}");
        }
    }

    /// Whether a status update may change labels and finalizers depends on the kind, and clients rely on both
    /// behaviours.
    #[test]
    fn metadata_changes_in_status_updates_depend_on_the_kind() {
        use isopod_api::json;
        let old = json!({"metadata": {"labels": {"a": "old"}, "ownerReferences": [{"name": "a"}]}});
        let sent = json!({"metadata": {"labels": {"a": "new"}, "finalizers": ["a.b/c"]}});
        let outcome = |group, kind| {
            let mut new = sent.clone();
            (strategy(group, kind).prepare_for_status_update)(&mut new, &old, &Context::TEST);
            new
        };
        for (group, kind) in [
            ("admissionregistration.k8s.io", "ValidatingAdmissionPolicy"),
            ("apiregistration.k8s.io", "APIService"),
            ("certificates.k8s.io", "PodCertificateRequest"),
            ("flowcontrol.apiserver.k8s.io", "FlowSchema"),
            ("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration"),
            ("networking.k8s.io", "ServiceCIDR"),
            ("resource.k8s.io", "DeviceTaintRule"),
            ("resource.k8s.io", "ResourceClaim"),
            ("storage.k8s.io", "CSINode"),
            ("storage.k8s.io", "VolumeAttachment"),
            ("storagemigration.k8s.io", "StorageVersionMigration"),
        ] {
            assert_eq!(outcome(group, kind), old, "{kind}");
        }
        for (group, kind) in [("apps", "StatefulSet"), ("batch", "Job"), ("", "Node"), ("", "ResourceQuota")]
        {
            assert_eq!(outcome(group, kind), sent, "{kind}");
        }
        // Its labels select pods.
        let deployment = outcome("apps", "Deployment");
        assert_eq!(deployment, json!({"metadata": {"labels": {"a": "old"}, "finalizers": ["a.b/c"]}}));
    }

    /// Strategies receive any object that decodes, so absent or empty fields must never cause a panic.
    #[test]
    fn strategies_do_not_panic_on_empty_fields() {
        use isopod_api::json;
        let hollow = [
            json!({}),
            json!({"metadata": {}, "spec": {}, "status": {}}),
            json!({"metadata": {"name": "a"}, "spec": {"template": {"spec": {"containers": [{}], "volumes": [{}]}},
                "containers": [{}], "initContainers": [{}], "volumes": [{}], "ports": [{}], "jobTemplate": {"spec": {}},
                "rules": [{}], "taints": [{}], "metrics": [{}], "limits": [{}], "drivers": [{}]},
                "webhooks": [{}], "subsets": [{}], "endpoints": [{}], "rules": [{}], "subjects": [{}]}),
        ];
        for s in TABLE.iter().flat_map(|f| f.iter()) {
            for object in &hollow {
                for old in &hollow {
                    let (mut new, context) = (object.clone(), Context::TEST);
                    (s.prepare_for_create)(&mut new, &context);
                    (s.validate)(&new, &context);
                    (s.prepare_for_update)(&mut new, old, &context);
                    (s.validate_update)(&new, old, &context);
                    (s.prepare_for_status_update)(&mut new, old, &context);
                    (s.validate_status_update)(&new, old, &context);
                    (s.prepare_for_subresource)(&mut new, &context);
                    (s.validate_subresource)(&new, old, &context);
                    (s.warnings)(&new, Some(old));
                    assert_eq!((s.row)(&new, context.now).len(), s.columns.len(), "cells of {s:?}");
                }
            }
        }
    }
}
