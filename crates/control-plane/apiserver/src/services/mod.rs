//! Allocates IP families, cluster IPs and node ports for Services.
//!
//! Allocation runs before validating admission, which sees the values, and is rolled back if the write fails. Values
//! that a Service no longer uses are released after the write. A repair loop fixes what a crash in between leaves.
//!
//! Unlike upstream, a new Service may use one node port for a TCP port and a UDP port that have different port numbers.
//! Upstream allows that only in an update.

pub(crate) mod addresses;
pub(crate) mod families;
pub(crate) mod node_ports;
pub(crate) mod repair;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;

use isopod_api::field::{Error, Path};
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::core::{IPFamily, Protocol, Service, ServicePort, ServiceSpec};
use isopod_api::{Value, json};
use isopod_apiserver_core::kinds::service::{
    needs_cluster_ip, needs_health_check_port, needs_node_ports, takes_node_ports,
};

use crate::config::Config;
use crate::layers::{Objects, Rollback, Rollbacks};
use crate::registry::Registry;
use crate::registry::hooks::Hook;

/// Cluster addresses of a Service, without the `None` of headless ones.
fn cluster_ips(service: &Service) -> Vec<String> {
    // In canonical form, which is the name of their IPAddresses.
    service.spec().cluster_ips().iter().filter_map(isopod_api::ip::parse).map(|ip| ip.to_string()).collect()
}

/// Node ports of a Service, the one for health checks included.
fn node_ports(service: &Service) -> BTreeSet<u16> {
    let spec = service.spec();
    let ports = spec.ports().iter().map(ServicePort::node_port).chain([spec.health_check_node_port()]);
    ports.filter_map(|port| u16::try_from(port).ok()).filter(|port| *port != 0).collect()
}

/// The health check node port, if it is also the node port of one of the Service's ports.
fn doubly_used_port(service: &Service) -> Option<u16> {
    let health = service.spec().health_check_node_port();
    let is_used = health != 0 && service.spec().ports().iter().any(|port| port.node_port() == health);
    u16::try_from(health).ok().filter(|_| is_used)
}

fn invalid(service: &Service, errors: &[Error]) -> Status {
    Status::invalid("", "Service", service.metadata().name(), errors)
}

/// Allocates cluster IPs and NodePorts.
#[derive(Clone)]
pub(crate) struct Allocator {
    config: Arc<Config>,
    registry: Arc<Registry>,
    /// Stores the IPAddress objects.
    objects: Arc<dyn Objects>,
    /// Held while the node port bitmap is changed, so that requests to one server do not conflict over it.
    node_port_writer: Arc<tokio::sync::Mutex<()>>,
}

#[async_trait]
impl Hook for Allocator {
    fn resource(&self) -> (&'static str, &'static str) {
        ("", "services")
    }

    async fn allocate(
        &self,
        service: &mut Value,
        old: Option<&Value>,
        rollbacks: &mut Rollbacks,
        dry_run: bool,
    ) -> Result<(), Status> {
        let (service, old) = (Service::of_mut(service), old.map(Service::of));
        if needs_cluster_ip(service.spec()) {
            self.allocate_addresses(service, old, rollbacks, dry_run).await?;
        }
        self.allocate_ports(service, old, rollbacks, dry_run).await
    }

    /// Releases the IPs and ports that a Service no longer has. As in upstream, deleting it also deletes its Endpoints,
    /// whoever wrote them.
    async fn after_store(&self, old: &Value, new: Option<&Value>) {
        let (old, new) = (Service::of(old), new.map(Service::of));
        let (namespace, name) = (old.metadata().namespace(), old.metadata().name());
        if new.is_none()
            && let Err(error) = self.objects.delete("", "endpoints", namespace, name).await
        {
            tracing::warn!(namespace, name, %error, "failed to delete the Endpoints of a deleted Service");
        }
        let keeps = new.map(cluster_ips).unwrap_or_default();
        for ip in cluster_ips(old).iter().filter(|ip| !keeps.contains(ip)) {
            self.release(ip, namespace, name).await;
        }
        let keeps = new.map(node_ports).unwrap_or_default();
        let gone: Vec<u16> = node_ports(old).difference(&keeps).copied().collect();
        if !gone.is_empty() {
            self.release_ports(&gone).await;
        }
    }
}

