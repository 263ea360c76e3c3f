//! Changes in kube-controller-manager.

use super::Change;

/// The owner reference of a ResourceClaim that is made from a template does not block the deletion of its pod.
pub const CLAIMS_DO_NOT_BLOCK_POD_DELETION: Change = Change::since(35);
/// The messages of a StatefulSet's events start with a capital letter.
pub const CAPITALIZED_STATEFUL_SET_EVENTS: Change = Change::since(35);
/// An HPA scales a workload up from zero only if its condition `ScaledToZero` says that it scaled it down.
pub const SCALED_TO_ZERO_CONDITION: Change = Change::since(36);
/// A StatefulSet with the `OnDelete` strategy makes the update revision the current one once all pods have it.
pub const ON_DELETE_UPDATES_COMPLETE: Change = Change::since(37);
