//! The API objects of the source, and the changes that the import makes to them.
//!
//! Every object is decrypted and decoded once, so that a damaged store or a wrong key is found before anything is
//! written. Only the metadata is kept from that. An object that is not changed keeps its bytes and its resource version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use isopod_api::facts::{self, ResourceFacts};
use isopod_api::kind::ApiObject;
use isopod_api::stored::{self, IpFamily};
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::{Value, object};
use isopod_apiserver::registry::encryption::{self, Encryption, EncryptionError};
use isopod_etcd::snapshot::{Contents, Entry};

use crate::error::Error;

/// The prefix of the API server's keys.
const PREFIX: &str = "/registry/";
/// Path segments after the prefix whose keys describe the API server processes of the source.
const TRANSIENT: [&str; 3] = ["masterleases", "peerserverleases", "health"];
const KMS_PREFIX: &[u8] = b"k8s:enc:kms:";

/// The objects of a cluster.
pub struct Objects {
    revision: i64,
    by_key: BTreeMap<String, StoredObject>,
    encryption: Option<(Encryption, String)>,
    /// The changed objects, by the reason for the change.
    changes: Vec<Change>,
    /// The first path segments of the keys that were left out because they are not the API server's.
    pub(crate) foreign_prefixes: BTreeSet<String>,
}

struct StoredObject {
    entry: Entry,
    /// `None` for an entry that is no object of a known resource, or that only a KMS plugin can decrypt.
    header: Option<Header>,
}

struct Header {
    group: String,
    kind: String,
    namespace: String,
    name: String,
    uid: String,
    owners: Vec<String>,
}

/// What the import does to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Add,
    Edit,
    Remove,
}

/// The changes that have one reason.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) reason: String,
    /// Each object as `Kind namespace/name`.
    pub(crate) objects: Vec<(Action, String)>,
}

impl Header {
    fn of(object: &AnyObject) -> Self {
        let owners = object.meta().owner_references().iter();
        Self {
            group: object::split_api_version(object.api_version()).0.to_owned(),
            kind: object.kind().to_owned(),
            namespace: object.namespace().to_owned(),
            name: object.name().to_owned(),
            uid: object.uid().to_owned(),
            owners: owners.map(|owner| owner.uid().to_owned()).collect(),
        }
    }

