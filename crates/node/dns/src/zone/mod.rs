//! The cluster zone: its records and lookups. Pure, except for one lock around the index.

mod answer;
mod index;

pub use answer::Lookup;
pub use index::{Endpoint, Kind, Port, Service};

use hickory_proto::rr::rdata::SOA;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use index::Index;
use ipnet::IpNet;
use parking_lot::RwLock;
use std::net::IpAddr;

/// Settings of the zone.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster's domain, lower case, without a dot at its end.
    pub domain: String,
    /// TTL of records, in seconds.
    pub ttl: u32,
    /// Address of the server itself, as clients know it.
    pub service_ip: Option<IpAddr>,
    /// CIDRs whose reverse lookups are never forwarded.
    pub reverse: Vec<IpNet>,
}

/// The zone.
#[derive(Debug)]
pub struct Zone {
    settings: Settings,
    domain: Name,
    index: RwLock<Index>,
}

impl Zone {
    /// An empty zone.
    ///
    /// # Panics
    /// If the domain is not a DNS name, which the configuration checks.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let domain = Name::from_ascii(format!("{}.", settings.domain)).expect("a checked domain");
        Self { settings, domain, index: RwLock::default() }
    }

    /// The cluster's domain.
    pub(crate) fn domain(&self) -> &Name {
        &self.domain
    }

    /// Adds, updates or removes a Service.
    pub fn set_service(&self, namespace: &str, name: &str, service: Option<Service>) {
        self.index.write().set_service(namespace, name, service);
    }

    /// Adds or removes a namespace.
    pub fn set_namespace(&self, name: &str, exists: bool) {
        self.index.write().set_namespace(name, exists);
    }

    /// Looks up a name. `turn` varies the order of addresses between answers.
    #[must_use]
    pub fn lookup(&self, name: &Name, wanted: RecordType, turn: usize) -> Lookup {
        answer::lookup(self, &self.index.read(), name, wanted, turn)
    }

    /// The SOA record, which sets the TTL of negative responses.
    #[must_use]
    pub fn soa(&self) -> Record {
        let under =
            |prefix: &str| Name::from_ascii(format!("{prefix}.{}.", self.settings.domain)).expect("a name");
        let serial = self.index.read().generation();
        let soa =
            SOA::new(under("ns.dns"), under("hostmaster"), serial, 7200, 1800, 86_400, self.settings.ttl);
        Record::from_rdata(self.domain.clone(), self.settings.ttl, RData::SOA(soa))
    }
}
