//! Turns actions into requests, and sends them.

use isopod_api::Value;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::action::Action;
use super::api::{Call, MERGE_PATCH, STRATEGIC_PATCH, complete_owners};
use super::{drain, rollout};
use crate::observer::Observer;
use crate::script::Target;
use crate::world::{Objects, World, node_name};

/// Carries out actions.
pub struct User {
    client: isopod_client::Client,
    observer: Observer,
    stopped: CancellationToken,
}

impl User {
    /// A user with an administrator's client.
    pub fn new(client: isopod_client::Client, observer: Observer) -> Self {
        Self { client, observer, stopped: CancellationToken::new() }
    }

    /// Sends the action's requests, and returns the first error. The evictions of a drain go on in the background.
    pub async fn act(&self, action: &Action) -> Result<(), String> {
        let calls = calls(action, &self.observer.world())?;
        let mut outcome = Ok(());
        for call in calls {
            outcome = outcome.and(call.send(&self.client).await.map_err(message));
        }
        if let (Action::Drain(node), Ok(())) = (action, &outcome) {
            let world = self.observer.world();
            let evictions = drain::evictions(&name_of(*node, &world), &world.objects);
            let drain = drain::run(self.client.clone(), evictions);
            tokio::spawn(self.stopped.clone().run_until_cancelled_owned(drain));
        }
        outcome
    }

    /// Stops what goes on in the background.
    pub fn stop(&self) {
        self.stopped.cancel();
    }
}

/// The requests of an action.
fn calls(action: &Action, world: &World) -> Result<Vec<Call>, String> {
    let objects = &world.objects;
    let node = |number: &u8| resolve(&Target::named("Node", &name_of(*number, world)), objects);
    let call = match action {
        Action::Create(manifest) => Call::create(manifest, objects),
        Action::Patch { target, with, strategic, subresource, all } => {
            return each(target, *all, objects, |object| {
                let media_type = if *strategic { STRATEGIC_PATCH } else { MERGE_PATCH };
                let mut call = Call::patch(object, media_type, with.clone())?;
                complete_owners(&mut call.body, object.metadata().namespace(), objects);
                call.path.extend(subresource.iter().flat_map(|subresource| ["/", subresource]));
                Ok(call)
            });
        }
        Action::Delete { target, policy, grace_period, all } => {
            let mut options = json!({"propagationPolicy": policy});
            if let Some(seconds) = grace_period {
                options["gracePeriodSeconds"] = json!(seconds);
            }
            return each(target, *all, objects, |object| Call::delete(object, options.clone()));
        }
        Action::Evict(target) => Call::evict(resolve(target, objects)?),
        Action::Cordon(number) | Action::Drain(number) => {
            Call::patch(node(number)?, MERGE_PATCH, json!({"spec": {"unschedulable": true}}))
        }
        Action::Uncordon(number) => {
            Call::patch(node(number)?, MERGE_PATCH, json!({"spec": {"unschedulable": null}}))
        }
        Action::Taint { node: number, key, value, effect } => change_taints(node(number)?, |taints| {
            taints.retain(|taint| taint["key"] != *key || taint["effect"] != json!(effect));
            taints.push(json!({"key": key, "value": value, "effect": effect}));
        }),
        Action::Untaint { node: number, key } => {
            change_taints(node(number)?, |taints| taints.retain(|taint| taint["key"] != *key))
        }
        Action::RollBack { target, to_revision } => {
            rollout::undo(resolve(target, objects)?, *to_revision, objects)
        }
        Action::Restart(target) => rollout::restart(resolve(target, objects)?, world.now),
    };
    Ok(vec![call?])
}

fn name_of(node: u8, world: &World) -> String {
    node_name(node.checked_rem(world.setup.nodes).unwrap_or(node))
}

fn resolve<'o>(target: &Target, objects: &'o Objects) -> Result<&'o Value, String> {
    target.resolve(objects).ok_or_else(|| format!("no {} matches", target.kind))
}

/// A request for the picked object, or for all that match.
fn each(
    target: &Target,
    all: bool,
    objects: &Objects,
    call: impl Fn(&Value) -> Result<Call, String>,
) -> Result<Vec<Call>, String> {
    let picked = resolve(target, objects)?;
    if all { target.matching(objects) } else { vec![picked] }.into_iter().map(call).collect()
}

/// Replaces the whole list without a precondition, as kubectl does, which can undo a controller's concurrent change.
fn change_taints(node: &Value, change: impl FnOnce(&mut Vec<serde_json::Value>)) -> Result<Call, String> {
    let mut taints =
        node["spec"]["taints"].as_array().into_iter().flatten().map(|taint| json!(taint)).collect();
    change(&mut taints);
    Call::patch(node, MERGE_PATCH, json!({"spec": {"taints": taints}}))
}

fn message(error: kube::Error) -> String {
    match error {
        kube::Error::Api(status) => format!("{} {}: {}", status.code, status.reason, status.message),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actions::{Propagation, TaintEffect};
    use crate::script::Setup;

    fn world() -> World {
        let mut world = World::new(Setup::default());
        for name in ["n0", "n1"] {
            world.objects.insert(isopod_api::json!({"kind": "Node", "metadata": {"name": name, "uid": name},
                "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}, {"key": "b", "effect": "NoSchedule"}]}}));
        }
        world
    }

    #[test]
    fn a_taint_replaces_only_that_of_its_key_and_effect() {
        let taint =
            Action::Taint { node: 3, key: "a".into(), value: "x".into(), effect: TaintEffect::NoSchedule };
        let call = calls(&taint, &world()).unwrap().remove(0);
        assert_eq!(call.path, "/api/v1/nodes/n1");
        let taints =
            json!([{"key": "b", "effect": "NoSchedule"}, {"key": "a", "value": "x", "effect": "NoSchedule"}]);
        assert_eq!(call.body["spec"]["taints"], taints);
    }

    #[test]
    fn a_target_is_one_object_or_all_or_an_error() {
        let delete = |kind: &str| {
            Action::delete(Target { kind: kind.into(), ..Target::default() }, Propagation::Orphan)
        };
        let count = |action| calls(&action, &world()).map(|calls| calls.len());
        assert_eq!(count(delete("Node")), Ok(1));
        assert_eq!(count(delete("Node").for_all()), Ok(2));
        assert_eq!(count(delete("Pod")), Err("no Pod matches".into()));
    }
}
