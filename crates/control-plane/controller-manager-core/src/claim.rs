//! Adoption and release of dependents by controller reference.
//!
//! An object with matching labels and no controller is adopted; a controlled object whose labels no longer match is
//! released. A live read of the owner precedes adoption, so that a deleted owner in a stale cache adopts nothing.
//!
//! Callers send these writes only once the cache shows their earlier ones. Otherwise the event of each adopted pod
//! would start a pass that adopts all the remaining pods again.

use std::sync::Arc;

use isopod_api::json;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;

use crate::meta::{alive, controller_ref};
use crate::plan::{Action, PatchKind, Step, Target, Tolerate};
use isopod_api::kind::BuiltInKind;

/// An owner's dependents, and the writes that adopt or release them.
#[derive(Debug)]
pub struct Claim<D> {
    /// Owned now or by the actions below.
    pub owned: Vec<Arc<D>>,
    /// Adoptions and releases.
    pub actions: Vec<Action>,
}

impl<D> Claim<D> {
    /// The writes as a step, if there are any.
    pub fn step(&mut self) -> Option<Step> {
        (!self.actions.is_empty()).then(|| Step::All(std::mem::take(&mut self.actions)))
    }
}

/// Sorts candidates (controlled by the owner, or orphans of its namespace) into owned and not.
/// `finalizer` is added to what is adopted and removed from what is released.
pub fn claim<O: BuiltInKind, D: BuiltInKind>(
    owner: &O,
    candidates: &[Arc<D>],
    matches: impl Fn(&D) -> bool,
    finalizer: Option<&str>,
) -> Claim<D> {
    let mut claim = Claim { owned: Vec::new(), actions: Vec::new() };
    for candidate in candidates {
        match candidate.controller() {
            Some(controller) if controller.uid() != owner.uid() => {}
            Some(_) if matches(candidate) => claim.owned.push(candidate.clone()),
            Some(_) => {
                if !owner.deleting() {
                    claim.actions.push(release(owner, candidate.as_ref(), finalizer));
                }
            }
            None => {
                let same_namespace = owner.namespace() == candidate.namespace();
                if !owner.deleting() && !candidate.deleting() && same_namespace && matches(candidate) {
                    claim.actions.push(adopt(owner, candidate.as_ref(), finalizer));
                    claim.owned.push(candidate.clone());
                }
            }
        }
    }
    claim
}

/// The patch that makes `owner` the controller of `object`.
pub fn adopt<O: BuiltInKind, D: BuiltInKind>(owner: &O, object: &D, finalizer: Option<&str>) -> Action {
    let mut metadata = json!({ "uid": object.uid(), "ownerReferences": [controller_ref(owner)] });
    if let Some(finalizer) = finalizer {
        ObjectMeta::of_mut(&mut metadata).set(ObjectMeta::FINALIZERS, [finalizer]);
    }
    Action::patch(Target::of(object), PatchKind::Strategic, json!({ "metadata": metadata }))
        .guarded(alive(owner))
        .tolerating(Tolerate { not_found: true, ..Tolerate::default() })
}

/// The patch that removes `owner` from the owners of `object`.
pub fn release<O: BuiltInKind, D: BuiltInKind>(owner: &O, object: &D, finalizer: Option<&str>) -> Action {
    let mut metadata =
        json!({ "uid": object.uid(), "ownerReferences": [{ "$patch": "delete", "uid": owner.uid() }] });
    if let Some(finalizer) = finalizer {
        metadata["$deleteFromPrimitiveList/finalizers"] = json!([finalizer]);
    }
    // A changed UID makes the patch invalid: the object was replaced, and there is nothing to release.
    Action::patch(Target::of(object), PatchKind::Strategic, json!({ "metadata": metadata }))
        .tolerating(Tolerate { not_found: true, invalid: true, ..Tolerate::default() })
}
