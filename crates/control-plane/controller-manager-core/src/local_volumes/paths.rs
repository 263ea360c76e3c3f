//! Publishes what nodes report about the paths of StorageClasses.
//!
//! The scheduler reads a node's free space from a CSIStorageCapacity, as for a CSI driver. The nodes that see a shared
//! directory get a label, which the node affinity of its volumes requires.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::keys::{LOCAL_VOLUMES_MANAGER, SHARED_PATH_PREFIX};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::quantity::{Format, Quantity};
use isopod_api::view::View;
use isopod_api::view::core::{Node, PersistentVolumeClaim};
use isopod_api::view::storage::{CSIStorageCapacity, StorageClass};
use isopod_api::{Value, json};
use isopod_rules::classes::class_of;
use isopod_rules::local_volumes::{ClassPath, VolumeRoot};
use isopod_rules::messages::PATH_UNAVAILABLE;
use sha2::{Digest, Sha256};

use crate::meta::reference;
use crate::plan::{Action, Event, PatchKind, Plan, Step, Target, Tolerate};

/// The namespace of the CSIStorageCapacities.
pub const NAMESPACE: &str = "kube-system";
/// The label that marks them.
pub const MANAGED_BY: &str = "csi.storage.k8s.io/managed-by";
/// How many nodes an event names.
const NODES_SHOWN: usize = 3;

/// What a node says about a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// It can keep volumes there.
    Usable {
        /// The free space.
        available_bytes: u64,
        /// Which directory it sees; `None` fits any.
        identity: Option<Identity>,
        /// What it has mounted there.
        mount: String,
    },
    /// It cannot, for this reason.
    Unusable(String),
    /// It has not answered, for this reason. What is published about it stays.
    Unknown(String),
}

/// Tells shared directories apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// Whether it has the oldest volume of the path.
    pub has_volume: bool,
    /// The random word that is stored in it.
    pub id: String,
}

/// The reports about each path that a class or a shared volume has, by the node's name.
pub type Reports = BTreeMap<ClassPath, BTreeMap<String, Report>>;

/// Refuses the nodes that see another directory than the one with the volumes. Without one such directory, the one of most
/// `trusted` nodes counts, and then that of most nodes.
pub fn agree(path: &ClassPath, reports: &mut BTreeMap<String, Report>, trusted: &[&str]) {
    let mut groups: BTreeMap<Identity, Vec<String>> = BTreeMap::new();
    for (node, report) in reports.iter() {
        if let Report::Usable { identity: Some(identity), .. } = report {
            groups.entry(identity.clone()).or_default().push(node.clone());
        }
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(identity, nodes)| {
        let trusted = nodes.iter().filter(|node| trusted.contains(&node.as_str())).count();
        (Reverse((identity.has_volume, trusted, nodes.len())), nodes[0].clone())
    });
    let Some(((_, agreed), others)) = groups.split_first() else { return };
    for node in others.iter().flat_map(|(_, nodes)| nodes) {
        let why = format!("{} is not the directory that node {} has there", path.path, agreed[0]);
        reports.insert(node.clone(), Report::Unusable(why));
    }
}

/// The node that is to give the directory a new ID, if a node has mounted something since the `earlier` reports: that may be
/// a copy, with the same ID. It is one of the `trusted` nodes whose mount is unchanged, if possible.
pub fn renewer(
    reports: &BTreeMap<String, Report>,
    earlier: Option<&BTreeMap<String, Report>>,
    trusted: &[&str],
) -> Option<String> {
    let mount_of = |report: &Report| match report {
        Report::Usable { identity: Some(_), mount, .. } => Some(mount.clone()),
        _ => None,
    };
    let is_new = |node: &String| mount_of(&reports[node]) != earlier.and_then(|all| mount_of(all.get(node)?));
    let usable = reports.keys().filter(|node| mount_of(&reports[*node]).is_some());
    usable
        .clone()
        .any(is_new)
        .then(|| usable.min_by_key(|node| (!trusted.contains(&node.as_str()), is_new(node))))?
        .cloned()
}

/// The objects that the plan starts from.
pub struct Objects<'a> {
    /// The classes that have a valid path.
    pub classes: &'a [(Arc<StorageClass>, ClassPath)],
    /// All nodes.
    pub nodes: &'a [Arc<Node>],
    /// All claims.
    pub claims: &'a [Arc<PersistentVolumeClaim>],
    /// What is published now.
    pub capacities: &'a [CSIStorageCapacity],
}