    fn label(&self) -> String {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        format!("{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

/// The resource that a key belongs to.
enum Resource<'k> {
    BuiltIn(&'static ResourceFacts),
    Custom { group: &'k str, plural: &'k str },
}

impl<'k> Resource<'k> {
    fn of(key: &'k str) -> Option<Self> {
        let path = key.strip_prefix(PREFIX)?;
        let stores = |facts: &&ResourceFacts| {
            path.strip_prefix(&*facts.storage_path).is_some_and(|name| name.starts_with('/'))
        };
        if let Some(facts) = facts::builtin().resources().iter().find(stores) {
            return Some(Self::BuiltIn(facts));
        }
        let mut segments = path.split('/');
        let (group, plural, _name) = (segments.next()?, segments.next()?, segments.next()?);
        group.contains('.').then_some(Self::Custom { group, plural })
    }

    fn group_and_plural(&self) -> (&str, &str) {
        match self {
            Self::BuiltIn(facts) => (&*facts.storage_group, &*facts.plural),
            Self::Custom { group, plural } => (group, plural),
        }
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, stored::Error> {
        match self {
            Self::BuiltIn(facts) => stored::decode(
                bytes,
                (&*facts.storage_group, &*facts.storage_version, &*facts.kind),
                IpFamily::V4,
            ),
            Self::Custom { .. } => stored::decode_custom(bytes),
        }
    }
}

impl Objects {
    /// Verifies the contents of a store. `encryption_config` is the text of the cluster's `EncryptionConfiguration`.
    ///
    /// # Errors
    /// The configuration is invalid, or an object cannot be decrypted or decoded.
    pub fn new(contents: Contents, encryption_config: Option<String>) -> Result<Self, Error> {
        let parse = |text: String| match encryption::parse(&text) {
            Ok(parsed) => Ok((parsed, text)),
            Err(error) => Err(Error::Refused(format!("the encryption configuration is invalid: {error}"))),
        };
        let mut objects = Self {
            revision: contents.revision,
            by_key: BTreeMap::new(),
            encryption: encryption_config.map(parse).transpose()?,
            changes: Vec::new(),
            foreign_prefixes: BTreeSet::new(),
        };
        for entry in contents.entries {
            let key = String::from_utf8_lossy(&entry.key).into_owned();
            match key.strip_prefix(PREFIX) {
                Some(path) if path.split('/').next().is_some_and(|first| TRANSIENT.contains(&first)) => {}
                Some(_) => {
                    let header = objects.decode(&key, &entry.value)?.as_ref().map(Header::of);
                    objects.by_key.insert(key, StoredObject { entry, header });
                }
                // The API server's record of compactions, and k3s' copy of its keys.
                None if key.starts_with("compact_rev_key") || key.starts_with("/bootstrap/") => {}
                None => {
                    let first = key.split('/').find(|segment| !segment.is_empty());
                    objects.foreign_prefixes.extend(first.map(str::to_owned));
                }
            }
        }
        Ok(objects)
    }

    fn decode(&self, key: &str, value: &[u8]) -> Result<Option<AnyObject>, Error> {
        let Some(resource) = Resource::of(key) else { return Ok(None) };
        let failed =
            |reason: &dyn ToString| Error::Object { key: key.to_owned(), reason: reason.to_string() };
        let (group, plural) = resource.group_and_plural();
        let plain = match self.encryption.as_ref().and_then(|(parsed, _)| parsed.of(group, plural)) {
            // The plugin is usually a pod of the stopped cluster.
            Some(_) if value.starts_with(KMS_PREFIX) => return Ok(None),
            Some(transformer) => transformer.open(key, value).map_err(|error| failed(&error))?,
            None if encryption::is_encrypted(value) => return Err(failed(&EncryptionError::NoKey)),
            None => None,
        };
        let object = AnyObject::from_json(
            resource.decode(plain.as_deref().unwrap_or(value)).map_err(|error| failed(&error))?,
        );
        // The store has no checksums, but most damage that leaves an object readable would change this.
        if object.name().is_empty() || !key.ends_with(object.name()) {
            return Err(failed(&format!("it has the name {:?}", object.name())));
        }
        Ok(Some(object))
    }

    fn headers(&self) -> impl Iterator<Item = (&String, &Header)> {
        self.by_key.iter().filter_map(|(key, stored)| Some((key, stored.header.as_ref()?)))
    }

    fn find(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Option<String> {
        let is_it =
            |h: &Header| h.name == name && h.kind == kind && h.namespace == namespace && h.group == group;
        self.headers().find(|(_, header)| is_it(header)).map(|(key, _)| key.clone())
    }

    fn object(&self, key: &str) -> Option<AnyObject> {
        self.decode(key, &self.by_key.get(key)?.entry.value).expect("decoded before")
    }

    /// All objects of a kind. The group of the core API is empty.
    pub fn list(&self, group: &str, kind: &str) -> Vec<AnyObject> {
        let keys = self.headers().filter(|(_, header)| header.kind == kind && header.group == group);
        keys.filter_map(|(key, _)| self.object(key)).collect()
    }

    /// One object. The namespace of a cluster-scoped one is empty.
    pub fn get(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Option<AnyObject> {
        self.object(&self.find(group, kind, namespace, name)?)
    }

    /// Leaves an object out, with the objects that the garbage collector would delete after it. Their pods would
    /// otherwise start first. `reason` is a sentence for the plan. Returns whether the object existed.
    pub fn remove(&mut self, group: &str, kind: &str, namespace: &str, name: &str, reason: &str) -> bool {
        let Some(key) = self.find(group, kind, namespace, name) else { return false };
        let (mut keys, mut gone) = (vec![key], BTreeSet::new());
        while !keys.is_empty() {
            for key in keys {
                let Some(header) = self.by_key.remove(&key).and_then(|stored| stored.header) else {
                    continue;
                };
                self.record(reason, Action::Remove, &header);
                gone.insert(header.uid);
            }
            let is_orphan =
                |h: &Header| !h.owners.is_empty() && h.owners.iter().all(|uid| gone.contains(uid));
            keys = self.headers().filter(|(_, h)| is_orphan(h)).map(|(key, _)| key.clone()).collect();
        }
        true
    }

    /// Stores a changed object, or a new one of a built-in kind. `reason` is a sentence for the plan.
    ///
    /// # Errors
    /// The object cannot be encrypted, or is not valid.
    pub fn put(&mut self, object: &AnyObject, reason: &str) -> Result<(), Error> {
        let header = Header::of(object);
        let failed = |reason: String| Error::Object { key: header.label(), reason };
        let existing = self.find(&header.group, &header.kind, &header.namespace, &header.name);
        let action = if existing.is_some() { Action::Edit } else { Action::Add };
        let key = existing.or_else(|| built_in_key(object)).ok_or_else(|| failed("unknown kind".into()))?;
        let resource = Resource::of(&key).ok_or_else(|| failed("unknown resource".into()))?;
        let (group, plural) = resource.group_and_plural();
        let value = match self.encryption.as_ref().and_then(|(parsed, _)| parsed.of(group, plural)) {
            Some(transformer) => {
                transformer.seal(&key, object.json().to_json()).map_err(|error| failed(error.to_string()))?
            }
            None => object.json().to_json(),
        };
        self.decode(&key, &value)?;
        self.revision += 1;
        let old = self.by_key.get(&key).map(|stored| &stored.entry);
        let entry = Entry {
            key: Bytes::from(key.clone()),
            value: value.into(),
            create_revision: old.map_or(self.revision, |old| old.create_revision),
            mod_revision: self.revision,
            version: old.map_or(1, |old| old.version + 1),
            ttl_s: old.map_or(0, |old| old.ttl_s),
        };
        self.record(reason, action, &header);
        self.by_key.insert(key, StoredObject { entry, header: Some(header) });
        Ok(())
    }

    fn record(&mut self, reason: &str, action: Action, header: &Header) {
        let at = self.changes.iter().position(|change| change.reason == reason).unwrap_or_else(|| {
            self.changes.push(Change { reason: reason.to_owned(), objects: Vec::new() });
            self.changes.len() - 1
        });
        self.changes[at].objects.push((action, header.label()));
    }

    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// The number of objects that could be decoded.
    pub(crate) fn count(&self) -> usize {
        self.headers().count()
    }

    /// The number of objects that only a KMS plugin can decrypt.
    pub(crate) fn count_kms(&self) -> usize {
        self.by_key.values().filter(|stored| stored.entry.value.starts_with(KMS_PREFIX)).count()
    }

    /// The size of all keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.by_key.iter().map(|(key, stored)| (key.len() + stored.entry.value.len()) as u64).sum()
    }

    pub(crate) fn encryption_config(&self) -> Option<&str> {
        self.encryption.as_ref().map(|(_, text)| text.as_str())
    }

    pub(crate) fn into_contents(self) -> Contents {
        let entries = self.by_key.into_values().map(|stored| stored.entry).collect();
        Contents { revision: self.revision, entries }
    }
}

/// The key of an object of a built-in kind.
fn built_in_key(object: &AnyObject) -> Option<String> {
    let (group, version) = object::split_api_version(object.api_version());
    let facts = facts::builtin().resource_of_kind(group, version, object.kind())?;
    let separator = if facts.namespaced { "/" } else { "" };
    Some(format!("{PREFIX}{}/{}{separator}{}", facts.storage_path, object.namespace(), object.name()))
}

#[cfg(test)]
impl Objects {
    /// A store with these objects of built-in kinds, and no changes yet.
    pub(crate) fn of(objects: &[Value]) -> Self {
        let mut all = Self::new(Contents { revision: 1, entries: Vec::new() }, None).expect("an empty store");
        for object in objects {
            all.put(&AnyObject::from_json(object.clone()), "").expect("a valid object");
        }
        all.changes.clear();
        all
    }

    /// The changes as `Action Kind namespace/name`, one per line.
    pub(crate) fn describe_changes(&self) -> String {
        let objects = self.changes.iter().flat_map(|change| &change.objects);
        objects.map(|(action, label)| format!("{action:?} {label}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use super::*;

    const SECRET: &str = "/registry/secrets/default/s";

    fn contents(entries: &[(&str, &[u8])]) -> Contents {
        let entry = |(key, value): &(&str, &[u8])| Entry {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            ttl_s: 0,
        };
        Contents { revision: 2, entries: entries.iter().map(entry).collect() }
    }

    fn config(letter: &str) -> String {
        format!(
            "{{kind: EncryptionConfiguration, apiVersion: apiserver.config.k8s.io/v1, resources: [{{resources: \
             [secrets], providers: [{{aesgcm: {{keys: [{{name: k, secret: {}}}]}}}}]}}]}}",
            letter.repeat(21) + "A=="
        )
    }

    #[test]
    fn wrong_encryption_key_or_corrupt_object_is_reported_with_its_key() {
        let secret = br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s","namespace":"default"}}"#;
        let transformer = encryption::parse(&config("A")).unwrap().of("", "secrets").unwrap();
        let sealed = transformer.seal(SECRET, secret.to_vec()).unwrap();
        let read = |key, value: &[u8], config| {
            Objects::new(contents(&[(key, value)]), config).map(|all| all.count()).map_err(|e| e.to_string())
        };
        assert_eq!(read(SECRET, &sealed, Some(config("A"))), Ok(1));
        for (key, value, config, want) in [
            (SECRET, &sealed[..], Some(config("B")), "cannot be decrypted"),
            (SECRET, &sealed, None, "no key is configured"),
            (SECRET, &secret[..40], None, "json parse error"),
            ("/registry/secrets/default/other", secret, None, "it has the name \"s\""),
            ("/registry/example.com/books/default/b", b"\0\0", None, "invalid JSON"),
        ] {
            let error = read(key, value, config).unwrap_err();
            assert!(error.contains(key) && error.contains(want), "{error}");
        }
    }

    #[test]
    fn foreign_keys_and_master_leases_are_not_imported() {
        let keys =
            ["/calico/ipam/a", "/registry/masterleases/192.0.2.1", "/registry/ranges/a", "compact_rev_key"];
        let objects = Objects::new(contents(&keys.map(|key| (key, &b"value"[..]))), None).unwrap();
        assert_eq!(objects.foreign_prefixes, BTreeSet::from(["calico".to_owned()]));
        assert_eq!(objects.into_contents(), contents(&[("/registry/ranges/a", b"value")]));
    }

    #[test]
    fn dependents_are_removed_with_their_last_owner() {
        let object = |name: &str, owners: &[&str]| {
            let owners: Vec<Value> = owners.iter().map(|uid| json!({"uid": uid})).collect();
            json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"namespace": "n", "name": name, "uid": name, "ownerReferences": owners}})
        };
        let mut objects = Objects::of(&[
            object("a", &[]),
            object("b", &[]),
            object("child", &["a"]),
            object("grandchild", &["child"]),
            object("shared", &["a", "b"]),
        ]);
        assert!(
            objects.remove("", "ConfigMap", "n", "a", "why")
                && !objects.remove("", "Secret", "n", "b", "why")
        );
        expect![[r#"
            Remove ConfigMap n/a
            Remove ConfigMap n/child
            Remove ConfigMap n/grandchild
        "#]]
        .assert_eq(&objects.describe_changes());
    }
}
