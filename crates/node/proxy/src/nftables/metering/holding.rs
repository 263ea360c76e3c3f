//! Keeps the first packet of each held connection in a netfilter queue until its Service has a ready pod.
//!
//! The packet then goes on to the rules as if it had just arrived. So the pod sees the client's address, NetworkPolicies
//! apply, UDP and SCTP work like TCP, and the connection never depends on this process. A proxy that accepted the
//! connection would have none of that.
//!
//! Held packets are dropped when the node restarts or a netfilter hook is removed. TCP clients send them again.

use super::Shared;
use isopod_netfilter::queue::{Addresses, PacketId, Queue, Verdict};
use isopod_proxy_core::Protocol;
use isopod_traffic::{Active, HOLD_TIME_MAX, HoldPermit, Meter};
use std::io;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};

struct Waiting {
    id: PacketId,
    addresses: Addresses,
    deadline: Instant,
    _counted: (Active, HoldPermit),
}

pub(super) async fn run(queue: Queue, shared: Arc<Shared>) {
    // In the order of their deadlines.
    let mut waiting: Vec<Waiting> = Vec::new();
    loop {
        let deadline = waiting.first().map(|first| first.deadline);
        let handled = tokio::select! {
            packet = queue.next() => match packet {
                Ok((id, Some(addresses))) => hold(&queue, &shared, &mut waiting, id, addresses).await,
                Ok((id, None)) => queue.decide(id, Verdict::Accept),
                Err(error) => return tracing::error!(%error, "failed to read the connections that are held for sleeping Services"),
            },
            () = shared.release.notified() => release(&queue, &shared, &mut waiting).await,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                release(&queue, &shared, &mut waiting).await
            }
        };
        if let Err(error) = handled {
            tracing::warn!(%error, "failed to forward a connection that was held for a sleeping Service");
        }
    }
}

async fn hold(
    queue: &Queue,
    shared: &Shared,
    waiting: &mut Vec<Waiting>,
    id: PacketId,
    addresses: Addresses,
) -> io::Result<()> {
    let applied = shared.applied.lock().await;
    let Some((service, _)) =
        applied.find(addresses.protocol, addresses.to).filter(|(_, offer)| offer.is_held)
    else {
        return queue.decide(id, Verdict::Accept);
    };
    if addresses.protocol != Protocol::Udp
        && let Some(earlier) = waiting.iter_mut().find(|earlier| earlier.addresses == addresses)
    {
        // A retransmission. It replaces the earlier packet, which the kernel may have dropped.
        return queue.decide(std::mem::replace(&mut earlier.id, id), Verdict::Drop);
    }
    let meter = Meter::of(service);
    let active = meter.connection();
    // Beyond the limit, the client's retransmissions do the waiting.
    let Some(held) = meter.hold() else { return queue.decide(id, Verdict::Drop) };
    waiting.push(Waiting {
        id,
        addresses,
        deadline: Instant::now() + HOLD_TIME_MAX,
        _counted: (active, held),
    });
    Ok(())
}

/// A packet whose time is up goes on too, and the rules reject it if there still is no endpoint.
async fn release(queue: &Queue, shared: &Shared, waiting: &mut Vec<Waiting>) -> io::Result<()> {
    let (applied, now) = (shared.applied.lock().await, Instant::now());
    let is_free = |Waiting { addresses, deadline, .. }: &mut Waiting| {
        *deadline <= now
            || applied.find(addresses.protocol, addresses.to).is_none_or(|(_, offer)| !offer.is_held)
    };
    waiting.extract_if(.., is_free).try_for_each(|free| queue.decide(free.id, Verdict::Accept))
}
