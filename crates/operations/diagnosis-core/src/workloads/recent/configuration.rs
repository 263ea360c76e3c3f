//! A container that is older than a ConfigMap or Secret which it reads only at its start, or that has outlived one.

use isopod_api::view::apps::Deployment;
use isopod_api::view::apps::StatefulSet;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use isopod_api::Value;

use crate::phrases::duration;
use crate::workloads::case::{Case, Member};
use crate::workloads::configuration::reference;
use crate::workloads::kinds::find;
use crate::workloads::scope::Scope;
use crate::{Cause, Fix, Resource, Step};

type ByName<'f> = OnceCell<BTreeMap<(&'f str, &'f str), &'f Value>>;

/// The metadata of the ConfigMaps and of the Secrets, once a container needs any.
pub(super) struct Sources<'a, 'f> {
    scope: &'a Scope<'f>,
    config_maps: ByName<'f>,
    secrets: ByName<'f>,
}

/// Each source's resource and name, the key if only one is used, and the way in which the container gets it.
fn read_once<'p>(
    case: &Case<'p, '_>,
    member: &Member<'p>,
) -> Vec<(Resource, &'p str, &'p str, &'static str)> {
    const ENVIRONMENT: &str = "environment variables";
    const SUB_PATH: &str = "a file that is mounted with `subPath`";
    let mut all = Vec::new();
    let mut add = |config_map, secret, key, way| {
        all.extend([(Resource::CONFIG_MAPS, config_map, key, way), (Resource::SECRETS, secret, key, way)])
    };
    for from in member.spec.env_from() {
        add(from.config_map_ref().name(), from.secret_ref().name(), "", ENVIRONMENT);
    }
    for from in member.spec.env().iter().map(|variable| variable.value_from()) {
        let (config_map, secret) = (from.config_map_key_ref(), from.secret_key_ref());
        add(config_map.name(), secret.name(), config_map.key().max(secret.key()), ENVIRONMENT);
    }
    for mount in member.spec.volume_mounts().iter().filter(|mount| !mount.sub_path().is_empty()) {
        for volume in case.pod.spec().volumes().iter().filter(|volume| volume.name() == mount.name()) {
            let is_renamed = !volume.config_map().items().is_empty() || !volume.secret().items().is_empty();
            let key = if is_renamed { "" } else { mount.sub_path() };
            add(volume.config_map().name(), volume.secret().secret_name(), key, SUB_PATH);
        }
    }
    all.retain(|(_, name, ..)| !name.is_empty());
    all
}

impl<'a, 'f> Sources<'a, 'f> {
    pub(super) fn new(scope: &'a Scope<'f>) -> Self {
        Self { scope, config_maps: OnceCell::new(), secrets: OnceCell::new() }
    }

    fn index(&self, resource: &Resource) -> &BTreeMap<(&'f str, &'f str), &'f Value> {
        let index = if *resource == Resource::SECRETS { &self.secrets } else { &self.config_maps };
        index.get_or_init(|| {
            let all = self.scope.facts.metadata(resource, self.scope.namespace()).unwrap_or_default();
            all.into_iter().map(|one| ((one.metadata().namespace(), one.metadata().name()), one)).collect()
        })
    }

    fn unchanged_for(&self, resource: &Resource, namespace: &str, name: &str, key: &str) -> Option<i64> {
        let object = self.index(resource).get(&(namespace, name))?;
        Some(self.scope.facts.key_unchanged_for(object, &["data", "binaryData", "stringData"], key))
    }

    /// A source that has been deleted since the pod started.
    pub(super) fn deleted(&self, case: &Case) -> Option<Step> {
        let is_absent = |(resource, name, _): &(Resource, &str, &Value)| {
            !self.index(resource).contains_key(&(case.namespace(), *name))
                && self.scope.facts.metadata(resource, self.scope.namespace()).is_ok()
        };
        let (resource, name, _) = reference::sources(case.pod).into_iter().find(is_absent)?;
        let cause =
            if resource == Resource::SECRETS { Cause::SecretNotFound } else { Cause::ConfigMapNotFound };
        let message = format!(
            "{} {name} no longer exists, and a new pod like this one cannot start without it",
            resource.kind
        );
        Some(case.warning(cause, message, "create it again before the pod is replaced"))
    }

    pub(super) fn check<'p>(&self, case: &Case<'p, '_>, member: &Member<'p>) -> Option<Step> {
        let running = self.scope.age(member.status.state().running().started_at());
        let (ago, resource, name, way) =
            read_once(case, member).into_iter().find_map(|(resource, name, key, way)| {
                // Both times are in whole seconds, and of different clocks.
                let ago = self
                    .unchanged_for(&resource, case.namespace(), name, key)
                    .filter(|ago| ago.saturating_add(1) < running)?;
                Some((ago, resource, name, way))
            })?;
        let message = format!(
            "{} {name} was updated {} ago, after {member} started, which gets it as {way} only at its start",
            resource.kind,
            duration(ago)
        );
        let is_held = find(&case.owner, self.scope.facts).ok().flatten().is_none_or(|owner| {
            let strategy = owner.view::<StatefulSet>().spec().update_strategy();
            owner.view::<Deployment>().spec().paused()
                || strategy.type_().text() == "OnDelete"
                || strategy.rolling_update().partition() > Some(0)
        });
        let rolls = !is_held
            && [Resource::DEPLOYMENTS, Resource::STATEFUL_SETS, Resource::DAEMON_SETS]
                .iter()
                .any(|kind| kind.has(&case.owner));
        let hint = match rolls || Resource::PODS.has(&case.owner) {
            true => "restart the pods if they should have the new values",
            false => "if they should have the new values, delete the pods, one at a time",
        };
        let step = case.warning(Cause::ConfigurationChanged, message, hint);
        let target = format!("{}/{}", case.owner.kind.to_lowercase(), case.owner.name);
        Some(step.with_fix(rolls.then(|| Fix::kubectl(case.namespace(), ["rollout", "restart", &target]))))
    }
}
