//! CertificateSigningRequests, ClusterTrustBundles and PodCertificateRequests.

mod columns;
mod pod_request;
mod signers;
mod validate;

use isopod_api::object::child_mut;
use isopod_api::{Value, json};

use super::check::check_update;
use super::shared::{items_mut, keep_metadata, list_at};
use super::{Context, Strategy, meta};

pub(super) use signers::{bundle_name, pod_certificate_seconds, signer_name, user_annotations};

pub(super) const STRATEGIES: &[&Strategy] = &[&REQUEST, &TRUST_BUNDLE, &POD_REQUEST];

const REQUEST: Strategy = Strategy {
    group: "certificates.k8s.io",
    kind: "CertificateSigningRequest",
    name: meta::path_segment,
    prepare_for_create: record_requester,
    prepare_for_update: |new, old, _| {
        new["spec"] = old["spec"].clone();
    },
    prepare_for_status_update: |new, old, context| {
        keep_decisions(new, old);
        date_conditions(new, old, context.now);
    },
    validate: validate::request,
    validate_status_update: validate::request_status,
    validate_subresource: validate::request_approval,
    selectable: &[("spec.signerName", "spec.signerName")],
    columns: columns::REQUEST,
    row: columns::request,
    name_and_age: false,
    ..Strategy::DEFAULT
};

const TRUST_BUNDLE: Strategy = Strategy {
    group: "certificates.k8s.io",
    kind: "ClusterTrustBundle",
    name: bundle_name,
    unconditional_update: false,
    validate: validate::trust_bundle,
    validate_update: validate::trust_bundle_update,
    selectable: &[("spec.signerName", "spec.signerName")],
    columns: columns::TRUST_BUNDLE,
    row: columns::trust_bundle,
    name_and_age: false,
    ..Strategy::DEFAULT
};

const POD_REQUEST: Strategy = Strategy {
    group: "certificates.k8s.io",
    kind: "PodCertificateRequest",
    unconditional_update: false,
    prepare_for_update: |new, old, _| pod_request::keep_key(new, old),
    prepare_for_status_update: keep_metadata,
    validate: validate::pod_request,
    validate_status_update: validate::pod_request_status,
    validate_update: |new, old, _| {
        check_update(new, old, |new, old| new.field("spec").unchanged(&old.field("spec")))
    },
    selectable: &[
        ("spec.signerName", "spec.signerName"),
        ("spec.podName", "spec.podName"),
        ("spec.nodeName", "spec.nodeName"),
    ],
    columns: columns::POD_REQUEST,
    row: columns::pod_request,
    name_and_age: false,
    ..Strategy::DEFAULT
};

/// Sets the requester from the authenticated user, overwriting what the client sent.
fn record_requester(csr: &mut Value, context: &Context<'_>) {
    let spec = child_mut(csr, "spec");
    spec.insert("username", context.user.into());
    spec.insert("groups", json!(context.groups));
    if context.extra.is_empty() {
        spec.remove("extra");
    } else {
        spec.insert("extra", json!(context.extra));
    }
    if context.user_uid.is_empty() {
        spec.remove("uid");
    } else {
        spec.insert("uid", context.user_uid.into());
    }
}

/// A signer cannot reword an approval or a denial.
fn keep_decisions(new: &mut Value, old: &Value) {
    let is_decision =
        |condition: &&mut Value| matches!(condition["type"].as_str(), Some("Approved" | "Denied"));
    for condition in items_mut(new, "/status/conditions").filter(is_decision) {
        if let Some(stored) =
            list_at(old, "status.conditions").iter().find(|was| was["type"] == condition["type"])
        {
            *condition = stored.clone();
        }
    }
}

/// Sets the missing timestamps of a CSR's conditions. One whose status is unchanged keeps its transition time.
pub fn date_conditions(new: &mut Value, old: &Value, now: jiff::Timestamp) {
    let now = Value::from(format!("{now:.0}"));
    for condition in items_mut(new, "/status/conditions") {
        let is_same = |was: &&Value| was["type"] == condition["type"] && was["status"] == condition["status"];
        let stored = list_at(old, "status.conditions").iter().find(is_same);
        let since = stored.map(|was| &was["lastTransitionTime"]).filter(|time| time.is_string());
        for (field, time) in [("lastUpdateTime", &now), ("lastTransitionTime", since.unwrap_or(&now))] {
            if condition[field].is_null() {
                condition[field] = time.clone();
            }
        }
    }
}
