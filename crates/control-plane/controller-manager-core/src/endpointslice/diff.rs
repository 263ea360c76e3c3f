//! Computes the fewest writes that turn the existing EndpointSlices into the desired endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::discovery::{Endpoint, EndpointPort, EndpointSlice};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{List, View};

use crate::meta::{dependent, non_empty, set_annotation};
use crate::plan::{Action, Event, Step, Tail, Target, Tolerate};
use crate::template::semantically_equal;

/// The maximum number of endpoints in one slice.
pub const MAX_ENDPOINTS_PER_SLICE: usize = 100;

/// What a new slice looks like, apart from ports and endpoints.
#[derive(Debug)]
pub struct Template {
    /// Metadata and address type.
    pub slice: EndpointSlice,
    /// Whether the annotations are part of the desired state, and not only a record of the last change.
    pub own_annotations: bool,
    /// The most endpoints in one slice.
    pub capacity: usize,
}

/// Endpoints by their ports.
#[derive(Debug, Default)]
pub struct DesiredEndpoints(BTreeMap<String, (Vec<EndpointPort>, Vec<Endpoint>)>);

fn ports_key(ports: &[EndpointPort]) -> String {
    let mut keys: Vec<String> = ports
        .iter()
        .map(|p| {
            format!("{:?}/{:?}/{:?}/{:?}", p.name(), p.port(), p.protocol().json().as_str(), p.app_protocol())
        })
        .collect();
    keys.sort_unstable();
    keys.join(",")
}

/// Identifies an endpoint; its other fields may be updated in place.
pub(super) fn endpoint_key(endpoint: &Endpoint) -> String {
    let target = endpoint.target_ref();
    let [host, node] = [endpoint.hostname(), endpoint.node_name()].map(Option::unwrap_or_default);
    let addresses = Vec::from_iter(endpoint.addresses()).join(",");
    format!("{addresses}|{host}|{node}|{}|{}", target.namespace(), target.name())
}

impl DesiredEndpoints {
    /// All endpoints.
    pub(super) fn endpoints(&mut self) -> Vec<&mut Endpoint> {
        self.0.values_mut().flat_map(|(_, endpoints)| endpoints).collect()
    }

    /// Adds an endpoint.
    pub fn add(&mut self, ports: Vec<EndpointPort>, endpoint: Endpoint) {
        self.0.entry(ports_key(&ports)).or_insert_with(|| (ports, Vec::new())).1.push(endpoint);
    }
}

/// The endpoints and slices of one address type, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Endpoints that the writes add.
    pub added: usize,
    /// Endpoints that the writes remove.
    pub removed: usize,
    /// Endpoints after the writes.
    pub endpoints: usize,
    /// Slices after the writes.
    pub slices: usize,
    /// The fewest slices that could hold those endpoints.
    pub ideal_slices: usize,
}

/// Slices to write.
#[derive(Debug, Default)]
pub struct Writes {
    /// New slices.
    pub creates: Vec<EndpointSlice>,
    /// Changed slices.
    pub updates: Vec<EndpointSlice>,
    /// Slices to delete.
    pub deletes: Vec<Arc<EndpointSlice>>,
    /// Slices of another owner, such as an earlier Service of the same name. They are deleted and never reused, since
    /// the garbage collector may be about to delete them.
    pub foreign: Vec<Arc<EndpointSlice>>,
    /// The owner is being deleted, so no slice is created: it would race with the garbage collector.
    pub is_owner_deleted: bool,
    /// What [`slices`] counted.
    pub counts: Counts,
}

impl Writes {
    /// Appends other writes, without their counts.
    pub fn extend(&mut self, other: Self) {
        self.creates.extend(other.creates);
        self.updates.extend(other.updates);
        self.deletes.extend(other.deletes);
    }