/// Publishes the reports. Those that are also among the `earlier` ones cause no event on a class.
pub fn publish(objects: &Objects<'_>, reports: &Reports, earlier: &Reports) -> Plan {
    let mut plan = Plan::nothing();
    let mut writes: Vec<Action> = objects.nodes.iter().filter_map(|node| relabel(node, reports)).collect();
    let mut stale: BTreeMap<&str, _> = objects.capacities.iter().map(|found| (found.name(), found)).collect();
    for (class, path) in objects.classes {
        let Some(reports) = reports.get(path) else { continue };
        for node in objects.nodes {
            let Some((root, report)) = VolumeRoot::of(node).zip(reports.get(node.name())) else { continue };
            let key = format!("{} {} {} {}", class.name(), path.name(), node.name(), root.hostname);
            let name = format!("local-{:.20x}", Sha256::digest(key));
            match report {
                Report::Usable { available_bytes, .. } => {
                    let wanted = capacity(&name, class, &root.hostname, *available_bytes);
                    writes.extend(match stale.remove(name.as_str()) {
                        None => Some(Action::create(&wanted)),
                        Some(found) if found.capacity().get() == wanted.capacity().get() => None,
                        Some(found) => Some(Action::patch(
                            Target::of(found),
                            PatchKind::Merge,
                            json!({"capacity": wanted.capacity()}),
                        )),
                    });
                }
                Report::Unknown(_) if stale.remove(name.as_str()).is_some() => {}
                _ if earlier.get(path).and_then(|all| all.get(node.name())) == Some(report) => {}
                Report::Unusable(why) | Report::Unknown(why) => {
                    plan.note(Event::warning(
                        reference(&**class),
                        PATH_UNAVAILABLE,
                        format!("node {}: {why}", node.name()),
                    ));
                }
            }
        }
        let waiting =
            objects.claims.iter().filter(|claim| is_waiting(claim) && class_of(claim) == Some(class.name()));
        for (claim, why) in waiting.filter_map(|claim| Some((claim, shortage(claim, path, reports)?))) {
            plan.note(Event::warning(reference(&**claim), PATH_UNAVAILABLE, why));
        }
    }
    writes.extend(stale.into_values().map(Action::delete));
    let raced = Tolerate { not_found: true, already_exists: true, ..Tolerate::default() };
    plan.steps.push(Step::Regardless(writes.into_iter().map(|write| write.tolerating(raced)).collect()));
    plan
}

/// Whether a claim has no volume yet.
pub fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    claim.spec().volume_name().is_empty() && !claim.deleting()
}

fn relabel(node: &Node, reports: &Reports) -> Option<Action> {
    let present =
        node.metadata().labels().iter().map(|(key, _)| key).filter(|key| key.starts_with(SHARED_PATH_PREFIX));
    let mut changes: BTreeMap<String, Value> = present.map(|key| (key.to_owned(), Value::Null)).collect();
    for (path, reports) in reports.iter().filter(|(path, _)| path.is_shared) {
        match reports.get(node.name()) {
            Some(Report::Usable { .. }) if !path.is_seen_by(node) => {
                drop(changes.insert(path.label(), "true".into()))
            }
            Some(Report::Usable { .. } | Report::Unknown(_)) => drop(changes.remove(&path.label())),
            Some(Report::Unusable(_)) | None => {}
        }
    }
    let patch = (!changes.is_empty()).then(|| json!({"metadata": {"labels": changes}}))?;
    Some(Action::patch(Target::of(node), PatchKind::Merge, patch))
}

/// Rounds down by less than 1 %, so that not every write to the disk causes one to the API.
fn rounded(bytes: u64) -> Quantity {
    let mebibytes = bytes >> 20;
    let dropped = mebibytes.checked_ilog2().unwrap_or(0).saturating_sub(7);
    Quantity::from_value(
        ((mebibytes >> dropped) << (dropped + 20)).min(1 << 62).cast_signed(),
        Format::BinarySi,
    )
}

fn capacity(name: &str, class: &StorageClass, hostname: &str, bytes: u64) -> CSIStorageCapacity {
    let mut capacity = CSIStorageCapacity::named(NAMESPACE, name)
        .with(CSIStorageCapacity::STORAGE_CLASS_NAME, class.name())
        .with(CSIStorageCapacity::NODE_TOPOLOGY, json!({"matchLabels": {"kubernetes.io/hostname": hostname}}))
        .with(CSIStorageCapacity::CAPACITY, json!(rounded(bytes).to_string()));
    capacity.metadata_mut().labels_mut().insert(MANAGED_BY, LOCAL_VOLUMES_MANAGER);
    capacity
}

/// Why no node can take a claim; `None` if one can.
fn shortage(
    claim: &PersistentVolumeClaim,
    path: &ClassPath,
    reports: &BTreeMap<String, Report>,
) -> Option<String> {
    let requested = claim.spec().resources().requests().entry("storage").get()?;
    let mut reasons = Vec::new();
    for (node, report) in reports {
        match report {
            Report::Usable { available_bytes, .. } if rounded(*available_bytes) >= requested => return None,
            Report::Usable { available_bytes, .. } => {
                reasons.insert(0, format!("node {node}: only {} are free", rounded(*available_bytes)));
            }
            Report::Unusable(why) | Report::Unknown(why) => reasons.push(format!("node {node}: {why}")),
        }
    }
    reasons.truncate(NODES_SHOWN);
    Some(format!("no node can keep {requested} in {}: {}", path.path, reasons.join("; ")))
}

