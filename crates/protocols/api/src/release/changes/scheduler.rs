//! Changes in kube-scheduler.

use super::Change;

/// DynamicResources prefers nodes that have the earlier alternatives of a prioritized list.
pub const SCORES_DEVICE_ALTERNATIVES: Change = Change::since(35);

/// The allocator skips pools that are incomplete or invalid, instead of using the former and failing on the latter.
pub const SKIPS_UNUSABLE_POOLS: Change = Change::since(35);

/// NodeResourcesBalancedAllocation scores how much a pod improves a node's balance, not the resulting balance.
pub const SCORES_BALANCE_GAIN: Change = Change::since(36);

/// The images of image volumes count for the score of a node that has them.
pub const SCORES_IMAGE_VOLUMES: Change = Change::since(36);

/// A preemption victim that waits for its volumes or devices returns to the queue instead of being deleted.
pub const REQUEUES_PRE_BIND_VICTIMS: Change = Change::since(36);

/// The message for a ResourceClaim that belongs to another pod spells `Pod` as a kind.
pub const CLAIM_OWNER_IS_A_KIND: Change = Change::since(36);

/// The upper limit of the score for present images grows with each image volume, as it does with each container.
pub const IMAGE_VOLUMES_RAISE_SCORE_LIMIT: Change = Change::since(37);

/// The message of a pod that preempts others names the node and the number of victims.
pub const REPORTS_PREEMPTION: Change = Change::since(37);

/// The message of an unschedulable pod mentions deallocation only if a ResourceClaim was deallocated or deleted.
pub const REPORTS_ONLY_ACTUAL_DEALLOCATION: Change = Change::since(37);

/// A configuration in an allocation result lists no requests if it applies to all of them.
pub const OMITS_REQUESTS_OF_COMMON_CONFIG: Change = Change::since(37);

/// The error of a device selector names the device, and has a hint if an attribute is missing.
pub const EXPLAINS_SELECTOR_ERRORS: Change = Change::since(37);

/// The error for a claim with too many devices names the request that exceeds the limit.
pub const NAMES_REQUEST_OVER_DEVICE_LIMIT: Change = Change::since(37);

/// A binding is posted again at once if the API server fails or refuses the connection.
pub const RETRIES_BINDINGS: Change = Change::since(37);
