//! Repairs allocations left inconsistent by a crash between two writes: leaked cluster IPs and node ports, and Services
//! whose IP is not reserved for them. What it finds wrong with a Service is reported as an Event.
//!
//! Besides the rounds over all allocations, an IPAddress that is changed or deleted is checked at once.
//!
//! Only the rounds find leaks, since creating a Service sets no timer. A leaked IPAddress is therefore released after
//! six to nine minutes, and not after upstream's one minute.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use isopod_api::json;
use isopod_api::status::{Reason, Status};
use isopod_api::view::View;
use isopod_api::view::core::Service;
use isopod_api::view::networking::IPAddress;
use isopod_client::clock::Clock;
use tokio_util::sync::CancellationToken;

use super::addresses::{AllocationError, belongs, cidrs_of, has_labels, is_managed};
use super::{Allocator, cluster_ips, families, node_ports};
use crate::cache::Filter;
use crate::cache::resource::Events;

const GROUP: &str = "networking.k8s.io";

/// The interval between repair rounds.
const INTERVAL: Duration = Duration::from_secs(180);
/// The pause before IPAddresses are watched again.
const WATCH_RETRY: Duration = Duration::from_secs(10);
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
fn confirmed_leaks<K: Ord + Clone>(suspects: &mut BTreeMap<K, u32>, unused: BTreeSet<K>) -> Vec<K> {
    suspects.retain(|key, _| unused.contains(key));
    for key in unused {
        *suspects.entry(key).or_default() += 1;
    }
    suspects.iter().filter(|(_, n)| **n >= ROUNDS).map(|(key, _)| key.clone()).collect()
}

