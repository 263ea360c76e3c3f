//! No creation takes the real usage above a ResourceQuota, a recount is true to the recent past, and in the end
//! the status is exact.

use std::time::Duration;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::quantity::{Format, Quantity};
use isopod_api::resource_list::Quantities;
use isopod_api::view::View;
use isopod_api::view::core::{
    PersistentVolumeClaim, Pod, ResourceQuota, ResourceQuotaScope as Scope,
    ScopeSelectorOperator as Operator, Service, ServiceType,
};
use isopod_rules::classes::class_of;
use isopod_rules::pod::is_terminal;
use isopod_rules::qos::QosClass;
use isopod_rules::resources::{self, Kind, Options};
use jiff::Timestamp;

use super::knowledge::{Changes, Disruptions};
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, World, describe, kind_of};

const CONTROLLER: &str = "resourcequota-controller";
const BY_CLASS: &str = ".storageclass.storage.k8s.io/";

#[derive(Default)]
pub(super) struct Quotas {
    disruptions: Disruptions,
    /// When the limits of a quota changed.
    limited: Changes,
    /// When the controller wrote a quota's usage.
    recounted: Changes,
    /// When an object was created, or its spec changed.
    charged: Changes,
}

impl Check for Quotas {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.disruptions.observe(occurrence, world);
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((old, Some(new))) = write.of::<ResourceQuota>() {
            let is_same =
                old.is_some_and(|old| old.spec() == new.spec() && old.status().hard() == new.status().hard());
            self.limited.note(new.uid(), !is_same, world);
            self.recounted.note(new.uid(), write.is_by(CONTROLLER), world);
            if write.is_by(CONTROLLER) {
                counts_pods_truly(new, world)?;
            }
        }
        let Some(new) = write.new.as_ref().filter(|_| !write.is_routine()) else { return Ok(()) };
        // What precedes a quota is known by the time that the quota is.
        let namespace = new.metadata().namespace();
        for quota in world.objects.all::<ResourceQuota>().filter(|quota| quota.namespace() == namespace) {
            let is_charged = write.old.as_ref().is_none_or(|old| old["spec"] != new["spec"]);
            self.charged.note(new.metadata().uid(), is_charged, world);
            if write.old.is_none() && write.request.is_some() && self.limited.is_known(quota.uid(), world) {
                self.admits(quota, new, world)?;
            }
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        world.objects.all::<ResourceQuota>().try_for_each(|quota| {
            let (hard, status) = (quota.spec().hard(), quota.status());
            let is_current = hard.quantities().eq(status.hard().quantities())
                && status.used().keys().all(|name| hard.contains_key(name));
            require(is_current, "quota-status-has-limits", || {
                format!("{} has {status:?}", describe(quota.json()))
            })?;
            hard.keys().try_for_each(|name| {
                let Some(objects) = counted(quota, name, world) else { return Ok(()) };
                let (real, reported) = (total(name, objects, world.now), status.used().entry(name).get());
                require(reported == Some(real), "quota-usage-is-exact", || {
                    format!(
                        "{} reports {:?} of {name}, not {real}",
                        describe(quota.json()),
                        status.used().entry(name)
                    )
                })
            })
        })
    }
}

impl Quotas {
    fn admits(&self, quota: &ResourceQuota, new: &Value, world: &World) -> Verdict {
        // As upstream, a recount drops the reservations of objects that its cache lacks. An API server also returns a
        // reservation if it does not learn that the write has succeeded.
        let has_reservations = self.recounted.is_known(quota.uid(), world)
            && !self.disruptions.hit(Component::ApiServer, world.horizon(), world);
        let is_new = |object: &Value| object.metadata().uid() == new.metadata().uid();
        let limits = quota.status().hard().quantities();
        for (name, most) in limits.filter(|(name, _)| counted_kind(name) == Some(kind_of(new))) {
            let Some(mut objects) = counted(quota, name, world) else { continue };
            if !objects.iter().any(|object| is_new(object)) || usage(name, new, world.now).is_zero() {
                continue;
            }
            objects.retain(|object| {
                has_reservations || is_new(object) || self.charged.is_known(object.metadata().uid(), world)
            });
            let used = total(name, objects, world.now);
            require(used <= most, "quota-is-not-exceeded", || {
                format!("{} takes {name} to {used} of {most} in {}", describe(new), describe(quota.json()))
            })?;
        }
        Ok(())
    }
}