impl Allocator {
    pub(crate) fn new(
        config: &Arc<Config>,
        registry: &Arc<Registry>,
        objects: Arc<dyn Objects>,
    ) -> Allocator {
        Allocator {
            config: Arc::clone(config),
            registry: Arc::clone(registry),
            objects,
            node_port_writer: Arc::default(),
        }
    }

    async fn allocate_addresses(
        &self,
        service: &mut Service,
        old: Option<&Service>,
        rollbacks: &mut Rollbacks,
        dry_run: bool,
    ) -> Result<(), Status> {
        let spec = service.spec_mut();
        if spec.cluster_ips().is_empty() && !spec.cluster_ip().is_empty() {
            spec.set(ServiceSpec::CLUSTER_IPS, [spec.cluster_ip().to_owned()]);
        }
        let settled = families::settle(spec, old.map(Service::spec), &self.families());
        settled.map_err(|errors| invalid(service, &errors))?;
        if service.spec().cluster_ips().first() == Some("None") {
            service.spec_mut().set(ServiceSpec::CLUSTER_IP, "None");
            return Ok(());
        }
        let had: Vec<String> = old.map(cluster_ips).unwrap_or_default();
        let asked = service.spec().cluster_ips().iter();
        let mut ips: Vec<String> =
            asked.filter(|ip| !matches!(*ip, "" | "None")).map(str::to_owned).collect();
        let (namespace, name) =
            (service.metadata().namespace().to_owned(), service.metadata().name().to_owned());
        let path = Path::new("spec").child("clusterIPs");
        let families = families::of_spec(service.spec());
        ips.truncate(families.len());
        for (i, family) in families.into_iter().enumerate() {
            let refused = |why: &dyn std::fmt::Display, ip: &str| match ip {
                "" => Status::internal(format!("failed to allocate a serviceIP: {why}")),
                ip => {
                    let detail = format!("failed to allocate IP {ip}: {why}");
                    Status::invalid("", "Service", &name, &[Error::invalid(&path, json!([ip]), detail)])
                }
            };
            let ip = match ips.get(i) {
                Some(text) => {
                    let ip = isopod_api::ip::parse(text).ok_or_else(|| {
                        refused(&"must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)", text)
                    })?;
                    if had.contains(&ip.to_string()) {
                        continue;
                    }
                    // As in upstream, a dry run does not check availability, which may change before the real request.
                    let result = match dry_run {
                        true => self.check_range(ip).await,
                        false => self.reserve(ip, &namespace, &name).await,
                    };
                    result.map_err(|e| refused(&e, text))?;
                    // Other spellings are kept as upstream does, so that the manifest can be applied again.
                    if text.parse::<std::net::IpAddr>() == Ok(ip) {
                        ips[i] = ip.to_string();
                    }
                    ip
                }
                // As in upstream, a dry run returns the CIDR's network address, since a free one may be taken before
                // the real request.
                None if dry_run => {
                    let ranges = self.config.service_cidrs.iter();
                    let of_family = |range: &&IpNet| families::of(matches!(range, IpNet::V6(_))) == family;
                    ips.extend(ranges.filter(of_family).take(1).map(|range| range.network().to_string()));
                    continue;
                }
                None => {
                    let is_ipv6 = family == IPFamily::IPv6;
                    let ip =
                        self.reserve_any(is_ipv6, &namespace, &name).await.map_err(|e| refused(&e, ""))?;
                    ips.push(ip.to_string());
                    ip
                }
            };
            if !dry_run {
                rollbacks.0.push(self.release_later(ip.to_string(), namespace.clone(), name.clone()));
            }
        }
        if let Some(first) = ips.first() {
            service.spec_mut().set(ServiceSpec::CLUSTER_IP, first).set(ServiceSpec::CLUSTER_IPS, ips);
        }
        Ok(())
    }

