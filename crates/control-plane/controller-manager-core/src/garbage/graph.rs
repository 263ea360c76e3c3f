//! The dependency graph of owners and dependents, built from informer events.

use std::collections::{BTreeSet, HashMap};

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::{FOREGROUND, ORPHAN};
use crate::plan::Event;

/// An object's UID, kind, namespace and name, taken from the object or from an owner reference.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Id {
    /// `group/version`, or the version alone.
    pub api_version: String,
    /// Kind.
    pub kind: String,
    /// Namespace; for a virtual node that of the dependent that names it.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: String,
}

/// An object as an informer reports it.
#[derive(Clone, Debug)]
pub struct ObservedObject<'a> {
    /// API version of the informer's resource.
    pub api_version: &'a str,
    /// Kind of the informer's resource.
    pub kind: &'a str,
    /// The object's metadata.
    pub meta: &'a ObjectMeta,
}

impl ObservedObject<'_> {
    /// The object's identity.
    pub fn id(&self) -> Id {
        Id {
            api_version: self.api_version.to_owned(),
            kind: self.kind.to_owned(),
            namespace: self.meta.namespace.clone().unwrap_or_default(),
            name: self.meta.name.clone().unwrap_or_default(),
            uid: self.meta.uid.clone().unwrap_or_default(),
        }
    }
}

/// The UIDs to enqueue.
#[derive(Debug, Default, PartialEq)]
pub struct WorkItems {
    /// Objects to check for deletion.
    pub delete: BTreeSet<String>,
    /// Owners whose dependents must be orphaned.
    pub orphan: BTreeSet<String>,
    /// Dependents that name an owner in another namespace, each with that reference.
    pub invalid_namespace: Vec<(Id, OwnerReference)>,
}

impl WorkItems {
    /// The warnings about references to an owner in another namespace.
    pub fn events(&self) -> impl Iterator<Item = Event> {
        self.invalid_namespace.iter().map(|(dependent, owner)| {
            let regarding = ObjectReference {
                api_version: Some(dependent.api_version.clone()),
                kind: Some(dependent.kind.clone()),
                namespace: Some(dependent.namespace.clone()).filter(|namespace| !namespace.is_empty()),
                name: Some(dependent.name.clone()),
                uid: Some(dependent.uid.clone()),
                ..ObjectReference::default()
            };
            let (OwnerReference { api_version, kind, name, uid, .. }, namespace) = (owner, &dependent.namespace);
            let text = format!(
                "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in \
                 namespace {namespace:?}"
            );
            Event::warning(regarding, "OwnerRefInvalidNamespace", text)
        })
    }
}

#[derive(Debug)]
struct Node {
    id: Id,
    owners: Vec<OwnerReference>,
    dependents: BTreeSet<String>,
    deleting: bool,
    deleting_dependents: bool,
    /// Known from a reference only.
    is_virtual: bool,
}

/// The graph of owners and dependents.
#[derive(Debug, Default)]
pub struct Graph {
    nodes: HashMap<String, Node>,
}

fn has_finalizer(meta: &ObjectMeta, name: &str) -> bool {
    meta.finalizers.iter().flatten().any(|finalizer| finalizer == name)
}

impl Graph {
    /// An object was added or changed.
    pub fn observe(&mut self, seen: &ObservedObject<'_>) -> WorkItems {
        let mut wants = WorkItems::default();
        let meta = seen.meta;
        let Some(uid) = meta.uid.clone().filter(|uid| !uid.is_empty()) else { return wants };
        let id = seen.id();
        let owners = meta.owner_references.clone().unwrap_or_default();
        let deleting = meta.deletion_timestamp.is_some();
        let foreground = deleting && has_finalizer(meta, FOREGROUND);
        let orphaning = deleting && has_finalizer(meta, ORPHAN);

        if let Some(node) = self.nodes.get(&uid).filter(|node| node.is_virtual && !id.namespace.is_empty()) {
            for dependent in node.dependents.iter().filter_map(|dependent| self.nodes.get(dependent)) {
                if dependent.id.namespace != id.namespace
                    && let Some(owner) = dependent.owners.iter().find(|owner| owner.uid == uid)
                {
                    wants.delete.insert(dependent.id.uid.clone());
                    wants.invalid_namespace.push((dependent.id.clone(), owner.clone()));
                }
            }
        }
        let node = self.nodes.entry(uid.clone()).or_insert_with(|| Node {
            id: id.clone(),
            owners: Vec::new(),
            dependents: BTreeSet::new(),
            deleting: false,
            deleting_dependents: false,
            is_virtual: true,
        });
        if node.is_virtual && node.id != id {
            // The references named another kind, namespace or name, so those dependents do not really have this owner.
            let misled = node.dependents.iter().cloned().collect::<Vec<_>>();
            wants.delete.extend(misled);
        }
        node.id = id;
        node.is_virtual = false;
        let was_foreground = node.deleting_dependents;
        let old_owners = std::mem::replace(&mut node.owners, owners.clone());
        node.deleting |= deleting;
        node.deleting_dependents |= foreground;
        if foreground && !was_foreground {
            wants.delete.extend(node.dependents.iter().cloned());
            wants.delete.insert(uid.clone());
        }
        if orphaning {
            wants.orphan.insert(uid.clone());
        }
        self.relink(&uid, &old_owners, &owners, &mut wants);
        wants
    }