/// Runs repair rounds until shutdown.
pub(crate) async fn run(allocator: Allocator, clock: Arc<dyn Clock>, shutdown: CancellationToken) {
    let follow = follow_addresses(allocator.clone(), Arc::clone(&clock));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(follow));
    let mut suspects = LeakCounts::default();
    loop {
        if let Err(error) = repair_once(&allocator, &mut suspects, clock.now()).await {
            tracing::warn!(%error, "failed to repair Service IP and node port allocations");
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// Repairs the Service of each IPAddress that changes. What it misses between two watches is left to the rounds.
async fn follow_addresses(allocator: Allocator, clock: Arc<dyn Clock>) {
    loop {
        match watch_addresses(&allocator).await {
            Ok(mut events) => {
                while let Some((_, event)) = events.recv().await {
                    let Some(before) = event.before.as_ref().map(|entry| entry.object()) else { continue };
                    if let Err(error) = repair_parent(&allocator, before.view(), clock.now()).await {
                        tracing::warn!(ip = before.metadata().name(), %error, "failed to repair Service cluster IP");
                    }
                }
            }
            Err(error) => tracing::debug!(%error, "failed to watch IPAddresses"),
        }
        tokio::time::sleep(WATCH_RETRY).await;
    }
}

async fn watch_addresses(allocator: &Allocator) -> Result<Events, Status> {
    let stored = allocator.registry.stored(GROUP, "ipaddresses")?;
    let revision = allocator.registry.cached(&stored).await?.revision;
    stored.cache.subscribe(Filter::namespace(""), revision)
}

/// Checks the Service to which an IPAddress belonged `before` its change.
async fn repair_parent(
    allocator: &Allocator,
    before: &IPAddress,
    now: jiff::Timestamp,
) -> Result<(), Status> {
    let (objects, name) = (&allocator.objects, before.metadata().name());
    let parent = before.spec().parent_ref();
    // Usually the Service has released the IP, or is gone.
    let service =
        objects.get("", "services", parent.namespace(), parent.name()).await?.map(Service::from_json);
    let service = service.filter(|service| cluster_ips(service).iter().any(|ip| ip == name));
    let (Some(service), Ok(ip)) = (service, name.parse::<IpAddr>()) else { return Ok(()) };
    let address = objects.get_latest(GROUP, "ipaddresses", "", name).await?.map(IPAddress::from_json);
    let mut holders = Vec::new();
    if let Some(parent) = address.as_ref().map(|address| address.spec().parent_ref()) {
        let holder = objects.get_latest("", "services", parent.namespace(), parent.name()).await?;
        holders.extend(holder.map(Service::from_json));
    }
    // Whether the IP is in a Service CIDR is for the rounds to find.
    match diagnose(&service, ip, address.as_ref(), &holders, &[IpNet::from(ip)]) {
        // Another parent may be a Service that is being created.
        None | Some(ReservationFault::WrongParent) => Ok(()),
        Some(fault) => repair(allocator, &service, ip, fault, now).await,
    }
}

/// What is wrong with the reservation of a Service's cluster IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReservationFault {
    OutOfRange,
    Missing,
    /// Another Service has the same IP.
    Shared,
    WrongParent,
    WrongLabels,
}

fn diagnose(
    service: &Service,
    ip: IpAddr,
    address: Option<&IPAddress>,
    services: &[Service],
    ranges: &[IpNet],
) -> Option<ReservationFault> {
    if !ranges.iter().any(|range| range.contains(&ip)) {
        return Some(ReservationFault::OutOfRange);
    }
    let Some(address) = address else { return Some(ReservationFault::Missing) };
    let is_parent =
        |service: &Service| belongs(address, service.metadata().namespace(), service.metadata().name());
    if is_parent(service) {
        (!has_labels(address, ip)).then_some(ReservationFault::WrongLabels)
    } else if services.iter().any(|other| is_parent(other) && cluster_ips(other).contains(&ip.to_string())) {
        Some(ReservationFault::Shared)
    } else {
        Some(ReservationFault::WrongParent)
    }
}

async fn repair(
    allocator: &Allocator,
    service: &Service,
    ip: IpAddr,
    fault: ReservationFault,
    now: jiff::Timestamp,
) -> Result<(), Status> {
    let (namespace, name) = (service.metadata().namespace(), service.metadata().name());
    // The lists come from caches: the Service may be gone, and its IP may be another's by now.
    let latest = allocator.objects.get_latest("", "services", namespace, name).await?;
    if latest.is_none_or(|latest| cluster_ips(latest.view()) != cluster_ips(service)) {
        return Ok(());
    }
    if matches!(fault, ReservationFault::WrongParent | ReservationFault::WrongLabels) {
        allocator.objects.delete(GROUP, "ipaddresses", "", &ip.to_string()).await?;
    }
    if !matches!(fault, ReservationFault::OutOfRange | ReservationFault::Shared) {
        match allocator.create_address(ip, namespace, name).await {
            Ok(()) => {}
            Err(AllocationError::Failed(status)) => return Err(status),
            Err(_) => return Ok(()),
        }
    }
    let (reason, what) = match fault {
        ReservationFault::OutOfRange => {
            ("ClusterIPOutOfRange", "is not within any configured Service CIDR; please recreate service")
        }
        ReservationFault::Missing => ("ClusterIPNotAllocated", "is not allocated; repairing"),
        ReservationFault::Shared => {
            ("ClusterIPAlreadyAllocated", "was assigned to multiple services; please recreate service")
        }
        ReservationFault::WrongParent => ("ClusterIPNotAllocated", "has a wrong reference; repairing"),
        ReservationFault::WrongLabels => return Ok(()),
    };
    let family = families::of(ip.is_ipv6()).as_str();
    let finding = Finding {
        reason,
        subject: family.to_owned(),
        message: format!("Cluster IP [{family}]: {ip} {what}"),
    };
    report(allocator, service, &finding, now).await
}

/// The content of an Event about a Service's allocations.
struct Finding {
    reason: &'static str,
    /// The IP family or the port.
    subject: String,
    message: String,
}

async fn report(
    allocator: &Allocator,
    service: &Service,
    finding: &Finding,
    now: jiff::Timestamp,
) -> Result<(), Status> {
    let (namespace, name, uid) =
        (service.metadata().namespace(), service.metadata().name(), service.metadata().uid());
    let Finding { reason, subject, message } = finding;
    let (action, component) = if reason.starts_with("Port") {
        ("PortAllocation", "portallocator-repair-controller")
    } else {
        ("ClusterIPAllocation", "ipallocator-repair-controller")
    };
    let now = crate::context::timestamp(now);
    // With a fixed name, a lasting fault has one Event at a time, however many servers and rounds find it.
    let event = json!({"metadata": {"name": format!("{name}.{reason}.{subject}.{uid}").to_lowercase()},
        "involvedObject": {"apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": uid},
        "type": "Warning", "reason": *reason, "action": action, "message": message.as_str(),
        "source": {"component": component}, "count": 1, "firstTimestamp": now, "lastTimestamp": now});
    match allocator.objects.create("", "events", namespace, event).await {
        Err(status) if status.reason != Reason::AlreadyExists => Err(status),
        _ => Ok(()),
    }
}

/// What is wrong with the node ports of Services, given the reserved ones in ascending order.
fn port_findings<'s>(
    services: &'s [Service],
    taken: &[u16],
    range: &RangeInclusive<u16>,
) -> Vec<(&'s Service, Finding)> {
    let (mut seen, mut findings) = (BTreeSet::new(), Vec::new());
    for service in services {
        for port in node_ports(service) {
            let (reason, what) = if !range.contains(&port) {
                let range = format!("{}-{}", range.start(), range.end());
                ("PortOutOfRange", format!("is not within the port range {range}; please recreate service"))
            } else if !seen.insert(port) {
                (
                    "PortAlreadyAllocated",
                    "was assigned to multiple services; please recreate service".to_owned(),
                )
            } else if taken.binary_search(&port).is_err() {
                ("PortNotAllocated", "is not allocated; repairing".to_owned())
            } else {
                continue;
            };
            findings.push((
                service,
                Finding { reason, subject: port.to_string(), message: format!("Port {port} {what}") },
            ));
        }
    }
    findings
}

