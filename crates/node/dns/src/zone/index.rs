//! The index: Services by name, namespaces, and names by address.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

/// A named port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// Name; empty if it has none.
    pub name: String,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: &'static str,
    /// Number.
    pub port: u16,
}

/// A ready endpoint of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Its host name, or its address with dashes when it has none.
    pub hostname: String,
    /// Address.
    pub ip: IpAddr,
    /// Ports, shared by the endpoints of an EndpointSlice.
    pub ports: Arc<[Port]>,
}

/// What a Service's name resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// Cluster IPs. The endpoints have names below the Service's.
    Cluster(Vec<IpAddr>, Vec<Port>, Vec<Endpoint>),
    /// The endpoints themselves.
    Headless(Vec<Endpoint>),
    /// Another name.
    External(String),
}

impl Kind {
    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        match self {
            Self::Cluster(_, _, endpoints) | Self::Headless(endpoints) => endpoints,
            Self::External(_) => &[],
        }
    }

    fn cluster_ips(&self) -> &[IpAddr] {
        if let Self::Cluster(ips, ..) = self { ips } else { &[] }
    }
}

/// A Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// What its name resolves to.
    pub kind: Kind,
}

impl Service {
    /// The IPs that have PTR records for this Service.
    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.kind.cluster_ips().iter().copied().chain(self.kind.endpoints().iter().map(|e| e.ip))
    }

    /// The name relative to the zone.
    pub(super) fn relative_name(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }
}

/// The index.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// By namespace, then by name, so that lookups need no allocation.
    services: HashMap<String, HashMap<String, Arc<Service>>>,
    namespaces: BTreeSet<String>,
    /// The Services that have an address as a cluster IP or an endpoint. Names are built per query to save memory.
    reverse: HashMap<IpAddr, Vec<Arc<Service>>>,
    generation: u32,
}

impl Index {
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    pub(super) fn set_namespace(&mut self, name: &str, exists: bool) {
        self.generation = self.generation.wrapping_add(1);
        if exists {
            self.namespaces.insert(name.to_owned());
        } else {
            self.namespaces.remove(name);
        }
    }

    pub(super) fn set_service(&mut self, namespace: &str, name: &str, service: Option<Service>) {
        if self.service(namespace, name) == service.as_ref() {
            return;
        }
        let of_namespace = self.services.entry(namespace.to_owned()).or_default();
        let new = service.map(Arc::new);
        let old = match &new {
            Some(service) => of_namespace.insert(name.to_owned(), service.clone()),
            None => of_namespace.remove(name),
        };
        if of_namespace.is_empty() {
            self.services.remove(namespace);
        }
        self.generation = self.generation.wrapping_add(1);
        if let Some(old) = old {
            for ip in old.addresses() {
                let Some(services) = self.reverse.get_mut(&ip) else { continue };
                services.retain(|service| !Arc::ptr_eq(service, &old));
                if services.is_empty() {
                    self.reverse.remove(&ip);
                }
            }
        }
        if let Some(new) = new {
            for ip in new.addresses() {
                self.reverse.entry(ip).or_insert_with(|| Vec::with_capacity(1)).push(new.clone());
            }
        }
    }

    pub(super) fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.get(namespace)?.get(name).map(Arc::as_ref)
    }

    pub(super) fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.contains(name) || self.services.contains_key(name)
    }

    /// The names of an address, relative to the zone. A cluster IP has only its Service's name.
    pub(super) fn names_of(&self, ip: &IpAddr) -> Option<BTreeSet<String>> {
        let services = self.reverse.get(ip)?;
        if let Some(service) = services.iter().find(|service| service.kind.cluster_ips().contains(ip)) {
            return Some([service.relative_name()].into());
        }
        let names = services.iter().flat_map(|service| {
            let endpoints = service.kind.endpoints().iter().filter(|e| e.ip == *ip);
            endpoints.map(|e| format!("{}.{}", e.hostname, service.relative_name()))
        });
        Some(names.collect())
    }
}
