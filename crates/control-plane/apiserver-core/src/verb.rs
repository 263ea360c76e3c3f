//! Request verbs, as routing and authorization see them.
//!
//! The set is open: RBAC rules and access reviews may name any verb, such as `escalate` or `approve`, and the verb of a
//! non-resource request is its lower-case HTTP method.

use std::fmt;

/// The verb of a request. Verbs that the API server branches on have their own variant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verb {
    /// Reads one object; also a non-resource GET.
    Get,
    /// Reads a collection.
    List,
    /// Streams changes.
    Watch,
    /// Creates an object.
    Create,
    /// Replaces an object.
    Update,
    /// Patches an object.
    Patch,
    /// Deletes one object.
    Delete,
    /// Deletes the selected objects of a collection.
    DeleteCollection,
    /// A non-resource HEAD.
    Head,
    /// A non-resource POST.
    Post,
    /// Any other verb; create it with [`Verb::from`].
    Other(OtherVerb),
}

/// A verb without its own variant. The field is private so that each verb has exactly one representation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherVerb(String);

impl Verb {
    /// The name used in RBAC rules, access reviews and audit events.
    pub fn as_str(&self) -> &str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
            Verb::Head => "head",
            Verb::Post => "post",
            Verb::Other(other) => &other.0,
        }
    }
}

/// The empty verb, which a resource request with an unsupported HTTP method has.
impl Default for Verb {
    fn default() -> Self {
        Verb::Other(OtherVerb::default())
    }
}

impl From<&str> for Verb {
    fn from(name: &str) -> Self {
        match name {
            "get" => Verb::Get,
            "list" => Verb::List,
            "watch" => Verb::Watch,
            "create" => Verb::Create,
            "update" => Verb::Update,
            "patch" => Verb::Patch,
            "delete" => Verb::Delete,
            "deletecollection" => Verb::DeleteCollection,
            "head" => Verb::Head,
            "post" => Verb::Post,
            other => Verb::Other(OtherVerb(other.to_owned())),
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for name in "get list watch create update patch delete deletecollection head post".split(' ') {
            assert!(!matches!(Verb::from(name), Verb::Other(_)), "{name}");
            assert_eq!(Verb::from(name).as_str(), name);
        }
        for name in ["escalate", "GET", "*", ""] {
            assert!(matches!(Verb::from(name), Verb::Other(_)), "{name}");
            assert_eq!(Verb::from(name).as_str(), name);
        }
    }
}
