//! The slim form in which the cache holds the pods on nodes.
//!
//! A placed pod matters only through its effect on other pods: its namespace, labels, priority, requests, ports,
//! storage and affinity terms. The pods of one template are equal in all of these, so they share one [`PodShape`].

use crate::peers::Relations;
use crate::pod::{PodInfo, PodShape};
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodSpec, Volume};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, LazyLock, Weak};

/// Fewer entries are not worth a sweep for unused ones.
const SWEEP_MIN: usize = 64;

/// The shapes of the placed pods.
#[derive(Debug, Default)]
pub(crate) struct Shapes {
    /// A collision replaces the entry, which costs only the sharing.
    by_hash: HashMap<u64, Weak<PodShape>>,
    /// Twice the entries that the last sweep left, so that sweeping costs a constant time for each shape.
    sweep_at: usize,
}

impl Shapes {
    /// The pod without what only its own scheduling needs.
    pub(crate) fn slim(&mut self, pod: &PodInfo) -> PodInfo {
        let hash = hash(pod);
        let shared = self.by_hash.get(&hash).and_then(Weak::upgrade).filter(|shape| is_same(shape, pod));
        let shape = shared.unwrap_or_else(|| {
            if self.by_hash.len() >= self.sweep_at.max(SWEEP_MIN) {
                self.by_hash.retain(|_, shape| shape.strong_count() > 0);
                self.sweep_at = 2 * self.by_hash.len();
            }
            let shape = Arc::new(slim(pod));
            self.by_hash.insert(hash, Arc::downgrade(&shape));
            shape
        });
        pod.with_shape(shape)
    }
}

/// The volumes that can conflict with another pod's or count against a node's limit. Among the others is the service
/// account token, whose volume has a different name in each pod.
fn storage(shape: &PodShape) -> impl Iterator<Item = &Volume> {
    let local = [
        Volume::PROJECTED.any(),
        Volume::CONFIG_MAP.any(),
        Volume::SECRET.any(),
        Volume::DOWNWARD_API.any(),
        Volume::EMPTY_DIR.any(),
        Volume::HOST_PATH.any(),
        Volume::IMAGE.any(),
    ];
    shape.volumes().iter().filter(move |volume| !local.iter().any(|source| volume.has(*source)))
}

fn terms(shape: &PodShape) -> impl Iterator<Item = &String> {
    shape.relations.iter().flat_map(|relations| &relations.held).map(|term| &term.id)
}

fn hash(shape: &PodShape) -> u64 {
    let mut hasher = DefaultHasher::new();
    (shape.namespace(), shape.labels(), shape.priority, &shape.host_ports).hash(&mut hasher);
    (shape.requests.milli_cpu, shape.requests.memory, &shape.requests.scalar).hash(&mut hasher);
    shape.claims.iter().for_each(|claim| claim.name.hash(&mut hasher));
    hasher.finish()
}

/// Whether [`slim`] gives the same for both.
fn is_same(one: &PodShape, other: &PodShape) -> bool {
    one.namespace() == other.namespace()
        && one.labels() == other.labels()
        && one.priority == other.priority
        && one.requests == other.requests
        && one.nonzero_requests == other.nonzero_requests
        && one.host_ports == other.host_ports
        && one.claims == other.claims
        && terms(one).eq(terms(other))
        && storage(one).eq(storage(other))
}