#[cfg(test)]
mod tests {
    use isopod_api::keys::LOCAL_VOLUMES;

    use super::*;
    use crate::plan::{Write, describe};

    fn shared() -> ClassPath {
        ClassPath { path: "/mnt/nfs".into(), is_shared: true }
    }

    fn seeing(id: &str, has_volume: bool) -> Report {
        Report::Usable {
            available_bytes: 5 << 30,
            identity: Some(Identity { has_volume, id: id.into() }),
            mount: id.into(),
        }
    }

    fn by_node(reports: [Report; 3]) -> BTreeMap<String, Report> {
        ["a", "b", "c"].map(str::to_owned).into_iter().zip(reports).collect()
    }

    #[test]
    fn the_shared_directory_is_the_one_with_the_volumes_or_else_of_most_nodes() {
        for (seen, usable) in [
            ([("x", false), ("y", false), ("y", false)], "bc"),
            ([("x", true), ("y", false), ("y", false)], "a"),
            ([("y", false), ("y", false), ("y", true)], "c"),
            ([("z", false), ("y", false), ("x", false)], "a"),
        ] {
            let mut reports = by_node(seen.map(|(id, has_volume)| seeing(id, has_volume)));
            agree(&shared(), &mut reports, &[]);
            reports.retain(|_, report| matches!(report, Report::Usable { .. }));
            assert_eq!(reports.into_keys().collect::<String>(), usable, "{seen:?}");
        }
    }

    #[test]
    fn labels_and_capacities_follow_the_nodes_that_answer() {
        let node = |name: &str| -> Arc<Node> {
            let labels = json!({"kubernetes.io/hostname": name, shared().label(): "true"});
            let metadata = json!({"annotations": {LOCAL_VOLUMES: "/v"}});
            Arc::new(isopod_fixtures::named(name).labels(labels).metadata(metadata).build())
        };
        let claim =
            json!({"spec": {"storageClassName": "nfs", "resources": {"requests": {"storage": "9Gi"}}}});
        let claims = [Arc::new(isopod_fixtures::claim("data").patch(claim).build())];
        let (classes, nodes) =
            ([(Arc::new(StorageClass::named("", "nfs")), shared())], ["a", "b", "c"].map(node));
        let objects = Objects { classes: &classes, nodes: &nodes, claims: &claims, capacities: &[] };
        let reports = |all| Reports::from([(shared(), by_node(all))]);
        let healthy = reports([(); 3].map(|()| seeing("x", true)));
        let first = publish(&objects, &healthy, &Reports::new());
        let created = |action: &Action| match &action.write {
            Write::Create { body, .. } => CSIStorageCapacity::from_json(body.value()),
            other => panic!("{other:?}"),
        };
        let capacities: Vec<_> = first.actions().map(created).collect();
        assert_eq!(capacities.iter().map(|one| one.capacity().text()).collect::<Vec<_>>(), ["5Gi"; 3]);
        assert!(describe(&first).contains("no node can keep 9Gi in /mnt/nfs: node c: only 5Gi are free"));

        let objects = Objects { capacities: &capacities, claims: &[], ..objects };
        assert_eq!(describe(&publish(&objects, &healthy, &healthy)), "");
        let failing =
            reports([seeing("x", true), Report::Unusable("gone".into()), Report::Unknown("silent".into())]);
        let expected = format!(
            "event PathUnavailable node b: gone\nregardless: patch nodes/b {}\nregardless: delete csistoragecapacities/{}\n",
            json!({"metadata": {"labels": {shared().label(): null}}}),
            capacities[1].name()
        );
        assert_eq!(describe(&publish(&objects, &failing, &healthy)), expected);
        assert!(!describe(&publish(&objects, &failing, &failing)).contains("event"));
    }

    #[test]
    fn a_node_whose_mount_is_unchanged_renews_the_id_and_outweighs_the_copies() {
        let before = by_node([(); 3].map(|()| seeing("x", true)));
        assert_eq!(renewer(&before, Some(&before), &["a", "b", "c"]), None);
        assert_eq!(renewer(&before, None, &["b"]).unwrap(), "b");
        let mut after = by_node([seeing("copy", true), seeing("copy", true), seeing("x", true)]);
        assert_eq!(renewer(&after, Some(&before), &["a", "b", "c"]).unwrap(), "c");
        agree(&shared(), &mut after, &["c"]);
        assert!(matches!([&after["a"], &after["c"]], [Report::Unusable(_), Report::Usable { .. }]));
    }
}
