//! The ServiceCIDR controller: marks a ServiceCIDR ready, and holds up its deletion while Services depend on it.
//!
//! Matches upstream's pkg/controller/servicecidrs.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::networking::ServiceCIDR;
use jiff::Timestamp;

use crate::meta::{plus_seconds, reference, time, until};
use crate::node_ipam::Range;
use crate::plan::{Action, Event, PatchKind, Plan, Step, Target, Tolerate};

/// The source of this controller's events, and its field manager.
pub const CONTROLLER: &str = "service-cidr-controller";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How long a deleted ServiceCIDR stays, so that all API servers stop allocating from it first.
const DELETION_GRACE_SECONDS: i64 = 10;
const IN_USE: &str =
    "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";

/// The address of an IPAddress object, if the API server allocated it to a Service.
pub fn allocated_address(meta: &ObjectMeta) -> Option<IpAddr> {
    let manager = meta.labels().get("ipaddress.kubernetes.io/managed-by")?;
    Some(meta.name()).filter(|_| manager == "ipallocator.k8s.io")?.parse().ok()
}

/// Reconciles one of `all` ServiceCIDRs. `allocated` lists the addresses of Services, and is called only during a
/// deletion.
pub fn reconcile(
    cidr: &ServiceCIDR,
    all: &[Arc<ServiceCIDR>],
    allocated: impl FnOnce() -> Vec<IpAddr>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    let is_protected = cidr.finalizers().contains(FINALIZER);
    let Some(deleted) = cidr.metadata().deletion_timestamp().get() else {
        if !is_protected {
            plan.push(patch_finalizer(cidr, "finalizers"));
        }
        if let Some(action) = set_ready(cidr, "True", "", "Kubernetes Service CIDR is ready", now) {
            let text = "The ServiceCIDR Status can not be set to Ready=True";
            plan.push(action.err_event(Event::warning(reference(cidr), "KubernetesServiceCIDRError", text)));
        }
        return plan;
    };
    let left = until(plus_seconds(deleted, DELETION_GRACE_SECONDS), now);
    if is_needed(cidr, all, &allocated()) {
        plan.steps.extend(set_ready(cidr, "False", "Terminating", IN_USE, now).map(Step::One));
    } else if !left.is_zero() {
        plan.requeue(left);
    } else if is_protected {
        plan.push(patch_finalizer(cidr, "$deleteFromPrimitiveList/finalizers"));
    }
    plan
}

fn ranges(cidr: &ServiceCIDR) -> Vec<Range> {
    let texts = cidr.spec().cidrs().iter();
    texts.filter_map(Range::parse).collect()
}

/// Whether an allocated address is in this ServiceCIDR and in no other.
fn is_needed(cidr: &ServiceCIDR, all: &[Arc<ServiceCIDR>], allocated: &[IpAddr]) -> bool {
    let others: Vec<Range> =
        all.iter().filter(|other| other.name() != cidr.name()).flat_map(|other| ranges(other)).collect();
    let own = ranges(cidr);
    let has = |ranges: &[Range], address: IpAddr| ranges.iter().any(|range| range.has_host(address));
    allocated.iter().any(|address| has(&own, *address) && !has(&others, *address))
}

/// Adds or removes the finalizer, depending on the strategic merge patch's `key`.
fn patch_finalizer(cidr: &ServiceCIDR, key: &str) -> Action {
    let mut metadata = json!({ "uid": cidr.uid() });
    metadata[key] = json!([FINALIZER]);
    Action::patch(Target::of(cidr), PatchKind::Strategic, json!({ "metadata": metadata })).tolerating(gone())
}

fn set_ready(
    cidr: &ServiceCIDR,
    status: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Option<Action> {
    let mut conditions = cidr.status().conditions().iter();
    if conditions.any(|c| {
        c.type_() == "Ready" && c.status() == status && c.reason() == reason && c.message() == message
    }) {
        return None;
    }
    let condition = json!({ "type": "Ready", "status": status, "reason": reason, "message": message,
        "lastTransitionTime": time(now) });
    let body = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": { "name": cidr.name() }, "status": { "conditions": [condition] } });
    Some(Action::patch_status(Target::of(cidr), PatchKind::Apply(CONTROLLER), body).tolerating(gone()))
}

fn gone() -> Tolerate {
    Tolerate { not_found: true, ..Tolerate::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::view::View;

    fn cidr(name: &str, range: &str) -> ServiceCIDR {
        ServiceCIDR::from_json(json!({"metadata": {"name": name, "uid": "u"}, "spec": {"cidrs": [range]}}))
    }

    #[test]
    fn a_new_cidr_is_protected_and_ready() {
        let mut new = cidr("a", "10.1.0.0/24");
        let text = describe(&reconcile(&new, &[], Vec::new, Timestamp::UNIX_EPOCH));
        assert!(text.contains(FINALIZER) && text.contains(r#""status":"True""#), "{text}");
        new.metadata_mut().set(ObjectMeta::FINALIZERS, [FINALIZER.to_owned()]);
        new.set(
            ServiceCIDR::STATUS,
            json!({"conditions": [{"type": "Ready", "status": "True", "reason": "",
            "message": "Kubernetes Service CIDR is ready", "lastTransitionTime": "1970-01-01T00:00:00Z"}]}),
        );
        assert!(reconcile(&new, &[], Vec::new, Timestamp::UNIX_EPOCH).is_idle());
    }

    #[test]
    fn deletion_waits_for_addresses_that_are_in_no_other_cidr() {
        let (held, released) = (r#""reason":"Terminating""#, "$deleteFromPrimitiveList");
        for (own, other, address, second, want) in [
            ("10.1.0.0/24", "10.2.0.0/24", "10.1.0.5", 60, held),
            ("10.1.0.0/24", "10.1.0.0/25", "10.1.0.127", 60, held),
            ("fd00::/112", "10.1.0.0/24", "fd00::ffff", 60, held),
            ("10.1.0.0/24", "10.1.0.0/16", "10.1.0.5", 60, released),
            ("10.1.0.0/24", "10.2.0.0/24", "10.2.0.5", 60, released),
            ("10.1.0.0/24", "10.2.0.0/24", "10.2.0.5", 4, "requeue 6s"),
        ] {
            let mut deleted = cidr("a", own);
            deleted.metadata_mut().set(ObjectMeta::FINALIZERS, [FINALIZER.to_owned()]);
            deleted.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
            let all = [Arc::new(deleted), Arc::new(cidr("b", other))];
            let now = plus_seconds(Timestamp::UNIX_EPOCH, second);
            let text = describe(&reconcile(&all[0], &all, || vec![address.parse().unwrap()], now));
            assert!(text.contains(want), "{own} {other} {address}: {text}");
        }
    }
}
