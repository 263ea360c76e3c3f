//! Resolves conflicts between Services: the one whose name sorts first wins, and the next takes over when it is
//! removed.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The competing claims on one key, each with a value.
#[derive(Debug, Clone)]
pub(crate) enum Claims<V> {
    One(Arc<str>, V),
    Many(BTreeMap<Arc<str>, V>),
}

impl<V> Claims<V> {
    /// The claim that wins.
    pub(crate) fn effective(&self) -> Option<(&Arc<str>, &V)> {
        match self {
            Self::One(owner, value) => Some((owner, value)),
            Self::Many(all) => all.iter().next(),
        }
    }

    /// What an owner claims.
    pub(crate) fn of(&self, owner: &str) -> Option<&V> {
        match self {
            Self::One(who, value) => (**who == *owner).then_some(value),
            Self::Many(all) => all.get(owner),
        }
    }

    /// All who claim it.
    pub(crate) fn owners(&self) -> Vec<&Arc<str>> {
        match self {
            Self::One(owner, _) => vec![owner],
            Self::Many(all) => all.keys().collect(),
        }
    }

    /// Adds or replaces the claim of an owner.
    pub(crate) fn put(claims: &mut Option<Self>, owner: &Arc<str>, value: V) {
        *claims = Some(match claims.take() {
            Some(Self::One(who, old)) if who != *owner => {
                Self::Many([(who, old), (owner.clone(), value)].into())
            }
            Some(Self::Many(mut all)) => {
                all.insert(owner.clone(), value);
                Self::Many(all)
            }
            _ => Self::One(owner.clone(), value),
        });
    }

    /// Removes the claim of an owner.
    pub(crate) fn take(claims: &mut Option<Self>, owner: &str) {
        let none_left = match claims {
            None => true,
            Some(Self::One(who, _)) => **who == *owner,
            Some(Self::Many(all)) => {
                all.remove(owner);
                all.is_empty()
            }
        };
        if none_left {
            *claims = None;
        }
    }
}
