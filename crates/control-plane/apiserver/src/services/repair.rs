//! Repairs allocations left inconsistent by a crash between two writes: leaked cluster IPs and node ports, and Services
//! whose IP is not reserved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use isopod_api::Value;
use isopod_api::status::Status;
use tokio_util::sync::CancellationToken;

use super::{Allocator, cluster_ips, node_ports, text};

/// The interval between repair rounds.
const INTERVAL: Duration = Duration::from_secs(180);
/// Consecutive rounds in which an allocation must be unused before it is released, since its Service may still be being
/// created.
const ROUNDS: u32 = 3;

/// Unused allocations, with the number of rounds for which they have been unused.
#[derive(Default)]
pub(crate) struct LeakCounts {
    addresses: BTreeMap<String, u32>,
    ports: BTreeMap<u16, u32>,
}

/// Counts the allocations that are still unused, and returns those that have reached the limit.
fn ripe<K: Ord + Clone>(suspects: &mut BTreeMap<K, u32>, unused: BTreeSet<K>) -> Vec<K> {
    suspects.retain(|key, _| unused.contains(key));
    for key in unused {
        *suspects.entry(key).or_default() += 1;
    }
    suspects.iter().filter(|(_, n)| **n >= ROUNDS).map(|(key, _)| key.clone()).collect()
}

/// Runs repair rounds until shutdown.
pub(crate) async fn run(allocator: Allocator, shutdown: CancellationToken) {
    let mut suspects = LeakCounts::default();
    loop {
        if let Err(error) = look(&allocator, &mut suspects).await {
            tracing::warn!(%error, "failed to repair Service IP and node port allocations");
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

async fn look(allocator: &Allocator, suspects: &mut LeakCounts) -> Result<(), Status> {
    let services = allocator.objects.list("", "services", "").await?;
    let addresses = allocator.objects.list("networking.k8s.io", "ipaddresses", "").await?;
    let used: BTreeSet<String> = services.iter().flat_map(cluster_ips).collect();
    let reserved: BTreeSet<&str> = addresses.iter().map(|a| text(a, "name")).collect();
    for service in &services {
        for ip in cluster_ips(service).iter().filter(|ip| !reserved.contains(ip.as_str())) {
            if let Ok(address) = ip.parse()
                && let Err(refused) =
                    allocator.reserve(address, text(service, "namespace"), text(service, "name")).await
            {
                tracing::warn!(ip, %refused, "failed to reserve Service cluster IP");
            }
        }
    }
    let of_services = |a: &&Value| a["spec"]["parentRef"]["resource"] == "services";
    let unused = addresses
        .iter()
        .filter(of_services)
        .map(|a| text(a, "name"))
        .filter(|ip| !used.contains(*ip))
        .map(str::to_owned)
        .collect();
    for ip in ripe(&mut suspects.addresses, unused) {
        allocator.objects.delete("networking.k8s.io", "ipaddresses", "", &ip).await?;
    }
    let used: BTreeSet<u16> = services.iter().flat_map(node_ports).collect();
    let taken = allocator.read_node_ports().await?.0.ports();
    let ripe_ports = ripe(&mut suspects.ports, taken.iter().filter(|p| !used.contains(p)).copied().collect());
    let missing: Vec<u16> = used.into_iter().filter(|p| !taken.contains(p)).collect();
    if !ripe_ports.is_empty() || !missing.is_empty() {
        let changed = allocator.change_node_ports(|bitmap| {
            ripe_ports.iter().for_each(|p| bitmap.give_back(*p));
            for port in &missing {
                // One outside the range stays with its Service; there is nothing to reserve.
                let _ = bitmap.take(*port);
            }
            Ok(())
        });
        changed.await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_stays_unused_is_released() {
        let mut suspects = BTreeMap::new();
        let set = |keys: &[u16]| keys.iter().copied().collect::<BTreeSet<_>>();
        assert!(ripe(&mut suspects, set(&[1, 2])).is_empty());
        assert!(ripe(&mut suspects, set(&[1])).is_empty());
        assert_eq!(ripe(&mut suspects, set(&[1, 2])), [1]);
    }
}