async fn repair_once(
    allocator: &Allocator,
    suspects: &mut LeakCounts,
    now: jiff::Timestamp,
) -> Result<(), Status> {
    let services = allocator.objects.list("", "services", "").await?;
    let services: Vec<_> = services.into_iter().map(Service::from_json).collect();
    let addresses = allocator.objects.list(GROUP, "ipaddresses", "").await?;
    let addresses: Vec<_> = addresses.into_iter().map(IPAddress::from_json).collect();
    let mut ranges = allocator.config.service_cidrs.clone();
    ranges.extend(allocator.objects.list(GROUP, "servicecidrs", "").await?.iter().flat_map(cidrs_of));
    let used: BTreeSet<String> = services.iter().flat_map(cluster_ips).collect();
    let reserved: BTreeMap<&str, &IPAddress> = addresses.iter().map(|a| (a.metadata().name(), a)).collect();
    for service in &services {
        for name in cluster_ips(service) {
            if let Ok(ip) = name.parse()
                && let Some(fault) =
                    diagnose(service, ip, reserved.get(name.as_str()).copied(), &services, &ranges)
                && let Err(error) = repair(allocator, service, ip, fault, now).await
            {
                tracing::warn!(%ip, ?fault, %error, "failed to repair Service cluster IP");
            }
        }
    }
    let unused = addresses
        .iter()
        .filter(|address| is_managed(address))
        .map(|a| a.metadata().name())
        .filter(|ip| !used.contains(*ip))
        .map(str::to_owned)
        .collect();
    for ip in confirmed_leaks(&mut suspects.addresses, unused) {
        allocator.objects.delete(GROUP, "ipaddresses", "", &ip).await?;
    }
    let used: BTreeSet<u16> = services.iter().flat_map(node_ports).collect();
    let taken = allocator.read_node_ports().await?.0.ports();
    let ripe_ports =
        confirmed_leaks(&mut suspects.ports, taken.iter().filter(|p| !used.contains(p)).copied().collect());
    let missing: Vec<u16> = used.into_iter().filter(|p| !taken.contains(p)).collect();
    if !ripe_ports.is_empty() || !missing.is_empty() {
        let changed = allocator.change_node_ports(|bitmap| {
            ripe_ports.iter().for_each(|p| bitmap.release(*p));
            for port in &missing {
                // One outside the range stays with its Service; there is nothing to reserve.
                let _ = bitmap.take(*port);
            }
            Ok(())
        });
        changed.await?;
    }
    for (service, finding) in port_findings(&services, &taken, &allocator.config.node_ports) {
        // The list may be older than the bitmap.
        let latest = allocator.objects.get_latest(
            "",
            "services",
            service.metadata().namespace(),
            service.metadata().name(),
        );
        if latest.await?.is_some_and(|latest| node_ports(latest.view()) == node_ports(service)) {
            report(allocator, service, &finding, now).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_ip_address_reservations_are_diagnosed() {
        let service = |name: &str, ip: &str| json!({"metadata": {"namespace": "n", "name": name}, "spec": {"clusterIPs": [ip]}});
        let services = [service("a", "10.0.0.1"), service("twin", "10.0.0.1"), service("b", "10.0.0.2")]
            .map(Service::from_json);
        let address = |parent: &str, manager: &str| {
            let labels = json!({"ipaddress.kubernetes.io/managed-by": manager, "ipaddress.kubernetes.io/ip-family": "IPv4"});
            Some(json!({"metadata": {"labels": labels},
                "spec": {"parentRef": {"resource": "services", "namespace": "n", "name": parent}}}))
        };
        let ours = "ipallocator.k8s.io";
        for (address, range, want) in [
            (address("a", ours), "10.0.0.0/24", None),
            (address("a", ours), "10.1.0.0/24", Some(ReservationFault::OutOfRange)),
            (None, "10.0.0.0/24", Some(ReservationFault::Missing)),
            (address("twin", ours), "10.0.0.0/24", Some(ReservationFault::Shared)),
            (address("b", ours), "10.0.0.0/24", Some(ReservationFault::WrongParent)),
            (address("a", "example.com"), "10.0.0.0/24", Some(ReservationFault::WrongLabels)),
        ] {
            let (ip, ranges) = ("10.0.0.1".parse().unwrap(), [range.parse().unwrap()]);
            assert_eq!(
                diagnose(&services[0], ip, address.as_ref().map(IPAddress::of), &services, &ranges),
                want
            );
        }
    }

    #[test]
    fn duplicate_unallocated_and_out_of_range_node_ports_are_reported() {
        let services = [10, 10, 11, 30]
            .map(|port| json!({"spec": {"ports": [{"nodePort": port}]}}))
            .map(Service::from_json);
        let reasons: Vec<&str> =
            port_findings(&services, &[10], &(10..=20)).iter().map(|(_, f)| f.reason).collect();
        assert_eq!(reasons, ["PortAlreadyAllocated", "PortNotAllocated", "PortOutOfRange"]);
    }

    #[test]
    fn allocations_are_released_after_three_unused_passes() {
        let mut suspects = BTreeMap::new();
        let set = |keys: &[u16]| keys.iter().copied().collect::<BTreeSet<_>>();
        assert!(confirmed_leaks(&mut suspects, set(&[1, 2])).is_empty());
        assert!(confirmed_leaks(&mut suspects, set(&[1])).is_empty());
        assert_eq!(confirmed_leaks(&mut suspects, set(&[1, 2])), [1]);
    }
}
