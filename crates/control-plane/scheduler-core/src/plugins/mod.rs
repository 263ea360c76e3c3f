//! The plugins of the default profile, one file each.

mod args_warnings;
mod balanced_allocation;
mod dynamic_resources;
mod gang_scheduling;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_resources_fit;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
mod resource_score;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

pub use balanced_allocation::BalancedAllocation;
pub use dynamic_resources::DynamicResources;
pub use gang_scheduling::GangScheduling;
pub use image_locality::ImageLocality;
pub use inter_pod_affinity::InterPodAffinity;
pub use node_affinity::NodeAffinity;
pub use node_declared_features::NodeDeclaredFeatures;
pub use node_name::NodeName;
pub use node_ports::NodePorts;
pub use node_resources_fit::NodeResourcesFit;
pub use node_unschedulable::NodeUnschedulable;
pub use node_volume_limits::NodeVolumeLimits;
pub use pod_topology_spread::PodTopologySpread;
pub use taint_toleration::TaintToleration;
pub use volume_binding::VolumeBinding;
pub use volume_restrictions::VolumeRestrictions;
pub use volume_zone::VolumeZone;

use crate::framework::{Plugin, Profile, ProfilePlugin};
use crate::preemption::Candidates;
use isopod_api::Value;
use isopod_api::codec::{DecodeError, FieldValidation, normalize};
use isopod_api::release::{Gate, changes};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Upstream plugins that are built in. Profiles may name them, to no effect.
const BUILT_IN: &[&str] = &["DefaultBinder", "PrioritySort", "SchedulingGates"];
/// Preemption is not a plugin here, but it has arguments and can be disabled.
const PREEMPTION: &str = "DefaultPreemption";

/// Enables or disables a plugin at one extension point or at all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Switch {
    /// The plugin's name; `*` is all of them.
    pub plugin: String,
    /// Enables or disables its filter, if specified.
    pub filters: Option<bool>,
    /// Enables or disables its PostFilter step, if specified.
    pub post_filters: Option<bool>,
    /// Enables or disables its score, if specified.
    pub scores: Option<Weight>,
}

impl Switch {
    fn has_effect(&self) -> bool {
        self.filters.is_some() || self.post_filters.is_some() || self.scores.is_some()
    }

    fn enables(&self) -> bool {
        self.filters == Some(true)
            || self.post_filters == Some(true)
            || self.scores.is_some_and(|weight| weight != Weight::Is(0))
    }
}

/// The weight of a score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// Enabled without a weight: 1, whatever the default profile gives it.
    Unstated,
    /// An explicit weight; zero disables scoring.
    Is(i64),
}

/// How a profile differs from upstream's default.
#[derive(Clone, Debug)]
pub struct ProfileOptions {
    /// `schedulerName`.
    pub scheduler_name: String,
    /// `percentageOfNodesToScore`; zero chooses by the number of nodes.
    pub percentage_of_nodes_to_score: u32,
    /// Plugin switches, applied in order.
    pub switches: Vec<Switch>,
    /// Arguments of plugins, by name.
    pub args: BTreeMap<String, Value>,
}

impl Default for ProfileOptions {
    fn default() -> Self {
        ProfileOptions {
            scheduler_name: "default-scheduler".into(),
            percentage_of_nodes_to_score: 0,
            switches: Vec::new(),
            args: BTreeMap::new(),
        }
    }
}

/// Why a profile cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// No plugin has this name.
    #[error("plugin {0:?} does not exist")]
    UnknownPlugin(String),
    /// An entry of `pluginConfig` is invalid.
    #[error("arguments of {plugin}: {error}")]
    InvalidArgs {
        /// The plugin's name.
        plugin: &'static str,
        /// The decoding or validation error.
        error: serde_json::Error,
    },
}

impl ProfileOptions {
    /// Builds a plugin from its arguments.
    fn with_args<P: Default + DeserializeOwned>(&self, plugin: &'static str) -> Result<P, ProfileError> {
        let Some(args) = self.args.get(plugin) else { return Ok(P::default()) };
        isopod_api::object::typed(&args.clone()).map_err(|error| ProfileError::InvalidArgs { plugin, error })
    }
}

/// Refuses an argument that is not of the named type of `core/v1`, since a view accepts any value.
fn check_type(value: &isopod_api::Value, name: &str) -> Result<(), DecodeError> {
    let Some(schema) = isopod_api::facts::builtin().schema("core/v1", name) else { return Ok(()) };
    normalize(value.clone(), &schema, FieldValidation::Ignore).map(drop)
}

