//! The requests that a [`Fault::Flaky`] hits.
//!
//! Each is a fault of its own to the checks, which therefore excuse only the time around it.

use super::Network;
use super::traps::selects;
use crate::observer::Observer;
use crate::script::{Effect, Fault};
use crate::world::{Component, Occurrence, Request};

/// An effect on one request. Its fault lasts until this is dropped.
pub(super) struct Flake {
    pub(super) effect: Effect,
    fault: Fault,
    observer: Observer,
}

impl Flake {
    /// The effect on a request, if any. A flaky API server affects the requests that it serves.
    pub(super) fn draw(
        network: &Network,
        request: &Request,
        server: Component,
        can_conflict: impl Fn() -> bool,
    ) -> Option<Self> {
        let (effect, fault) = network.conditions.find_map(|fault| {
            let Fault::Flaky { of, matching, one_in, effect, .. } = fault else { return None };
            let is_hit = [request.sender.component, server].contains(of)
                && selects(matching, request)
                && rand::random_ratio(1, (*one_in).max(1))
                && (*effect != Effect::Conflict || can_conflict());
            is_hit.then(|| {
                (*effect, Fault::Requests { of: *of, matching: matching.clone(), count: 1, effect: *effect })
            })
        })?;
        network.observer.record(Occurrence::FaultBegan(fault.clone()));
        Some(Self { effect, fault, observer: network.observer.clone() })
    }
}

impl Drop for Flake {
    fn drop(&mut self) {
        self.observer.record(Occurrence::FaultEnded(self.fault.clone()));
    }
}
