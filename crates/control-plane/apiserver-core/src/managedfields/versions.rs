//! Managed fields across API versions. Each entry uses the version of its request, and changes are compared in each.

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::schema::Schema;

use super::walk::{Comparison, compare};
use super::writable::Writable;

/// The versions of a kind.
pub trait Versions {
    /// The schema for field ownership; `None` if the version no longer exists.
    fn schema(&self, api_version: &str) -> Option<&Schema>;

    /// Converts an object to another version; `None` if that fails.
    fn convert(&self, object: &Value, api_version: &str) -> Option<Value>;
}

/// The changes of a request, computed per API version on demand.
pub(super) struct Changes<'a> {
    pub(super) old: &'a Value,
    pub(super) new: &'a Value,
    /// The version of the old and the new object.
    pub(super) api_version: &'a str,
    pub(super) versions: &'a dyn Versions,
    /// The fields that the request can own.
    pub(super) owns: Writable,
    pub(super) known: BTreeMap<String, Option<Comparison>>,
}

impl Changes<'_> {
    /// The changes in one version; `None` if the version no longer exists.
    pub(super) fn within(&mut self, api_version: &str) -> Option<&Comparison> {
        if !self.known.contains_key(api_version) {
            let compared = self.compared(api_version);
            self.known.insert(api_version.to_owned(), compared);
        }
        self.known.get(api_version)?.as_ref()
    }

    fn compared(&self, api_version: &str) -> Option<Comparison> {
        let root = self.versions.schema(api_version)?.root();
        let mut out = if api_version == self.api_version {
            compare(self.old, self.new, root)
        } else {
            match [self.old, self.new].map(|object| self.versions.convert(object, api_version)) {
                [Some(old), Some(new)] => compare(&old, &new, root),
                _ => Comparison::default(),
            }
        };
        for set in [&mut out.added, &mut out.modified, &mut out.removed] {
            self.owns.restrict(set);
        }
        Some(out)
    }
}

#[cfg(test)]
pub(super) mod tests_support {
    use isopod_api::convert::convert;
    use isopod_api::object::split_api_version;

    use super::*;

    /// The versions of a built-in kind.
    pub(crate) struct BuiltIn(pub(crate) &'static str);

    impl Versions for BuiltIn {
        fn schema(&self, api_version: &str) -> Option<&Schema> {
            let (group, version) = split_api_version(api_version);
            isopod_api::facts::builtin().kind(group, version, self.0).map(|kind| &kind.schema)
        }

        fn convert(&self, object: &Value, api_version: &str) -> Option<Value> {
            let (group, version) = split_api_version(api_version);
            convert(object.clone(), group, version).ok()
        }
    }
}
