//! Changes in the defaults, validation, warnings and tables of built-in kinds.

use super::Change;

/// Errors in label keys and values count bytes, and speak of label keys instead of qualified names.
pub const LABEL_KEY_ERRORS: Change = Change::since(35);
/// The error for a gated toleration operator lists `Lt` and `Gt`.
pub const COMPARISON_OPERATORS: Change = Change::since(35);
/// The gated refusal to resize a pod with pod-level resources follows the other checks of the pod, and names the gate.
pub const POD_LEVEL_RESIZE_GATE: Change = Change::since(35);
/// Device taints and tolerations have the effect `None`.
pub const DEVICE_TAINT_EFFECT_NONE: Change = Change::since(35);
/// The tolerations of claims are dropped while `DRADeviceTaints` is off.
pub const GATED_CLAIM_TOLERATIONS: Change = Change::since(35);
/// A claim's `allocationTimestamp` is kept while `DRADeviceBindingConditions` is off.
pub const UNGATED_ALLOCATION_TIMESTAMP: Change = Change::since(35);
/// A ResourceSlice has either shared counters or devices.
pub const COUNTERS_IN_SEPARATE_SLICES: Change = Change::since(35);
/// A Service with the traffic distribution `PreferClose` gets a warning.
pub const PREFER_CLOSE_WARNING: Change = Change::since(35);
/// A ResourceQuota with more requests than limits gets a warning.
pub const QUOTA_ABOVE_LIMIT_WARNING: Change = Change::since(35);
/// A ResourceSlice with capitals in the name of its driver gets a warning.
pub const UPPERCASE_DRIVER_WARNING: Change = Change::since(35);
/// The table of ServiceAccounts has no column of Secrets.
pub const ACCOUNT_TABLE_WITHOUT_SECRETS: Change = Change::since(35);
/// The table of pods shows one container's failure instead of another's completion.
pub const POD_TABLE_PREFERS_FAILURE: Change = Change::since(35);

/// An init container that is not a sidecar cannot have the resize policy `RestartContainer`.
pub const NO_RESIZE_RESTART_OF_INIT_CONTAINERS: Change = Change::since(36);
/// The error for a resize policy that needs restarts says that the restart policy is the pod's.
pub const RESIZE_POLICY_ERROR_NAMES_POD: Change = Change::since(36);
/// Too many restart rules or exit codes are reported as too many, not as too long.
pub const RESTART_RULES_TOO_MANY: Change = Change::since(36);
/// An invalid `resourceClaimName` in a pod's status is reported at that field.
pub const CLAIM_STATUS_ERROR_PATH: Change = Change::since(36);
/// A changed `startTime` of a running Job is reported as immutable, not as required.
pub const IMMUTABLE_START_TIME_ERROR: Change = Change::since(36);
/// Warnings call an ambiguous IP address or CIDR invalid, without referring to a future release.
pub const INVALID_ADDRESS_WARNINGS: Change = Change::since(36);
/// A Service with `externalIPs` gets a deprecation warning.
pub const EXTERNAL_IPS_WARNING: Change = Change::since(36);
/// An admission configuration whose name ends in `.static.k8s.io` gets a warning.
pub const STATIC_SUFFIX_WARNING: Change = Change::since(36);
/// A CRD gets a warning for an unknown format of any type, not only of strings.
pub const FORMAT_WARNINGS_FOR_ALL_TYPES: Change = Change::since(36);
/// The table of Nodes shows the architecture after the kernel version.
pub const NODE_TABLE_ARCHITECTURE: Change = Change::since(36);
/// The table of IngressClasses marks the default.
pub const INGRESS_CLASS_TABLE_DEFAULT: Change = Change::since(36);

/// The API has the fields of the alpha features that were added in v1.37.
pub const ALPHA_FIELDS_OF_V1_37: Change = Change::since(37);
/// An image volume needs a reference in pod templates too.
pub const IMAGE_REFERENCE_IN_TEMPLATES: Change = Change::since(37);
/// An update of a pod's status that omits the status of its claims keeps it.
pub const KEEP_CLAIM_STATUSES: Change = Change::since(37);
/// Each immutable field of a StatefulSet has its own error.
pub const STATEFUL_SET_IMMUTABLE_FIELDS: Change = Change::since(37);
/// A repeated condition is reported at its index, and an empty type or status as required.
pub const DECLARATIVE_CONDITION_ERRORS: Change = Change::since(37);
/// A device's `validRange` with a step must not be negative, and a default outside the range is reported as `default`.
pub const NON_NEGATIVE_REQUEST_RANGE: Change = Change::since(37);
/// ResourceSlices can be selected by `spec.pool.name`.
pub const POOL_NAME_SELECTOR: Change = Change::since(37);
/// A CRD gets a warning for a set whose items are objects or arrays.
pub const NON_SCALAR_SET_WARNING: Change = Change::since(37);
/// The table of CRDs shows their scope, versions and names.
pub const DETAILED_CRD_TABLE: Change = Change::since(37);