/// A recount takes each pod as it was at some time since the horizon.
fn counts_pods_truly(quota: &ResourceQuota, world: &World) -> Verdict {
    // The count of another kind can wait for discovery or for a new informer, while that of the pods ages.
    let is_cached = |name| matches!(counted_kind(name), Some("Pod" | "Service" | "PersistentVolumeClaim"));
    if !quota.spec().hard().keys().all(is_cached) {
        return Ok(());
    }
    // Time only lowers a pod's usage. Deadlines are rounded to seconds.
    let second = Duration::from_secs(1);
    let (earliest, latest) = (world.horizon() - second, world.now + second);
    let used = quota.status().used().quantities();
    used.filter(|(name, _)| counted_kind(name) == Some("Pod")).try_for_each(|(name, reported)| {
        let sum = |at: Timestamp, choose: fn(Quantity, Quantity) -> Quantity| {
            world.history.of_kind("Pod").try_fold(Quantity::default(), |sum, versions| {
                let mut chosen = None;
                for version in versions {
                    let amount = match &version.object {
                        Some(pod)
                            if pod.metadata().namespace() == quota.namespace()
                                && is_in_scope(quota, pod)? =>
                        {
                            usage(name, pod, at)
                        }
                        _ => number(0),
                    };
                    chosen = Some(chosen.map_or(amount, |other| choose(other, amount)));
                }
                Some(Quantity::add(sum, chosen.unwrap_or_default()))
            })
        };
        let Some((least, most)) = sum(latest, Ord::min).zip(sum(earliest, Ord::max)) else { return Ok(()) };
        require((least..=most).contains(&reported), "quota-recount-is-true", || {
            format!("{} gets {reported} of {name}, not {least} to {most}", describe(quota.json()))
        })
    })
}

/// The kind whose objects count towards a limit, for the limits that have a rule here.
pub(super) fn counted_kind(name: &str) -> Option<&'static str> {
    let name = name.split_once(BY_CLASS).map_or(name, |(_, plain)| plain);
    Some(match name.strip_prefix("count/").unwrap_or(name) {
        "pods" | "cpu" | "memory" | "requests.cpu" | "requests.memory" | "limits.cpu" | "limits.memory" => {
            "Pod"
        }
        "services" | "services.nodeports" | "services.loadbalancers" => "Service",
        "persistentvolumeclaims" | "requests.storage" => "PersistentVolumeClaim",
        "configmaps" => "ConfigMap",
        "secrets" => "Secret",
        "replicationcontrollers" => "ReplicationController",
        "deployments.apps" => "Deployment",
        "replicasets.apps" => "ReplicaSet",
        "statefulsets.apps" => "StatefulSet",
        "daemonsets.apps" => "DaemonSet",
        "jobs.batch" => "Job",
        "cronjobs.batch" => "CronJob",
        _ => return None,
    })
}

/// The objects that count towards a limit, unless the limit or a scope has no rule here.
pub(super) fn counted<'w>(quota: &ResourceQuota, name: &str, world: &'w World) -> Option<Vec<&'w Value>> {
    let mut found = Vec::new();
    for object in world.objects.of_kind(counted_kind(name)?) {
        if object.metadata().namespace() == quota.namespace() && is_in_scope(quota, object)? {
            found.push(object);
        }
    }
    Some(found)
}

pub(super) fn is_in_scope(quota: &ResourceQuota, object: &Value) -> Option<bool> {
    let plain = quota.spec().scopes().iter().map(|scope| (scope, None));
    let terms =
        quota.spec().scope_selector().match_expressions().iter().map(|term| (term.scope_name(), Some(term)));
    plain.chain(terms).try_fold(true, |so_far, (scope, term)| {
        let spec = (kind_of(object) == "Pod").then(|| Pod::of(object).spec())?;
        let (class, term) = (spec.priority_class_name(), term.unwrap_or_default());
        let matches = match (scope.get()?, term.operator().get()) {
            (Scope::Terminating, _) => spec.active_deadline_seconds().is_some(),
            (Scope::NotTerminating, _) => spec.active_deadline_seconds().is_none(),
            (Scope::BestEffort, _) => QosClass::compute(spec) == QosClass::BestEffort,
            (Scope::NotBestEffort, _) => QosClass::compute(spec) != QosClass::BestEffort,
            (Scope::PriorityClass, Some(Operator::In)) => term.values().contains(class),
            (Scope::PriorityClass, Some(Operator::NotIn)) => !term.values().contains(class),
            (Scope::PriorityClass, Some(Operator::DoesNotExist)) => class.is_empty(),
            (Scope::PriorityClass, _) => !class.is_empty(),
            _ => return None,
        };
        Some(so_far && matches)
    })
}