    async fn allocate_ports(
        &self,
        service: &mut Service,
        old: Option<&Service>,
        rollbacks: &mut Rollbacks,
        dry_run: bool,
    ) -> Result<(), Status> {
        if let Some(port) =
            doubly_used_port(service).filter(|port| old.and_then(doubly_used_port) != Some(*port))
        {
            let taken = node_ports::AllocationError::Taken;
            let was_health = old.is_some_and(|old| old.spec().health_check_node_port() == i64::from(port));
            return Err(if was_health {
                port_error(service, port, &taken)
            } else {
                health_port_error(port, &taken)
            });
        }
        let had = old.map(node_ports).unwrap_or_default();
        let wants_health = needs_health_check_port(service.spec());
        let wanted = if takes_node_ports(service.spec()) { node_ports(service) } else { BTreeSet::new() };
        let open = needs_node_ports(service.spec())
            && service.spec().ports().iter().any(|port| port.node_port() == 0);
        let health_open = wants_health && service.spec().health_check_node_port() == 0;
        let new: Vec<u16> = wanted.difference(&had).copied().collect();
        if new.is_empty() && !open && !health_open {
            return Ok(());
        }
        let before = service.clone();
        let mut take = |bitmap: &mut node_ports::Bitmap| {
            *service = before.clone();
            for port in &new {
                bitmap.take(*port).map_err(|refused| port_error(&before, *port, &refused))?;
            }
            let mut taken = new.clone();
            fill_ports(service.spec_mut(), open, health_open, bitmap, &mut taken)
                .map_err(|refused| Status::internal(format!("failed to allocate a nodePort: {refused}")))?;
            Ok(taken)
        };
        if dry_run {
            return take(&mut self.read_node_ports().await?.0).map(drop);
        }
        let taken = self.change_node_ports(take).await?;
        rollbacks.0.push(self.release_ports_later(taken));
        Ok(())
    }

    fn release_later(&self, ip: String, namespace: String, name: String) -> Rollback {
        let allocator = self.clone();
        Rollback(Box::new(move || Box::pin(async move { allocator.release(&ip, &namespace, &name).await })))
    }

    fn release_ports_later(&self, ports: Vec<u16>) -> Rollback {
        let allocator = self.clone();
        Rollback(Box::new(move || Box::pin(async move { allocator.release_ports(&ports).await })))
    }

    async fn release_ports(&self, ports: &[u16]) {
        let done = self
            .change_node_ports(|bitmap| {
                ports.iter().for_each(|p| bitmap.release(*p));
                Ok(())
            })
            .await;
        if let Err(error) = done {
            tracing::warn!(?ports, %error, "failed to release node ports");
        }
    }
}

/// Allocates the unspecified NodePorts. Ports with the same number and different protocols share one.
fn fill_ports(
    spec: &mut ServiceSpec,
    open: bool,
    health_open: bool,
    bitmap: &mut node_ports::Bitmap,
    taken: &mut Vec<u16>,
) -> Result<(), node_ports::AllocationError> {
    if open {
        let key = |port: &ServicePort| {
            (port.port(), port.protocol().get().unwrap_or(Protocol::TCP), port.node_port())
        };
        let mut assigned: Vec<_> =
            spec.ports().iter().map(key).filter(|(_, _, node_port)| *node_port != 0).collect();
        for port in spec.ports_mut() {
            let (number, protocol, 0) = key(port) else { continue };
            let shared = assigned.iter().find(|(n, _, np)| {
                *n == number && !assigned.iter().any(|(_, p, other)| other == np && *p == protocol)
            });
            let node_port = match shared {
                Some((_, _, node_port)) => *node_port,
                None => {
                    let free = bitmap.take_any()?;
                    taken.push(free);
                    i64::from(free)
                }
            };
            port.set(ServicePort::NODE_PORT, node_port);
            assigned.push((number, protocol, node_port));
        }
    }
    if health_open {
        let free = bitmap.take_any()?;
        taken.push(free);
        spec.set(ServiceSpec::HEALTH_CHECK_NODE_PORT, free);
    }
    Ok(())
}

/// The error for a port that a Service asks for and cannot have.
fn port_error(service: &Service, port: u16, refused: &node_ports::AllocationError) -> Status {
    match service.spec().ports().iter().position(|p| p.node_port() == i64::from(port)) {
        Some(at) => {
            let path = Path::new("spec").child("ports").index(at).child("nodePort");
            invalid(service, &[Error::invalid(&path, port, refused.to_string())])
        }
        None => health_port_error(port, refused),
    }
}

fn health_port_error(port: u16, refused: &node_ports::AllocationError) -> Status {
    Status::internal(format!("failed to allocate requested HealthCheck NodePort {port}: {refused}"))
}
