//! Allocates IP families, cluster IPs and node ports for Services.
//!
//! Allocation runs before validating admission, which sees the values, and is rolled back if the write fails. Values
//! that a Service no longer uses are released after the write. A repair loop fixes what a crash in between leaves.

pub(crate) mod addresses;
pub(crate) mod families;
pub(crate) mod node_ports;
pub(crate) mod repair;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;

use isopod_api::field::{Error, Path};
use isopod_api::object::child_mut;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver_core::kinds::service::{
    needs_cluster_ip, needs_health_check_port, needs_node_ports, takes_node_ports,
};

use crate::config::Config;
use crate::layers::{Objects, Rollback, Rollbacks};
use crate::registry::Registry;
use crate::registry::hooks::Hook;

fn text<'v>(service: &'v Value, key: &str) -> &'v str {
    service["metadata"][key].as_str().unwrap_or_default()
}

/// Cluster addresses of a Service, without the `None` of headless ones.
fn cluster_ips(service: &Value) -> Vec<String> {
    let list = service["spec"]["clusterIPs"].as_array().into_iter().flatten();
    // In canonical form, which is the name of their IPAddresses.
    list.filter_map(|ip| isopod_api::ip::parse(ip.as_str()?)).map(|ip| ip.to_string()).collect()
}

/// Node ports of a Service, the one for health checks included.
fn node_ports(service: &Value) -> BTreeSet<u16> {
    let ports = service["spec"]["ports"].as_array().into_iter().flatten().map(|p| &p["nodePort"]);
    ports
        .chain([&service["spec"]["healthCheckNodePort"]])
        .filter_map(Value::as_u64)
        .filter_map(|p| u16::try_from(p).ok())
        .filter(|p| *p != 0)
        .collect()
}

/// The health check node port, if it is also the node port of one of the Service's ports.
fn doubly_used_port(service: &Value) -> Option<u16> {
    let health = service["spec"]["healthCheckNodePort"].as_u64().filter(|port| *port != 0)?;
    let is_used =
        service["spec"]["ports"].as_array()?.iter().any(|port| port["nodePort"].as_u64() == Some(health));
    u16::try_from(health).ok().filter(|_| is_used)
}

