//! Changes in the kubelet.

use super::Change;

/// The `Created` and `Started` events leave the container's name to their field path.
pub const CONTAINER_EVENTS_OMIT_NAME: Change = Change::since(35);
/// The `Pulled` event of an image that is present says that the pod may use it.
pub const PULLED_EVENT_MENTIONS_ACCESS: Change = Change::since(35);
/// A resize has events besides `ResizeCompleted`, and they name the pod's generation.
pub const RESIZE_PROGRESS_EVENTS: Change = Change::since(35);
/// Events about the node have `involvedObject.apiVersion`.
pub const NODE_EVENTS_HAVE_API_VERSION: Change = Change::since(35);
/// `/configz` shows the default of `crashLoopBackOff.maxContainerRestartPeriod`.
pub const CRASH_LOOP_MAX_IS_DEFAULTED: Change = Change::since(35);

/// Events about the node have its UID, and not its name, as `involvedObject.uid`.
pub const NODE_EVENTS_HAVE_UID: Change = Change::since(37);
/// The node's `ephemeral-storage` is a decimal quantity.
pub const DECIMAL_EPHEMERAL_STORAGE: Change = Change::since(37);
/// The node reports `nodeInfo.runningInUserNamespace`.
pub const NODE_REPORTS_USER_NAMESPACE: Change = Change::since(37);
/// `net.ipv4.tcp_notsent_lowat` and `net.ipv4.tcp_slow_start_after_idle` are safe sysctls.
pub const MORE_SAFE_TCP_SYSCTLS: Change = Change::since(37);
/// `PodReadyToStartContainers` has a reason and a message while it is false.
pub const SANDBOX_CONDITION_HAS_REASON: Change = Change::since(37);
/// Missing image pull Secrets are reported in one event, and only after a pull has failed.
pub const PULL_SECRET_EVENT_FOLLOWS_FAILURE: Change = Change::since(37);
/// Device health is watched only if a DRA driver advertises the service, preferably in version `v1`.
pub const DRA_HEALTH_IS_NEGOTIATED: Change = Change::since(37);
/// `memoryThrottlingFactor` has no default.
pub const MEMORY_THROTTLING_IS_OPT_IN: Change = Change::since(37);
/// A pod is evicted when a sidecar exceeds its own `ephemeral-storage` limit.
pub const SIDECAR_STORAGE_LIMITS_EVICT: Change = Change::since(37);
/// The log endpoints respond with 405 to methods that they do not have, and `/logs/` takes POST.
pub const LOG_ENDPOINTS_CHECK_METHOD: Change = Change::since(37);
/// A pod that is being resized counts with its largest total, and not with the total of each container's largest amount.
pub const RESIZE_COUNTS_LARGEST_TOTAL: Change = Change::since(37);
