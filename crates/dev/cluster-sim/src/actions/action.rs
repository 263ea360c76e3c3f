//! The actions of a script. Each has the name and the defaults of a kubectl command.
//!
//! ```yaml
//! - do: {create: {kind: Pod, metadata: {name: web}, spec: {containers: [{name: main, image: app}]}}}
//! - do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {replicas: 3}}}}
//! - do: {delete: {target: {kind: Pod, labels: app=web, pick: 1}, gracePeriod: 0}}
//! - do: {taint: {node: 1, key: dedicated, effect: NoExecute}}
//! - do: {rollBack: {target: {kind: DaemonSet, name: agent}}}
//! - do: {drain: 0}
//! ```
//!
//! Nodes are numbers, which count modulo the number of nodes. An owner reference in a manifest or a patch needs only
//! `kind` and `name`: it gets the UID that this object has when the step runs, or one that no object has.
//! If only another namespace has such an object, it gets that UID, which makes the reference invalid.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::script::{Target, is_default};

/// An action of a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Action {
    /// Creates an object of a built-in kind. The namespace defaults to `default`, and `apiVersion` to the kind's.
    Create(Value),
    /// Applies a JSON merge patch or a `strategic` one to the target, or to `all` that match it. The `subresource` may be
    /// `scale`, `resize` or `status`.
    Patch {
        target: Target,
        with: Value,
        #[serde(default, skip_serializing_if = "is_default")]
        strategic: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subresource: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        all: bool,
    },
    /// Deletes the target, or `all` that match it, without waiting. A `gracePeriod` of 0 seconds forces the deletion.
    Delete {
        target: Target,
        #[serde(default, skip_serializing_if = "is_default")]
        policy: Propagation,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grace_period: Option<u32>,
        #[serde(default, skip_serializing_if = "is_default")]
        all: bool,
    },
    /// Asks once for the eviction of a pod.
    Evict(Target),
    /// Marks a node as unschedulable.
    Cordon(u8),
    /// Cordons a node, and evicts its pods in the background, except those of DaemonSets.
    Drain(u8),
    /// Marks a node as schedulable.
    Uncordon(u8),
    /// Adds a taint, or replaces the one with this key and effect.
    Taint {
        node: u8,
        key: String,
        #[serde(default, skip_serializing_if = "is_default")]
        value: String,
        effect: TaintEffect,
    },
    /// Removes the taints with this key.
    Untaint { node: u8, key: String },
    /// `kubectl rollout undo` of a Deployment, DaemonSet or StatefulSet, by default to the previous revision.
    RollBack {
        target: Target,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to_revision: Option<i64>,
    },
    /// `kubectl rollout restart`.
    Restart(Target),
}

/// What a deletion does to the object's dependents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// They are deleted after it.
    #[default]
    Background,
    /// They are deleted before it.
    Foreground,
    /// They remain, without this owner.
    Orphan,
}

/// What a taint does to pods that do not tolerate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaintEffect {
    /// The scheduler prefers other nodes.
    PreferNoSchedule,
    /// The scheduler excludes the node.
    NoSchedule,
    /// Running pods are also deleted.
    NoExecute,
}

impl Action {
    /// A JSON merge patch of one object.
    pub fn merge(target: Target, with: Value) -> Self {
        Self::Patch { target, with, strategic: false, subresource: None, all: false }
    }

    /// A strategic merge patch of one object.
    pub fn strategic(target: Target, with: Value) -> Self {
        Self::Patch { target, with, strategic: true, subresource: None, all: false }
    }

    /// A strategic merge patch of a subresource.
    pub fn subresource(target: Target, subresource: &str, with: Value) -> Self {
        Self::Patch { target, with, strategic: true, subresource: Some(subresource.to_owned()), all: false }
    }

    /// A deletion of one object.
    pub fn delete(target: Target, policy: Propagation) -> Self {
        Self::Delete { target, policy, grace_period: None, all: false }
    }

    /// The kind of the manifest or of the target. A manifest without one has the empty kind.
    pub(crate) fn kind(&self) -> Option<&str> {
        match self {
            Self::Create(manifest) => Some(manifest["kind"].as_str().unwrap_or_default()),
            Self::Patch { target, .. }
            | Self::Delete { target, .. }
            | Self::Evict(target)
            | Self::RollBack { target, .. }
            | Self::Restart(target) => Some(&target.kind),
            Self::Cordon(_)
            | Self::Drain(_)
            | Self::Uncordon(_)
            | Self::Taint { .. }
            | Self::Untaint { .. } => None,
        }
    }

    /// Extends a patch or a deletion to all objects that match its target.
    pub fn for_all(mut self) -> Self {
        if let Self::Patch { all, .. } | Self::Delete { all, .. } = &mut self {
            *all = true;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_are_left_out_and_misspelt_fields_are_refused() {
        let action = Action::delete(Target::named("Pod", "web"), Propagation::Background);
        let mut text = json!({"delete": {"target": {"kind": "Pod", "name": "web"}}});
        assert_eq!(json!(action), text);
        assert_eq!(Action::deserialize(&text).unwrap(), action);
        text["delete"]["grace"] = json!(0);
        assert!(Action::deserialize(&text).is_err());
    }
}
