//! Why the ResourceClaims of a pod cannot be allocated. The messages match upstream's, and appear in events.

use isopod_api::release::changes;
use isopod_cel::CompileError;
use std::sync::Arc;

fn owner() -> &'static str {
    if changes::scheduler::CLAIM_OWNER_IS_A_KIND.is_on() { "Pod" } else { "pod" }
}

/// Why a pod's claims rule out all nodes, or one node.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// The claim for extended resources is left over from a failed attempt.
    #[error("cannot schedule extended resource claim")]
    StaleExtendedClaim,
    /// The claim of a template has not been created yet.
    #[error(transparent)]
    NotCreated(#[from] isopod_rules::devices::ClaimNotCreated),
    /// The claim with this name does not exist.
    #[error("resourceclaim {0:?} not found")]
    NotFound(String),
    /// The claim with this name is being deleted.
    #[error("resourceclaim {0:?} is being deleted")]
    Deleting(String),
    /// A claim that was generated from a template belongs to another pod.
    #[error("ResourceClaim {claim} was not created for {owner} {pod} ({owner} is not owner)", owner = owner())]
    NotOwner {
        /// The claim's `namespace/name`.
        claim: String,
        /// The pod's `namespace/name`.
        pod: String,
    },
    /// The claim (`namespace/name`) has an allocation in flight for another pod.
    #[error("resource claim {0} is in the process of being allocated")]
    BeingAllocated(String),
    /// A request names an unknown DeviceClass.
    #[error("request {request}: device class {class} does not exist")]
    UnknownClass {
        /// The name of the request or subrequest.
        request: String,
        /// The name of the class.
        class: String,
    },
    /// The node cannot access the devices of an allocated claim.
    #[error("resourceclaim not available on the node")]
    NotAvailableOnNode,
    /// The node has too few matching devices.
    #[error("cannot allocate all claims")]
    InsufficientDevices,
    /// The allocator could not decide.
    #[error(transparent)]
    Allocator(#[from] AllocatorError),
}

/// Why the allocator cannot decide: a claim, class or slice is invalid, or the search is too expensive.
#[derive(Debug, thiserror::Error)]
pub enum AllocatorError {
    /// The search exceeded its cost budget or step limit.
    #[error("timed out trying to allocate devices")]
    TimedOut,
    /// No allocation was found, and some pools were skipped as invalid.
    #[error("invalid resource pools were encountered")]
    InvalidPools,
    /// A claim requests more devices than an allocation can hold.
    #[error("claim {claim}: number of requested devices {count} exceeds the claim limit of {limit}")]
    TooManyDevices {
        /// The claim's `namespace/name`.
        claim: String,
        /// The smallest number of devices that satisfies the claim.
        count: usize,
        /// The most devices that an allocation can hold.
        limit: usize,
    },
    /// Like `TooManyDevices`, with the request at which the limit is exceeded.
    #[error(
        "claim {claim}, request {request}: adding {count} devices exceeds the claim limit of {limit}, with {earlier} already accounted for"
    )]
    RequestOverLimit {
        /// The claim's `namespace/name`.
        claim: String,
        /// The name of the request.
        request: String,
        /// The smallest number of devices that satisfies the request.
        count: usize,
        /// The most devices that an allocation can hold.
        limit: usize,
        /// The smallest number of devices that satisfies the requests before it.
        earlier: usize,
    },
    /// A pool lists a device twice, in a release that does not skip such a pool.
    #[error("pool {pool} is invalid: duplicate device name {device}")]
    DuplicateDevice {
        /// The pool's driver and name.
        pool: String,
        /// The device's name.
        device: String,
    },
    /// A constraint has no supported field.
    #[error("claim {claim}, constraint #{index}: empty constraint (unsupported constraint type?)")]
    EmptyConstraint {
        /// The claim's `namespace/name`.
        claim: String,
        /// The index in `spec.devices.constraints`.
        index: usize,
    },
    /// A request cannot be evaluated.
    #[error("claim {claim}, request {request}: {source}")]
    Request {
        /// The claim's `namespace/name`.
        claim: String,
        /// The name of the request or subrequest.
        request: String,
        /// The cause.
        source: DeviceRequestError,
    },
    /// A selector cannot be evaluated.
    #[error("{location}: {source}")]
    Selector {
        /// The class or claim, and the selector's index in it.
        location: String,
        /// The cause.
        source: DeviceSelectorError,
    },
}

impl AllocatorError {
    /// The selector at `location` failed for a device.
    pub(super) fn on_device(
        location: &str,
        device: &dyn std::fmt::Display,
        source: DeviceSelectorError,
    ) -> Self {
        if !changes::scheduler::EXPLAINS_SELECTOR_ERRORS.is_on() {
            return AllocatorError::Selector { location: location.to_owned(), source };
        }
        let source = match source {
            DeviceSelectorError::Evaluate(error) if error.to_string().contains("no such key:") => {
                DeviceSelectorError::MissingKey(error)
            }
            other => other,
        };
        AllocatorError::Selector { location: format!("{location} on device {device}"), source }
    }
}

/// Why a device request cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum DeviceRequestError {
    /// The DeviceClass with this name does not exist.
    #[error("could not retrieve device class {0}: not found")]
    UnknownClass(String),
    /// `allocationMode` has this unknown value.
    #[error("unsupported count mode {0}")]
    UnsupportedMode(String),
    /// Mode `All` needs every slice of this pool, and some are missing.
    #[error("asks for all devices, but resource pool {0} is currently being updated")]
    IncompletePool(String),
    /// Mode `All` needs every device of this pool, which is invalid.
    #[error("asks for all devices, but resource pool {0} is currently invalid")]
    InvalidPool(String),
    /// Mode `All` needs this device (`driver/pool/name`), which a constraint rules out.
    #[error("cannot add device {0} because a claim constraint would not be satisfied")]
    Constraint(String),
}

/// Why a device selector cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum DeviceSelectorError {
    /// The selector has no CEL expression.
    #[error("CEL expression empty (unsupported selector type?)")]
    Empty,
    /// The expression does not compile.
    #[error("CEL compile error: {0}")]
    Compile(Arc<CompileError>),
    /// A device attribute cannot be converted to a CEL value.
    #[error("CEL runtime error: attribute {name}: {problem}")]
    Attribute {
        /// The attribute's name.
        name: String,
        /// What is wrong with its value.
        problem: &'static str,
    },
    /// The expression failed for a device.
    #[error("CEL runtime error: {0}")]
    Evaluate(Box<dyn std::error::Error + Send + Sync>),
    /// The expression read an attribute or capacity that a device lacks.
    #[error(
        "CEL runtime error: {0}. consider using CEL optional chaining (.? followed by orValue()) or guarding the check with has() for optional fields"
    )]
    MissingKey(Box<dyn std::error::Error + Send + Sync>),
}
