//! The effects of [`Fault::Requests`](crate::script::Fault::Requests) that wait for their requests.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::script::{Effect, RequestFilter, Span};
use crate::world::{Component, Request};

/// How long a trap waits for its requests.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// An effect on one request. Its fault lasts until this is dropped.
#[derive(Clone)]
pub(super) struct Caught {
    pub(super) effect: Effect,
    healed: CancellationToken,
    fault: mpsc::Sender<()>,
}

impl Caught {
    pub(super) async fn delay(&self, time: Span) {
        self.healed.run_until_cancelled(tokio::time::sleep(time.0)).await;
    }
}

struct Trap {
    of: Component,
    matching: RequestFilter,
    remaining: u32,
    caught: Caught,
}

/// The traps that are set, oldest first.
#[derive(Default)]
pub(in crate::cluster) struct Traps(Mutex<Vec<Trap>>);

pub(super) fn selects(filter: &RequestFilter, request: &Request) -> bool {
    let has_resource = match &filter.resource {
        Some(path) => path.split_once('/').unwrap_or((path, "")) == (&request.resource, &request.subresource),
        None => !matches!(&*request.resource, "events" | "leases"),
    };
    has_resource && filter.verb.map_or(request.verb.is_write(), |verb| verb == request.verb)
}

impl Traps {
    /// Sets a trap at once. The future ends when the trap is used up or given up, and its requests have had their effect.
    pub(in crate::cluster) fn set(
        self: std::sync::Arc<Self>,
        of: Component,
        matching: RequestFilter,
        count: u32,
        effect: Effect,
        healed: CancellationToken,
    ) -> impl Future<Output = ()> {
        let (fault, mut released) = mpsc::channel(1);
        let own = fault.downgrade();
        if count > 0 {
            let caught = Caught { effect, healed: healed.clone(), fault };
            self.0.lock().push(Trap { of, matching, remaining: count, caught });
        }
        async move {
            healed.run_until_cancelled(tokio::time::timeout(WAIT_MAX, released.recv())).await;
            if let Some(own) = own.upgrade() {
                self.0.lock().retain(|trap| !trap.caught.fault.same_channel(&own));
            }
            released.recv().await;
        }
    }

    /// The effect on a request, if any. The trap of an API server catches the requests that it serves.
    pub(super) fn catch(
        &self,
        request: &Request,
        server: Component,
        can_conflict: impl Fn() -> bool,
    ) -> Option<Caught> {
        let mut traps = self.0.lock();
        let trap = traps.iter_mut().find(|trap| {
            [request.sender.component, server].contains(&trap.of)
                && selects(&trap.matching, request)
                && (trap.caught.effect != Effect::Conflict || can_conflict())
        })?;
        trap.remaining -= 1;
        let caught = trap.caught.clone();
        traps.retain(|trap| trap.remaining > 0);
        Some(caught)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::world::Verb;

    #[tokio::test(start_paused = true)]
    async fn a_fault_catches_its_count_of_writes_and_lasts_until_they_are_done() {
        let traps = Arc::new(Traps::default());
        let catch = |verb, resource: &str| {
            let [subresource, namespace, name] = Default::default();
            let (sender, sent) = (Component::User.into(), jiff::Timestamp::MIN);
            let request =
                Request { sender, sent, verb, resource: resource.into(), subresource, namespace, name };
            traps.catch(&request, Component::ApiServer(0), || false)
        };
        let (all, healed) = (RequestFilter::default(), CancellationToken::new());
        let fault = tokio::spawn(traps.clone().set(Component::User, all, 1, Effect::Error, healed));
        assert!(catch(Verb::Get, "pods").is_none() && catch(Verb::Update, "leases").is_none());
        let caught = catch(Verb::Create, "pods").unwrap();
        assert!(catch(Verb::Create, "pods").is_none());
        tokio::time::sleep(2 * WAIT_MAX).await;
        assert!(!fault.is_finished());
        drop(caught);
        fault.await.unwrap();
    }
}