/// Builds a profile from upstream's default plugins and weights, in upstream's order.
///
/// # Errors
/// An enabled plugin is unknown, or its arguments are invalid.
pub fn profile(options: &ProfileOptions) -> Result<Profile, ProfileError> {
    let (volume_binding, volume_weight) = match Gate::StorageCapacityScoring.is_on() {
        true => (options.with_args::<VolumeBinding>("VolumeBinding")?, 1),
        false => (VolumeBinding::WITHOUT_SCORE, 0),
    };
    let device_weight = if changes::scheduler::SCORES_DEVICE_ALTERNATIVES.is_on() { 2 } else { 0 };
    let mut plugins: Vec<(Box<dyn Plugin>, i64)> = vec![
        (Box::new(NodeUnschedulable), 0),
        (Box::new(NodeName), 0),
        (Box::new(TaintToleration), 3),
        (Box::new(options.with_args::<NodeAffinity>("NodeAffinity")?), 2),
        (Box::new(NodePorts), 0),
        (Box::new(options.with_args::<NodeResourcesFit>("NodeResourcesFit")?), 1),
        (Box::new(VolumeRestrictions), 0),
        (Box::new(NodeVolumeLimits), 0),
        (Box::new(volume_binding), volume_weight),
        (Box::new(VolumeZone), 0),
        (Box::new(options.with_args::<PodTopologySpread>("PodTopologySpread")?), 2),
        (Box::new(options.with_args::<InterPodAffinity>("InterPodAffinity")?), 2),
        (Box::new(DynamicResources), device_weight),
        (Box::new(options.with_args::<BalancedAllocation>("NodeResourcesBalancedAllocation")?), 1),
        (Box::new(ImageLocality::default()), 1),
        (Box::new(NodeDeclaredFeatures), 0),
        (Box::new(GangScheduling), 0),
    ];
    let known = |name: &str| {
        plugins.iter().any(|(plugin, _)| plugin.name() == name)
            || BUILT_IN.contains(&name)
            || name == PREEMPTION
    };
    let named = options.switches.iter().map(|switch| &switch.plugin).chain(options.args.keys());
    let mut warnings = args_warnings::of(&options.args);
    // As upstream, a file may disable or configure a plugin that does not exist, such as one that was removed.
    for name in named.filter(|name| *name != "*" && !known(name)) {
        if options.switches.iter().any(|switch| switch.plugin == *name && switch.enables()) {
            return Err(ProfileError::UnknownPlugin(name.clone()));
        }
        warnings.push(format!("plugin {name:?} does not exist"));
    }
    let has_effect =
        |name: &str| options.switches.iter().any(|switch| switch.plugin == name && switch.has_effect());
    for name in options.switches.iter().map(|switch| &switch.plugin).collect::<BTreeSet<_>>() {
        if (name == "*" || known(name)) && !has_effect(name) {
            warnings.push(format!(
                "the entry for plugin {name:?} has no effect: only multiPoint, filter, postFilter and score enable or \
                 disable plugins"
            ));
        }
    }
    // A file may name the plugin whatever its gate says.
    if !Gate::NodeDeclaredFeatures.is_on() {
        plugins.retain(|(plugin, _)| plugin.name() != NodeDeclaredFeatures.name());
    }
    let applies = |name: &str| {
        let name = name.to_owned();
        options.switches.iter().filter(move |switch| switch.plugin == "*" || switch.plugin == name)
    };
    let part = |(plugin, usual): (Box<dyn Plugin>, i64)| {
        let mut part = ProfilePlugin { plugin, filters: true, weight: usual };
        for switch in applies(part.plugin.name()) {
            part.filters = switch.filters.unwrap_or(part.filters);
            part.weight = match switch.scores {
                None => part.weight,
                Some(Weight::Unstated) => usual.min(1),
                Some(Weight::Is(weight)) => weight,
            };
        }
        part
    };
    let post_filters =
        |name: &str| applies(name).filter_map(|switch| switch.post_filters).next_back().unwrap_or(true);
    let volumes: volume_binding::VolumeBindingArgs = options.with_args("VolumeBinding")?;
    let devices: dynamic_resources::DynamicResourcesArgs = options.with_args("DynamicResources")?;
    let candidates: Candidates = options.with_args(PREEMPTION)?;
    Ok(Profile {
        identity: Arc::default(),
        scheduler_name: options.scheduler_name.clone(),
        percentage_of_nodes_to_score: options.percentage_of_nodes_to_score,
        preemption: post_filters(PREEMPTION).then_some(candidates),
        deallocates: post_filters("DynamicResources"),
        volume_timeout: volumes.timeout(),
        device_timeout: devices.timeout(),
        meter: None,
        warnings,
        plugins: plugins.into_iter().map(part).filter(|part| part.filters || part.weight > 0).collect(),
    })
}

#[cfg(test)]
mod tests;