fn slim(shape: &PodShape) -> PodShape {
    // Shared, since zone labels give a template one shape per zone.
    static WITHOUT_STORAGE: LazyLock<Arc<Pod>> = LazyLock::new(|| with_volumes(Vec::new()));
    let volumes: Vec<Volume> = storage(shape).cloned().collect();
    let pod = if volumes.is_empty() { Arc::clone(&WITHOUT_STORAGE) } else { with_volumes(volumes) };
    let held = shape.relations.as_ref().map(|relations| &relations.held).filter(|held| !held.is_empty());
    let mut empty = PodShape::new(pod);
    empty.needs.requests.clone_from(&shape.requests);
    empty.needs.nonzero_requests.clone_from(&shape.nonzero_requests);
    empty.needs.host_ports.clone_from(&shape.host_ports);
    PodShape {
        namespace: shape.namespace.clone(),
        labels: shape.labels.clone(),
        priority: shape.priority,
        claims: shape.claims.clone(),
        relations: held.map(|held| Arc::new(Relations { held: held.clone(), ..Relations::default() })),
        ..empty
    }
}

/// A copy of a volume shares only its own fields, so it does not keep its pod in memory.
fn with_volumes(mut volumes: Vec<Volume>) -> Arc<Pod> {
    volumes.shrink_to_fit();
    Arc::new(Pod::default().with(Pod::SPEC, PodSpec::default().with(PodSpec::VOLUMES, volumes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::{Value, json};

    fn pod(name: &str, change: impl FnOnce(&mut Value)) -> PodInfo {
        let pod = isopod_fixtures::pod(name).labels(json!({"app": "a"})).on(name).requests("cpu", "1");
        let mut pod = pod.spec(json!({"volumes": [{"name": name, "projected": {}}]})).json();
        change(&mut pod);
        PodInfo::new(Arc::new(Pod::from_json(pod)))
    }

    #[test]
    fn pods_of_a_template_share_a_shape_and_release_their_objects() {
        let mut shapes = Shapes::default();
        let whole = pod("a", |pod| pod["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z"));
        let (a, b) = (shapes.slim(&whole), shapes.slim(&pod("b", |_| {})));
        assert!(std::ptr::eq::<PodShape>(&*a, &*b));
        assert_eq!((a.name(), a.is_ending(), b.name(), b.is_ending()), ("a", true, "b", false));
        let object = Arc::downgrade(&whole.pod);
        drop(whole);
        assert!(object.upgrade().is_none());
    }

    #[test]
    fn pods_that_affect_others_differently_have_their_own_shapes() {
        let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
            [{"topologyKey": "zone", "labelSelector": {}}]}});
        let container =
            |resources: Value, ports: Value| json!([{"name": "c", "resources": resources, "ports": ports}]);
        for (part, field, value) in [
            ("metadata", "namespace", json!("other")),
            ("metadata", "labels", json!({"app": "b"})),
            ("spec", "priority", json!(1)),
            ("spec", "affinity", apart),
            ("spec", "volumes", json!([{"name": "v", "gcePersistentDisk": {"pdName": "disk"}}])),
            ("spec", "volumes", json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}])),
            (
                "spec",
                "containers",
                container(json!({"requests": {"cpu": "1", "ephemeral-storage": "1"}}), json!([])),
            ),
            ("spec", "containers", container(json!({"requests": {"cpu": "1", "memory": "0"}}), json!([]))),
            (
                "spec",
                "containers",
                container(json!({"requests": {"cpu": "1"}}), json!([{"containerPort": 1, "hostPort": 1}])),
            ),
        ] {
            let mut shapes = Shapes::default();
            let usual = shapes.slim(&pod("a", |_| {}));
            let whole = pod("b", |pod| pod[part][field] = value.clone());
            let other = shapes.slim(&whole);
            assert!(!std::ptr::eq::<PodShape>(&*usual, &*other) && is_same(&whole, &other), "{value}");
            assert_eq!(Arc::ptr_eq(&usual.pod, &other.pod), field != "volumes", "{value}");
        }
    }

    #[test]
    fn unused_shapes_are_forgotten() {
        let mut shapes = Shapes::default();
        for n in 0..10 * SWEEP_MIN {
            shapes.slim(&pod("a", |pod| pod["metadata"]["namespace"] = json!(n.to_string())));
        }
        assert!(shapes.by_hash.len() <= SWEEP_MIN);
    }
}
