//! The faults of a script. Each ends by itself, or when the script ends.

use serde::{Deserialize, Serialize};

use super::{Span, Target, is_default};
use crate::world::{Component, Verb};

/// Something that goes wrong.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Fault {
    /// The process is killed, and starts again later. The containers of a kubelet keep running.
    Crash { of: Component, lasts: Span },
    /// The process reaches no API server, or an API server no store. A leader loses its lease, and a node becomes
    /// unreachable while its containers run.
    Partition { of: Component, lasts: Span },
    /// The process gets no events of a resource, such as `pods`, or of any. For an API server, that is its watch cache.
    StaleCache {
        of: Component,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        resource: Option<String>,
        lasts: Span,
        #[serde(default, skip_serializing_if = "is_default")]
        then: Recovery,
    },
    /// The events of a resource reach the process so much later. Without a resource, each watch has a lag of its own, up
    /// to that. Then any two caches can be out of step, also two of one resource.
    Lag {
        of: Component,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        resource: Option<String>,
        by: Span,
        lasts: Span,
    },
    /// One in so many matching requests of the process suffers an effect. Each is reported as a [`Fault::Requests`].
    Flaky {
        of: Component,
        #[serde(default, skip_serializing_if = "is_default")]
        matching: RequestFilter,
        one_in: u32,
        effect: Effect,
        lasts: Span,
    },
    /// Each write of the process suffers an effect once for its controller, verb and object, so that every sort of write
    /// needs its retry. Each is reported as a [`Fault::Requests`].
    FirstAttempts { of: Component, effect: Effect, lasts: Span },
    /// The process crashes right after some of its writes, each reported as a [`Fault::Crash`]. The chance is one in so
    /// many for the first write of a sort, and falls with each repetition, so that rare writes get their share.
    Fragile { of: Component, one_in: u32, lasts: Span },
    /// The next `count` matching requests of the process suffer an effect.
    Requests {
        of: Component,
        #[serde(default, skip_serializing_if = "is_default")]
        matching: RequestFilter,
        count: u32,
        effect: Effect,
    },
    /// Saves the store for a later [`Fault::Restore`].
    Snapshot,
    /// Stops the control plane, restores the last snapshot as `isopod snapshot restore` does, and starts it again.
    Restore,
    /// The node loses power, which ends its containers, and boots again unless its Node has been deleted meanwhile.
    PowerOff { node: u8, lasts: Span },
    /// The node's runtime fails to create sandboxes.
    FailSandboxes { node: u8, lasts: Span },
    /// The running containers of a pod exit.
    KillContainers { pod: Target, exit_code: i32 },
    /// The probes of a pod fail.
    FailProbes { pod: Target, lasts: Span },
}

/// How a stale cache becomes current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Recovery {
    /// The events arrive late.
    #[default]
    CatchUp,
    /// The events are lost: the watch ends with `410 Expired`, and the client lists again.
    Relist,
}

impl Fault {
    /// Whether this only delays lists. A slow list hides no outcome, and is current when it arrives.
    pub fn is_slow_list(&self) -> bool {
        matches!(self, Self::Requests { matching, effect: Effect::DelayRequest(_), .. } if matching.verb == Some(Verb::List))
    }
}

/// Selects requests. By default, all writes except those of Events and Leases.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RequestFilter {
    /// The resource with its subresource, such as `pods` or `pods/status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The verb.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verb: Option<Verb>,
}

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Effect {
    /// It is not executed, and gets `409 Conflict`. Only requests that can conflict count.
    Conflict,
    /// It is not executed, and gets `500 InternalError`.
    Error,
    /// It is executed, and the connection breaks before the response.
    LoseResponse,
    /// It is executed late, also if its sender has crashed meanwhile.
    DelayRequest(Span),
    /// It is admitted, and reaches the store late.
    DelayCommit(Span),
    /// It is executed, and the response comes late.
    DelayResponse(Span),
}