pub(super) fn total(name: &str, objects: Vec<&Value>, now: Timestamp) -> Quantity {
    objects.into_iter().map(|object| usage(name, object, now)).fold(Quantity::default(), Quantity::add)
}

fn usage(name: &str, object: &Value, now: Timestamp) -> Quantity {
    match kind_of(object) {
        _ if name.starts_with("count/") => number(1),
        "Pod" => pod_usage(name, Pod::of(object), now),
        "Service" => number(service_usage(name, Service::of(object))),
        "PersistentVolumeClaim" => claim_usage(name, PersistentVolumeClaim::of(object)),
        _ => number(1),
    }
}

/// A pod uses nothing once it has finished, or is a second grace period late in terminating.
fn pod_usage(name: &str, pod: &Pod, now: Timestamp) -> Quantity {
    let grace = pod.metadata().deletion_grace_period_seconds().unwrap_or_default();
    let overdue =
        pod.metadata().deletion_timestamp().get().map(|deadline| now.duration_since(deadline).as_secs());
    let (kind, resource) = match name.split_once('.') {
        _ if is_terminal(pod) || overdue.is_some_and(|seconds| seconds >= grace) => return number(0),
        None if name == "pods" => return number(1),
        None => (Kind::Requests, name),
        Some(("limits", resource)) => (Kind::Limits, resource),
        Some((_, resource)) => (Kind::Requests, resource),
    };
    let options = Options { status: Some(pod.status()), ..Options::default() };
    resources::total(pod.spec(), kind, &options).get(resource).unwrap_or_default()
}

fn service_usage(name: &str, service: &Service) -> usize {
    match name {
        "services.nodeports" => service.spec().ports().iter().filter(|port| port.node_port() != 0).count(),
        "services.loadbalancers" => usize::from(service.spec().type_() == ServiceType::LoadBalancer),
        _ => 1,
    }
}

fn claim_usage(name: &str, claim: &PersistentVolumeClaim) -> Quantity {
    let sizes = [claim.spec().resources().requests(), claim.status().allocated_resources()];
    match name.split_once(BY_CLASS) {
        Some((class, _)) if class_of(claim) != Some(class) => number(0),
        _ if name.ends_with("persistentvolumeclaims") => number(1),
        _ => sizes.into_iter().filter_map(|list| list.entry("storage").get()).max().unwrap_or_default(),
    }
}

fn number(count: usize) -> Quantity {
    Quantity::from_value(i64::try_from(count).unwrap_or(i64::MAX), Format::DecimalSi)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{namespaced, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn only_a_recount_excuses_an_excess() {
        let mut scene = Scene::new(Quotas::default());
        let quota = |used: &str| {
            namespaced("q")
                .spec(json!({"hard": {"pods": "1"}}))
                .status(json!({"hard": {"pods": "1"}, "used": {"pods": used}}))
        };
        scene.put("ResourceQuota", quota("0"));
        assert_eq!(scene.settled(), "");
        scene.wait();
        scene.put("Pod", pod("a"));
        assert_eq!(scene.settled(), "quota-usage-is-exact");
        assert_eq!(scene.write(Component::User, "Pod", pod("b")), "quota-is-not-exceeded");
        scene.write(controller(CONTROLLER), "ResourceQuota", quota("0"));
        assert_eq!(scene.write(Component::User, "Pod", pod("c")), "");
    }

    #[test]
    fn a_recount_may_miss_a_new_pod_and_leaves_out_a_stuck_one() {
        let mut scene = Scene::new(Quotas::default());
        let stuck = json!({"deletionTimestamp": "2020-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
        scene.put("Pod", pod("old"));
        scene.put("Pod", pod("stuck").metadata(stuck));
        scene.wait();
        scene.put("Pod", pod("new"));
        let verdicts = ["0", "1", "2", "3"].map(|used| {
            let quota = namespaced("q").status(json!({"used": {"pods": used}}));
            scene.write(controller(CONTROLLER), "ResourceQuota", quota)
        });
        assert_eq!(verdicts, ["quota-recount-is-true", "", "", "quota-recount-is-true"]);
    }
}
