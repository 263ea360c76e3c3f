//! How a step names an object.

use isopod_api::Value;
use isopod_api::selector::LabelSelector;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::world::Objects;

/// An object by its name, or one of those that have some labels when the step runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// The kind, such as `Pod`.
    pub kind: String,
    /// Its namespace. Without one, any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A label selector, such as `app=web`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<String>,
    /// Which of the matching objects, oldest first, modulo their number.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pick: usize,
}

impl Target {
    /// The object of this kind and name.
    pub fn named(kind: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), name: Some(name.to_owned()), ..Self::default() }
    }

    /// All objects that match, oldest first. An invalid selector matches none.
    pub fn matching<'o>(&self, objects: &'o Objects) -> Vec<&'o Value> {
        let selector = LabelSelector::parse(self.labels.as_deref().unwrap_or_default());
        let selector = selector.unwrap_or_else(|_| LabelSelector::nothing());
        let mut found = objects.oldest_first(&self.kind);
        found.retain(|object| {
            let meta = object.metadata();
            self.namespace.as_ref().is_none_or(|namespace| namespace == meta.namespace())
                && self.name.as_ref().is_none_or(|name| name == meta.name())
                && selector.matches(meta.labels())
        });
        found
    }

    /// The picked object, if any matches.
    pub fn resolve<'o>(&self, objects: &'o Objects) -> Option<&'o Value> {
        let found = self.matching(objects);
        found.get(self.pick.checked_rem(found.len())?).copied()
    }
}
