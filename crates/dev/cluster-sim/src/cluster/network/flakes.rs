//! The requests that a [`Fault::Flaky`] or a [`Fault::FirstAttempts`] hits.
//!
//! Each is a fault of its own to the checks, which therefore excuse only the time around it.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::Network;
use super::traps::selects;
use crate::observer::Observer;
use crate::script::{Effect, Fault, RequestFilter};
use crate::world::{Component, Occurrence, Request, Sender, Verb};

/// The writes that have had their first attempt, by sender, verb and path.
#[derive(Default)]
pub(in crate::cluster) struct Attempts(Mutex<BTreeSet<(Sender, Verb, [String; 4])>>);

impl Attempts {
    pub(in crate::cluster) fn forget(&self, of: Component) {
        self.0.lock().retain(|(sender, ..)| sender.component != of);
    }

    fn is_first(&self, request: &Request) -> bool {
        let Request { sender, verb, resource, subresource, namespace, name, .. } = request;
        let path = [resource, subresource, namespace, name].map(String::clone);
        self.0.lock().insert((sender.clone(), *verb, path))
    }
}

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
            if let Fault::FirstAttempts { of, effect, .. } = *fault {
                let matching = RequestFilter::default();
                let is_hit = request.sender.component == of
                    && selects(&matching, request)
                    && (effect != Effect::Conflict || can_conflict())
                    && network.attempts.is_first(request);
                return is_hit.then_some((effect, Fault::Requests { of, matching, count: 1, effect }));
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_has_one_first_attempt_in_each_fault() {
        let attempts = Attempts::default();
        let is_first = |name: &str| {
            let [resource, subresource, namespace] = Default::default();
            let (sender, verb, name) = (Component::User.into(), Verb::Patch, name.to_owned());
            let sent = jiff::Timestamp::MIN;
            attempts.is_first(&Request { sender, sent, verb, resource, subresource, namespace, name })
        };
        assert_eq!(["a", "a", "b"].map(is_first), [true, false, true]);
        attempts.forget(Component::User);
        assert!(is_first("a"));
    }
}