    fn relink(&mut self, uid: &str, old: &[OwnerReference], new: &[OwnerReference], wants: &mut WorkItems) {
        let find = |list: &[OwnerReference], uid: &str| list.iter().find(|owner| owner.uid == uid).cloned();
        for owner in old {
            let now = find(new, &owner.uid);
            let was_blocking = owner.block_owner_deletion == Some(true);
            let unblocked =
                was_blocking && now.as_ref().is_none_or(|now| now.block_owner_deletion != Some(true));
            if let Some(node) = self.nodes.get_mut(&owner.uid) {
                if now.is_none() {
                    node.dependents.remove(uid);
                }
                if (unblocked || now.is_none()) && node.deleting_dependents {
                    wants.delete.insert(owner.uid.clone());
                }
            }
        }
        let Some(dependent) = self.nodes.get(uid).map(|node| node.id.clone()) else { return };
        let namespace = &dependent.namespace;
        for owner in new.iter().filter(|owner| find(old, &owner.uid).is_none()) {
            let node = self.nodes.entry(owner.uid.clone()).or_insert_with(|| Node {
                id: Id {
                    api_version: owner.api_version.clone(),
                    kind: owner.kind.clone(),
                    namespace: namespace.clone(),
                    name: owner.name.clone(),
                    uid: owner.uid.clone(),
                },
                owners: Vec::new(),
                dependents: BTreeSet::new(),
                deleting: false,
                deleting_dependents: false,
                is_virtual: true,
            });
            node.dependents.insert(uid.to_owned());
            if node.is_virtual {
                // No informer has reported this owner: check it with the API server.
                wants.delete.insert(owner.uid.clone());
            }
            // The namespace of a virtual node is that of its first dependent, which may be the wrong one.
            let elsewhere =
                (node.is_virtual || !node.id.namespace.is_empty()) && node.id.namespace != *namespace;
            if elsewhere && !node.is_virtual {
                wants.invalid_namespace.push((dependent.clone(), owner.clone()));
            }
            let other = node.id.name != owner.name || node.id.kind != owner.kind;
            if node.deleting_dependents || elsewhere || other {
                wants.delete.insert(uid.to_owned());
            }
        }
    }

    /// Removes an object that was deleted or never existed.
    pub fn remove(&mut self, uid: &str) -> WorkItems {
        let mut wants = WorkItems::default();
        let Some(node) = self.nodes.remove(uid) else { return wants };
        for owner in &node.owners {
            if let Some(owner_node) = self.nodes.get_mut(&owner.uid) {
                owner_node.dependents.remove(uid);
                if owner_node.deleting_dependents {
                    wants.delete.insert(owner.uid.clone());
                } else if owner_node.is_virtual && owner_node.dependents.is_empty() {
                    self.nodes.remove(&owner.uid);
                }
            }
        }
        if !node.dependents.is_empty() {
            wants.delete.extend(node.dependents.iter().cloned());
            // Dependents still name the owner; without a node for it they would be lost to later events.
            let id = node.id.clone();
            self.nodes.insert(
                uid.to_owned(),
                Node {
                    id,
                    owners: Vec::new(),
                    deleting_dependents: false,
                    deleting: false,
                    is_virtual: true,
                    ..node
                },
            );
        }
        wants
    }

    /// Records that the API server has no object with this identity, and returns its dependents for checking.
    pub fn absent(&mut self, id: &Id) -> WorkItems {
        match self.nodes.get(&id.uid) {
            // A node with another identity was observed after a wrong reference to it was looked up.
            Some(node) if node.is_virtual || node.id != *id => {
                WorkItems { delete: node.dependents.iter().cloned().collect(), ..WorkItems::default() }
            }
            _ => self.remove(&id.uid),
        }
    }

    /// The identity of an object.
    pub fn id(&self, uid: &str) -> Option<&Id> {
        self.nodes.get(uid).map(|node| &node.id)
    }
    /// Whether the object is known from references only.
    pub fn is_virtual(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| node.is_virtual)
    }
    /// Whether an object needs checking. One that is being deleted in the background does not.
    pub fn needs_look(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| !node.deleting || node.deleting_dependents)
    }
    /// Whether the object's dependents are being deleted first.
    pub fn deletes_dependents(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| node.deleting_dependents)
    }
    /// The objects that have this one as an owner.
    pub fn dependents(&self, uid: &str) -> Vec<Id> {
        let Some(node) = self.nodes.get(uid) else { return Vec::new() };
        node.dependents.iter().filter_map(|uid| self.nodes.get(uid)).map(|node| node.id.clone()).collect()
    }
    /// Dependents that block this object's deletion.
    pub fn blocking(&self, uid: &str) -> Vec<String> {
        let Some(node) = self.nodes.get(uid) else { return Vec::new() };
        let blocks = |dependent: &&String| {
            self.nodes.get(*dependent).is_some_and(|node| {
                node.owners.iter().any(|o| o.uid == uid && o.block_owner_deletion == Some(true))
            })
        };
        node.dependents.iter().filter(blocks).cloned().collect()
    }
    /// Objects in the graph.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }
    /// Whether the graph is empty.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}
