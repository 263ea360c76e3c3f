//! Which keys of the store are API objects, and how to decode them.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::Value;
use isopod_api::facts::{self, ResourceFacts};
use isopod_api::stored::{self, IpFamily};
use isopod_api::view::View as _;
use isopod_api::view::meta::ObjectMeta;
use isopod_kv::KeyValue;

use crate::world::kind_of;

const PREFIX: &str = "/registry/";

/// The allocated node ports. No resource serves them, so their object has no name and no UID.
const NODE_PORTS: &str = "/registry/ranges/servicenodeports";

/// A stored object, as checks see it.
#[derive(Clone)]
pub(super) struct Decoded {
    pub(super) kind: &'static str,
    pub(super) resource: &'static str,
    pub(super) object: Value,
}

/// The resources of the selected release.
pub(super) struct Catalog {
    /// The preferred version of each built-in resource, by its path in the store.
    built_in: BTreeMap<&'static str, &'static ResourceFacts>,
    /// The kinds and plurals of custom resources, each leaked once.
    names: BTreeSet<&'static str>,
}

impl Catalog {
    pub(super) fn new() -> Self {
        let all = facts::builtin();
        let listed = all.resources().iter().filter(|facts| facts.verbs.contains(&"list"));
        let preferred =
            listed.filter_map(|facts| all.preferred_resource(&facts.storage_group, &facts.plural));
        Self {
            built_in: preferred.map(|facts| (&*facts.storage_path, facts)).collect(),
            names: BTreeSet::new(),
        }
    }

    /// The plural of a key's resource, with its facts if it is built in.
    pub(super) fn resource_of<'k>(&self, key: &'k [u8]) -> Option<(&'k str, Option<&'static ResourceFacts>)> {
        let path = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        let mut ends = path.match_indices('/').map(|(end, _)| end).take(2);
        if let Some(facts) = ends.find_map(|end| self.built_in.get(&path[..end]).copied()) {
            return Some((&facts.plural, Some(facts)));
        }
        let (group, rest) = path.split_once('/')?;
        group.contains('.').then_some((rest.split_once('/')?.0, None))
    }

    /// The key of an object.
    pub(super) fn key(&self, group: &str, resource: &str, namespace: &str, name: &str) -> String {
        let (path, is_namespaced) = match facts::builtin().preferred_resource(group, resource) {
            Some(facts) => (facts.storage_path.to_string(), facts.namespaced),
            None => (format!("{group}/{resource}"), !namespace.is_empty()),
        };
        if is_namespaced {
            format!("{PREFIX}{path}/{namespace}/{name}")
        } else {
            format!("{PREFIX}{path}/{name}")
        }
    }

    /// The object under a key, unless that holds something else.
    ///
    /// # Panics
    /// If an API server has stored a built-in object that it could not read back.
    pub(super) fn decode(&mut self, stored: &KeyValue) -> Option<Decoded> {
        if stored.key == NODE_PORTS.as_bytes() {
            let mut object = stored::decode(&stored.value, ("", "v1", "RangeAllocation"), IpFamily::V4)
                .expect("a RangeAllocation");
            object["metadata"] = isopod_api::json!({"name": "servicenodeports", "uid": NODE_PORTS});
            return Some(Decoded { kind: "RangeAllocation", resource: "rangeallocations", object });
        }
        let (kind, resource, mut object) = match self.resource_of(&stored.key)? {
            (_, Some(facts)) => {
                let object =
                    stored::decode(&stored.value, (&facts.group, &facts.version, &facts.kind), IpFamily::V4);
                let object = object.unwrap_or_else(|error| panic!("cannot decode {:?}: {error}", stored.key));
                (&*facts.kind, &*facts.plural, object)
            }
            (plural, None) => {
                let object = stored::decode_custom(&stored.value).ok()?;
                (self.intern(kind_of(&object)), self.intern(plural), object)
            }
        };
        let metadata = object.metadata_mut();
        metadata.remove(ObjectMeta::MANAGED_FIELDS);
        metadata.set(ObjectMeta::RESOURCE_VERSION, stored.mod_revision.to_string());
        Some(Decoded { kind, resource, object })
    }

    fn intern(&mut self, name: &str) -> &'static str {
        let interned = self.names.get(name).copied().unwrap_or_else(|| name.to_owned().leak());
        self.names.insert(interned);
        interned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_leads_back_to_its_resource() {
        let catalog = Catalog::new();
        for (group, resource) in
            [("", "nodes"), ("", "services"), ("apps", "replicasets"), ("a.example", "things")]
        {
            let key = catalog.key(group, resource, "default", "a");
            assert_eq!(catalog.resource_of(key.as_bytes()).map(|(plural, _)| plural), Some(resource));
        }
        assert!(catalog.resource_of(b"/registry/masterleases/10.1.0.1").is_none());
    }
}