    /// The writes as steps. A deletion and a creation are merged into one update. Slices are created first and deleted
    /// last, so that an endpoint that moves is always in one of them, also if a write is refused.
    pub fn into_steps(mut self, failed: &Event) -> Vec<Step> {
        let mut kept = Vec::new();
        for mut slice in self.creates {
            match self.deletes.iter().position(|old| old.address_type() == slice.address_type()) {
                Some(index) => {
                    let old = self.deletes.swap_remove(index);
                    for field in [
                        ObjectMeta::NAME,
                        ObjectMeta::GENERATE_NAME,
                        ObjectMeta::UID,
                        ObjectMeta::RESOURCE_VERSION,
                    ] {
                        slice.metadata_mut().copy_from(field, old.metadata());
                    }
                    self.updates.push(slice);
                }
                None if self.is_owner_deleted => {}
                None => kept.push(slice),
            }
        }
        let failed = failed.clone().tail(Tail::Error);

        let terminating = Tolerate { terminating: true, ..Tolerate::default() };
        let creates: Vec<Action> =
            kept.iter().map(|slice| Action::create(slice).tolerating(terminating)).collect();
        let updates: Vec<Action> = self.updates.iter().map(Action::update).collect();
        let mut deletes: Vec<Action> =
            self.deletes.iter().map(|slice| Action::delete(slice.as_ref())).collect();
        // By version and not by UID, because the deletion of what the owner does not control is not awaited.
        deletes.extend(self.foreign.iter().filter(|slice| !slice.deleting()).map(|slice| {
            Action::delete_at(Target::of(slice.as_ref()), None)
                .at_version(non_empty(slice.resource_version()))
        }));
        let step = |all: Vec<Action>| {
            Step::All(all.into_iter().map(|action| action.err_event(failed.clone())).collect())
        };
        [creates, updates, deletes].into_iter().filter(|all| !all.is_empty()).map(step).collect()
    }
}

/// Computes the writes from the existing to the desired slices of one address type.
pub fn slices(template: &Template, desired: DesiredEndpoints, existing: &[Arc<EndpointSlice>]) -> Writes {
    let mut writes = Writes::default();
    let mut by_ports: BTreeMap<String, Vec<Arc<EndpointSlice>>> = BTreeMap::new();
    let mut kept = 0;
    for slice in existing {
        let ports = ports_key(slice.ports().as_slice());
        if slice.deleting() {
            continue;
        }
        if desired.0.contains_key(&ports) {
            by_ports.entry(ports).or_default().push(slice.clone());
        } else {
            writes.counts.removed += count(slice);
            writes.deletes.push(slice.clone());
        }
    }
    for (key, (ports, endpoints)) in desired.0 {
        let old = by_ports.remove(&key).unwrap_or_default();
        kept += one_port_set(template, &ports, endpoints, &old, &mut writes);
    }
    if kept == 0 && writes.creates.is_empty() && writes.updates.is_empty() {
        keep_placeholder(template, &mut writes);
    }
    let live = existing.iter().filter(|slice| !slice.deleting()).count();
    writes.counts.slices = live + writes.creates.len() - writes.deletes.len();
    writes.counts.ideal_slices = writes.counts.ideal_slices.max(1);
    writes
}

/// A Service without endpoints keeps a placeholder slice, which shows that it has been reconciled.
fn keep_placeholder(template: &Template, writes: &mut Writes) {
    let placeholder = template.slice.clone();
    let same = writes
        .deletes
        .iter()
        .position(|slice| count(slice) == 0 && slice.ports().is_empty() && same_metadata(template, slice));
    match same {
        Some(index) => {
            writes.deletes.swap_remove(index);
        }
        None => writes.creates.push(placeholder),
    }
}

fn same_metadata(template: &Template, slice: &EndpointSlice) -> bool {
    let (want, have) = (template.slice.metadata(), slice.metadata());
    want.labels() == have.labels()
        && want.owner_references().iter().all(|owner| slice.owners().contains(owner))
        && (!template.own_annotations || semantically_equal(want.annotations(), have.annotations()))
}

