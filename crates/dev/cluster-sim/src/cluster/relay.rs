//! Carries the events of one watch, from the store to an API server or from there to a client: in order, but late.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::conditions::{CONNECTION_TIMEOUT, Conditions, Latency, cuts_off};
use crate::script::{Fault, Recovery};
use crate::world::Component;

/// How long a watch that was held back takes to flow again.
const RECOVERY_MILLIS_MAX: u64 = 400;

/// Why a watch ends before its source does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The connection is lost.
    Broken,
    /// Events are lost, so the receiver has to list again.
    Expired,
}

/// The way of a watch.
pub(super) struct Relay {
    pub(super) conditions: Conditions,
    pub(super) receiver: Component,
    pub(super) latency: Latency,
    /// The life of the API server at one of the two ends.
    pub(super) server: CancellationToken,
}

impl Relay {
    /// The events as they arrive. `concerns` decides whether one is of a resource. An event that is held back also holds
    /// those after it, since a watch never reorders.
    pub(super) fn carry<T: Send + 'static>(
        self,
        source: impl Stream<Item = T> + Send + 'static,
        concerns: impl Fn(&T, &str) -> bool + Send + Sync + 'static,
    ) -> impl Stream<Item = Result<T, Interruption>> + Send + 'static {
        #[allow(
            clippy::disallowed_methods,
            reason = "it stands for the buffers of a network, and a run is short"
        )]
        let (sink, mut arrivals) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            if let Err(interruption) = self.forward(source, &sink, concerns).await {
                let _ = sink.send(Err(interruption));
            }
        });
        futures::stream::poll_fn(move |context| arrivals.poll_recv(context))
    }

    async fn forward<T>(
        &self,
        source: impl Stream<Item = T>,
        sink: &mpsc::UnboundedSender<Result<T, Interruption>>,
        concerns: impl Fn(&T, &str) -> bool,
    ) -> Result<(), Interruption> {
        let (mut source, mut faults) = (pin!(source), self.conditions.subscribe());
        let (mut crashed, mut closed) = (pin!(self.server.cancelled()), pin!(sink.closed()));
        // Each event with the time of its arrival. `None` is the end of the source.
        let mut under_way: VecDeque<(Instant, Option<T>)> = VecDeque::new();
        let (mut has_ended, mut has_lost_events, mut breaks_at) = (false, false, None);
        let share = OnceLock::new();
        let mut was_held = false;
        loop {
            let (mut is_cut, mut is_held) = (false, false);
            for fault in faults.borrow_and_update().iter() {
                is_cut |= cuts_off(fault, self.receiver);
                if let Fault::StaleCache { of, resource, then, .. } = fault
                    && *of == self.receiver
                    && let Some((_, Some(event))) = under_way.front()
                    && resource.as_ref().is_none_or(|resource| concerns(event, resource))
                {
                    is_held = true;
                    has_lost_events |= *then == Recovery::Relist;
                }
            }
            // Each watch recovers by itself, so two informers of one process can disagree about the same object.
            if std::mem::replace(&mut was_held, is_held)
                && !is_held
                && let Some((at, _)) = under_way.front_mut()
            {
                *at = Instant::now() + Duration::from_millis(rand::random_range(0..=RECOVERY_MILLIS_MAX));
            }
            breaks_at = is_cut.then(|| breaks_at.unwrap_or_else(|| Instant::now() + CONNECTION_TIMEOUT));
            let arrives_at = under_way.front().filter(|_| !is_cut && !is_held).map(|(at, _)| *at);
            tokio::select! {
                biased;
                () = &mut closed => return Ok(()),
                () = &mut crashed => return Err(Interruption::Broken),
                _ = faults.changed() => {}
                () = at(breaks_at) => return Err(Interruption::Broken),
                () = at(arrives_at) => match under_way.pop_front() {
                    _ if has_lost_events => return Err(Interruption::Expired),
                    Some((_, Some(event))) => drop(sink.send(Ok(event))),
                    _ => return Ok(()),
                },
                event = source.next(), if !has_ended => {
                    has_ended = event.is_none();
                    let lags = event.iter().map(|event| self.lag(&share, |resource| concerns(event, resource)));
                    under_way.push_back((Instant::now() + self.latency.draw() + lags.sum::<Duration>(), event));
                }
            }
        }
    }

    /// How late an event is. `share` is this watch's part of a lag that names no resource.
    fn lag(&self, share: &OnceLock<f64>, concerns: impl Fn(&str) -> bool) -> Duration {
        let draw = || if rand::random() { 0.0 } else { rand::random_range(0.2..1.0) };
        let faults = self.conditions.subscribe();
        let faults = faults.borrow();
        let lags = faults.iter().filter_map(|fault| match fault {
            Fault::Lag { of, resource, by, .. } if *of == self.receiver => match resource {
                Some(resource) => concerns(resource).then_some(by.0),
                None => Some(by.0.mul_f64(*share.get_or_init(draw))),
            },
            _ => None,
        });
        lags.max().unwrap_or_default()
    }
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Span;

    const OF: Component = Component::ApiServer(0);

    /// What arrives of three events during a fault, and what after it.
    async fn arrivals(fault: Fault, seconds: u64) -> [Vec<Result<&'static str, Interruption>>; 2] {
        let conditions = Conditions::default();
        conditions.begin(&fault);
        let (latency, server) = (Latency(Duration::from_millis(50)), CancellationToken::new());
        let relay = Relay { conditions: conditions.clone(), receiver: OF, latency, server };
        let source = futures::stream::iter(["nodes", "pods", "leases"]);
        let mut events = pin!(relay.carry(source, |event, resource| *event == resource));
        let end = tokio::time::sleep(Duration::from_secs(seconds));
        let during = events.as_mut().take_until(end).collect().await;
        conditions.end(&fault);
        [during, events.collect().await]
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_event_holds_later_ones_and_then_arrives_or_is_lost() {
        let stale =
            |then| Fault::StaleCache { of: OF, resource: Some("pods".into()), lasts: Span::default(), then };
        assert_eq!(
            arrivals(stale(Recovery::CatchUp), 60).await,
            [vec![Ok("nodes")], vec![Ok("pods"), Ok("leases")]]
        );
        assert_eq!(
            arrivals(stale(Recovery::Relist), 60).await,
            [vec![Ok("nodes")], vec![Err(Interruption::Expired)]]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_lag_delays_the_events_of_its_resource() {
        let lag = || Fault::Lag {
            of: OF,
            resource: Some("pods".into()),
            by: Span::seconds(3),
            lasts: Span::default(),
        };
        assert_eq!(arrivals(lag(), 2).await, [vec![Ok("nodes")], vec![Ok("pods"), Ok("leases")]]);
        assert_eq!(arrivals(lag(), 4).await, [vec![Ok("nodes"), Ok("pods"), Ok("leases")], vec![]]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_partition_breaks_a_watch() {
        let partition = || Fault::Partition { of: OF, lasts: Span::default() };
        assert_eq!(arrivals(partition(), 5).await, [vec![], vec![Ok("nodes"), Ok("pods"), Ok("leases")]]);
        assert_eq!(arrivals(partition(), 60).await, [vec![Err(Interruption::Broken)], vec![]]);
    }
}
