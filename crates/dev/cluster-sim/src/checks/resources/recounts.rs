//! When a pod frees some of a ResourceQuota or leaves its scope, the quota is recounted without waiting for a resync.
//!
//! A quota can be inexact for minutes for good reasons, such as the reservation of a failed creation. So this rule
//! covers only a quota that nobody has written since well before the pod changed.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::resource_list::Quantities;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, ResourceQuota};
use jiff::Timestamp;

use super::knowledge::Changes;
use super::quotas::{counted, counted_kind, is_in_scope, total};
use crate::checks::{Check, Verdict, require};
use crate::script::Fault;
use crate::world::{Occurrence, World, Write, describe};

/// How long after every cache has the change the recount may take.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Recounts {
    /// When a quota was written, or a request for it failed.
    written: Changes,
    /// When a pod last changed its use of a quota that awaits a recount, by the quota's UID.
    owed: BTreeMap<String, Timestamp>,
}

impl Check for Recounts {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        match occurrence {
            Occurrence::Write(write) if write.kind == "ResourceQuota" => {
                self.excuse(write.object().metadata().uid(), world);
            }
            Occurrence::Write(write) if write.kind == "Pod" => self.follow(write, world),
            Occurrence::Response { request, status: 400.. } if request.resource == "resourcequotas" => {
                world.objects.all::<ResourceQuota>().for_each(|quota| self.excuse(quota.uid(), world));
            }
            Occurrence::FaultBegan(Fault::Lag { .. }) | Occurrence::FaultEnded(Fault::Lag { .. }) => {}
            // A fault can start a back-off, or merge the change with its reversal.
            Occurrence::FaultBegan(_) | Occurrence::FaultEnded(_) | Occurrence::Restored(_) => {
                self.owed.clear()
            }
            _ => {}
        }
        let overdue = self.owed.iter().find(|(_, since)| **since + PATIENCE < world.horizon());
        let Some((uid, since)) = overdue.map(|(uid, since)| (uid.clone(), *since)) else { return Ok(()) };
        self.owed.remove(&uid);
        let quota = world.objects.all::<ResourceQuota>().find(|quota| quota.uid() == uid);
        quota.map_or(Ok(()), |quota| is_recounted(quota, since, world))
    }
}

impl Recounts {
    fn excuse(&mut self, uid: &str, world: &World) {
        self.written.note(uid, true, world);
        self.owed.remove(uid);
    }

    fn follow(&mut self, write: &Write, world: &World) {
        let namespace = write.object().metadata().namespace();
        for quota in world.objects.all::<ResourceQuota>().filter(|quota| quota.namespace() == namespace) {
            let used = |name: &str, pod: &Option<Value>| {
                let pod = pod.iter().filter(|pod| is_in_scope(quota, pod) == Some(true));
                total(name, pod.collect(), world.now)
            };
            let is_about_pods = quota.spec().hard().keys().all(|name| counted_kind(name) == Some("Pod"));
            let differs = |name: &str| used(name, &write.old) != used(name, &write.new);
            if write.object().metadata().is_deleting() || write.old.is_none() {
                // The use of a terminating pod ends with time, and a creation is charged by admission.
                self.owed.remove(quota.uid());
            } else if is_about_pods
                && self.written.is_known(quota.uid(), world)
                && quota.spec().hard().keys().any(differs)
            {
                self.owed.insert(quota.uid().to_owned(), world.now);
            }
        }
    }
}

fn is_recounted(quota: &ResourceQuota, since: Timestamp, world: &World) -> Verdict {
    let is_leaving = |pod: &Pod| pod.namespace() == quota.namespace() && pod.metadata().is_deleting();
    if quota.metadata().is_deleting() || world.objects.all::<Pod>().any(is_leaving) {
        return Ok(());
    }
    quota.status().used().quantities().try_for_each(|(name, reported)| {
        let Some(pods) = counted(quota, name, world) else { return Ok(()) };
        let real = total(name, pods, world.now);
        require(reported == real, "quota-follows-pods", || {
            let quota = describe(quota.json());
            format!("{quota} reports {reported} of {name}, not {real}, though a pod changed at {since}")
        })
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, namespaced, pod};

    use super::super::scene::Scene;
    use super::*;
    use crate::world::Component;

    #[test]
    fn a_pod_that_leaves_the_scope_causes_a_recount() {
        for (is_recounted, expected) in [(true, ""), (false, "quota-follows-pods")] {
            let mut scene = Scene::new(Recounts::default());
            let quota = |used: &str| {
                namespaced("q")
                    .spec(json!({"hard": {"pods": "5"}, "scopes": ["NotTerminating"]}))
                    .status(json!({"used": {"pods": used}}))
            };
            scene.put("Pod", pod("a"));
            scene.put("ResourceQuota", quota("1"));
            scene.wait();
            scene.put("Pod", pod("a").spec(json!({"activeDeadlineSeconds": 900})));
            scene.wait();
            scene.put("Lease", named("l"));
            if is_recounted {
                scene.put("ResourceQuota", quota("0"));
            }
            (0..3).for_each(|_| scene.wait());
            assert_eq!(scene.write(Component::User, "Lease", named("l")), expected);
        }
    }
}
