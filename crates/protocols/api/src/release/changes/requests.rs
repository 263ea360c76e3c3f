//! Changes in the API server's admission, authorization, endpoints and custom resources.

use super::Change;

/// A quota charges a pod for the implicit extended resource of a DeviceClass.
pub const QUOTA_OF_IMPLICIT_EXTENDED_RESOURCES: Change = Change::since(35);
/// A write to the status of a ResourceClaim owns no metadata.
pub const CLAIM_STATUS_OWNS_NO_METADATA: Change = Change::since(35);
/// A failed validation rule of a CRD shows the value, and not the name of its type.
pub const RULE_FAILURE_SHOWS_VALUE: Change = Change::since(35);
/// A DELETE whose body cannot be decoded is answered with 400, and not 500.
pub const BAD_DELETE_BODY_IS_BAD_REQUEST: Change = Change::since(35);
/// A refused eviction quotes the condition of its PodDisruptionBudget.
pub const EVICTION_QUOTES_BUDGET_CONDITION: Change = Change::since(35);

/// The admission plugin PodResizeValidator exists.
pub const POD_RESIZE_VALIDATOR: Change = Change::since(36);
/// The formats `int32` and `float` of a CRD limit the range of numbers.
pub const NUMERIC_FORMATS: Change = Change::since(36);
/// OpenAPI documents have the `example` and `externalDocs` of a CRD's schema.
pub const CRD_EXAMPLES_ARE_PUBLISHED: Change = Change::since(36);
/// A write to the status of a custom resource owns no metadata, and one to the status of a CRD does.
pub const CUSTOM_STATUS_OWNS_NO_METADATA: Change = Change::since(36);
/// A write to the status of a ServiceCIDR owns only the status.
pub const SERVICE_CIDR_STATUS_OWNS_ONLY_STATUS: Change = Change::since(36);

/// The target of a Binding must have a valid node name.
pub const BINDING_VALIDATES_NODE_NAME: Change = Change::since(37);
/// An eviction that is forbidden by the state of a PodDisruptionBudget has the cause `DisruptionBudget`.
pub const FORBIDDEN_EVICTION_HAS_CAUSE: Change = Change::since(37);
/// The syntax of a patch is checked before it is decoded, with errors that name no format.
pub const PATCH_SYNTAX_IS_CHECKED_FIRST: Change = Change::since(37);
/// The failed precondition of a CRD's deletion is reported in lower case.
pub const CRD_PRECONDITION_IN_LOWER_CASE: Change = Change::since(37);
/// The Node authorizer knows the status of a CSINode.
pub const CSI_NODE_STATUS: Change = Change::since(37);
/// Cost estimates of a CRD's rules assume that `metadata.name` and `metadata.generateName` are no longer than a name.
pub const NAMES_ARE_BOUNDED_IN_COSTS: Change = Change::since(37);

/// OpenAPI v3 gives no default for the items of lists and the values of maps.
pub const OPENAPI_ELEMENTS_HAVE_NO_DEFAULT: Change = Change::since(36);