fn invalid(service: &Value, error: Error) -> Status {
    Status::invalid("", "Service", text(service, "name"), &[error])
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
        if needs_cluster_ip(service) {
            self.allocate_addresses(service, old, rollbacks, dry_run).await?;
        }
        self.allocate_ports(service, old, rollbacks, dry_run).await
    }

    /// Releases the IPs and ports that a Service no longer has. As in upstream, deleting it also deletes its Endpoints,
    /// whoever wrote them.
    async fn after_store(&self, old: &Value, new: Option<&Value>) {
        let (namespace, name) = (text(old, "namespace"), text(old, "name"));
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
        service: &mut Value,
        old: Option<&Value>,
        rollbacks: &mut Rollbacks,
        dry_run: bool,
    ) -> Result<(), Status> {
        let spec = child_mut(service, "spec");
        let single = spec.get("clusterIP").and_then(Value::as_str).unwrap_or_default().to_owned();
        if spec.get("clusterIPs").and_then(Value::as_array).is_none_or(Vec::is_empty) && !single.is_empty() {
            spec.insert("clusterIPs", json!([single]));
        }
        let settled = families::settle(service, old, &self.families());
        settled.map_err(|errors| Status::invalid("", "Service", text(service, "name"), &errors))?;
        if service["spec"]["clusterIPs"][0] == "None" {
            child_mut(service, "spec").insert("clusterIP", "None".into());
            return Ok(());
        }
        let had: Vec<String> = old.map(cluster_ips).unwrap_or_default();
        let asked = service["spec"]["clusterIPs"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut ips: Vec<String> =
            asked.filter(|ip| !matches!(*ip, "" | "None")).map(str::to_owned).collect();
        let (namespace, name) = (text(service, "namespace").to_owned(), text(service, "name").to_owned());
        let path = Path::new("spec").child("clusterIPs");
        let families = service["spec"]["ipFamilies"].as_array().cloned().unwrap_or_default();
        ips.truncate(families.len());
        for (i, family) in families.iter().enumerate() {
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
                    let of_family = |range: &&IpNet| families::name(matches!(range, IpNet::V6(_))) == family;
                    ips.extend(ranges.filter(of_family).take(1).map(|range| range.network().to_string()));
                    continue;
                }
                None => {
                    let is_ipv6 = family == "IPv6";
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
        let spec = child_mut(service, "spec");
        if let Some(first) = ips.first() {
            spec.insert("clusterIP", first.as_str().into());
            spec.insert("clusterIPs", json!(ips));
        }
        Ok(())
    }

    async fn allocate_ports(
        &self,
        service: &mut Value,
        old: Option<&Value>,
        rollbacks: &mut Rollbacks,
        dry_run: bool,
    ) -> Result<(), Status> {
        if let Some(port) =
            doubly_used_port(service).filter(|port| old.and_then(doubly_used_port) != Some(*port))
        {
            let taken = node_ports::AllocationError::Taken;
            let was_health =
                old.is_some_and(|old| old["spec"]["healthCheckNodePort"].as_u64() == Some(port.into()));
            return Err(if was_health {
                port_error(service, port, &taken)
            } else {
                health_port_error(port, &taken)
            });
        }
        let had = old.map(node_ports).unwrap_or_default();
        let wants_health = needs_health_check_port(service);
        let wanted = if takes_node_ports(service) { node_ports(service) } else { BTreeSet::new() };
        let open = needs_node_ports(service)
            && service["spec"]["ports"]
                .as_array()
                .is_some_and(|ports| ports.iter().any(|p| p["nodePort"].as_u64().unwrap_or(0) == 0));
        let health_open = wants_health && service["spec"]["healthCheckNodePort"].as_u64().unwrap_or(0) == 0;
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
            fill_ports(service, open, health_open, bitmap, &mut taken)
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
    service: &mut Value,
    open: bool,
    health_open: bool,
    bitmap: &mut node_ports::Bitmap,
    taken: &mut Vec<u16>,
) -> Result<(), node_ports::AllocationError> {
    if open {
        let key = |port: &Value| {
            let number = |field: &str| port[field].as_u64().unwrap_or(0);
            (number("port"), port["protocol"].as_str().unwrap_or("TCP").to_owned(), number("nodePort"))
        };
        let ports = service["spec"]["ports"].as_array().into_iter().flatten();
        let mut given: Vec<(u64, String, u64)> =
            ports.map(key).filter(|(_, _, node_port)| *node_port != 0).collect();
        for port in service["spec"]["ports"].as_array_mut().into_iter().flatten() {
            let (number, protocol, 0) = key(port) else { continue };
            let shared = given.iter().find(|(n, _, np)| {
                *n == number && !given.iter().any(|(_, p, other)| other == np && *p == protocol)
            });
            let node_port = match shared {
                Some((_, _, node_port)) => *node_port,
                None => {
                    let got = bitmap.take_any()?;
                    taken.push(got);
                    u64::from(got)
                }
            };
            port["nodePort"] = node_port.into();
            given.push((number, protocol, node_port));
        }
    }
    if health_open {
        let got = bitmap.take_any()?;
        taken.push(got);
        child_mut(service, "spec").insert("healthCheckNodePort", got.into());
    }
    Ok(())
}

/// The error for a port that a Service asks for and cannot have.
fn port_error(service: &Value, port: u16, refused: &node_ports::AllocationError) -> Status {
    let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
    match ports.position(|p| p["nodePort"].as_u64() == Some(port.into())) {
        Some(at) => {
            let path = Path::new("spec").child("ports").index(at).child("nodePort");
            invalid(service, Error::invalid(&path, port, refused.to_string()))
        }
        None => health_port_error(port, refused),
    }
}

fn health_port_error(port: u16, refused: &node_ports::AllocationError) -> Status {
    Status::internal(format!("failed to allocate requested HealthCheck NodePort {port}: {refused}"))
}