/// Reconciles the slices of one set of ports; returns how many are unchanged.
fn one_port_set(
    template: &Template,
    ports: &[EndpointPort],
    endpoints: Vec<Endpoint>,
    old: &[Arc<EndpointSlice>],
    writes: &mut Writes,
) -> usize {
    let mut wanted: BTreeMap<String, Endpoint> =
        endpoints.into_iter().map(|endpoint| (endpoint_key(&endpoint), endpoint)).collect();
    writes.counts.endpoints += wanted.len();
    writes.counts.ideal_slices += wanted.len().div_ceil(template.capacity);
    let mut changed: Vec<EndpointSlice> = Vec::new();
    let mut unchanged: Vec<Arc<EndpointSlice>> = Vec::new();
    for slice in old {
        let mut stay = Vec::with_capacity(count(slice));
        let mut differs = !same_metadata(template, slice);
        for endpoint in slice.endpoints().iter() {
            match wanted.remove(&endpoint_key(endpoint)) {
                Some(new) => {
                    differs |= !semantically_equal(&new, endpoint);
                    stay.push(new);
                }
                None => {
                    differs = true;
                    writes.counts.removed += 1;
                }
            }
        }
        if !differs {
            unchanged.push(slice.clone());
        } else if stay.is_empty() {
            writes.deletes.push(slice.clone());
        } else {
            changed.push(slice.as_ref().clone().with(EndpointSlice::ENDPOINTS, stay));
        }
    }
    writes.counts.added += wanted.len();
    let mut rest = wanted.into_values().collect::<Vec<_>>();
    for slice in &mut changed {
        let room = template.capacity.saturating_sub(count(slice)).min(rest.len());
        append(slice, rest.drain(..room));
    }
    while rest.len() >= template.capacity {
        writes.creates.push(filled(template, ports, rest.drain(..template.capacity).collect()));
    }
    if !rest.is_empty() {
        // Use the fullest slice with room for all remaining endpoints, or else a new slice.
        let fits = |slice: &EndpointSlice| count(slice) + rest.len() <= template.capacity;
        let best = (0..unchanged.len())
            .filter(|index| fits(&unchanged[*index]))
            .max_by_key(|index| count(&unchanged[*index]));
        match best {
            Some(index) => {
                let mut slice = unchanged.swap_remove(index).as_ref().clone();
                append(&mut slice, rest);
                changed.push(slice);
            }
            None => writes.creates.push(filled(template, ports, rest)),
        }
    }
    for mut slice in changed {
        let wanted = &template.slice;
        // Owners that others have added stay.
        let mut owners = slice.owners().to_vec();
        owners.retain(|owner| {
            owner.controller() != Some(true) && wanted.owners().iter().all(|own| own.uid() != owner.uid())
        });
        owners.extend_from_slice(wanted.owners());
        let metadata = slice.metadata_mut();
        metadata.set(ObjectMeta::LABELS, wanted.labels()).set(ObjectMeta::OWNER_REFERENCES, owners);
        if template.own_annotations {
            metadata.set(ObjectMeta::ANNOTATIONS, wanted.annotations());
        } else {
            wanted.annotations().iter().for_each(|(name, value)| set_annotation(metadata, name, value));
        }
        writes.updates.push(slice);
    }
    unchanged.len()
}

fn count(slice: &EndpointSlice) -> usize {
    slice.endpoints().len()
}

/// A slice of `owner` without endpoints, whose name the API server completes.
pub(crate) fn empty_slice(
    owner: &impl BuiltInKind,
    prefix: &str,
    family: &str,
    metadata: &ObjectMeta,
) -> EndpointSlice {
    let mut slice: EndpointSlice = dependent(owner, "", metadata);
    slice.metadata_mut().set(ObjectMeta::GENERATE_NAME, format!("{prefix}-"));
    slice.with(EndpointSlice::ADDRESS_TYPE, family).with(EndpointSlice::ENDPOINTS, List::default())
}

fn append(slice: &mut EndpointSlice, endpoints: impl IntoIterator<Item = Endpoint>) {
    for endpoint in endpoints {
        slice.push(EndpointSlice::ENDPOINTS, endpoint);
    }
}

fn filled(template: &Template, ports: &[EndpointPort], endpoints: Vec<Endpoint>) -> EndpointSlice {
    template
        .slice
        .clone()
        .with(EndpointSlice::PORTS, ports.to_vec())
        .with(EndpointSlice::ENDPOINTS, endpoints)
}
