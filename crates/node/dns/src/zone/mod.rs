//! The cluster zone: its records and lookups. Pure, except for one lock around the index.

mod addresses;
mod answer;
mod index;

pub(crate) use addresses::AddressLookup;
pub use answer::Lookup;
pub(crate) use answer::rotate;
pub use index::{Endpoint, Kind, Port, Service};

use crate::wire::SOA_TIMES;
use hickory_proto::rr::rdata::SOA;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use index::Index;
use ipnet::IpNet;
use parking_lot::{RwLock, RwLockUpgradableReadGuard};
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
        self.refresh_service(namespace, name, || service);
    }

    /// Like [`Zone::set_service`], with the result of `read`. Lookups go on while it runs, but other changes wait, so
    /// that the last of two concurrent callers has the newest data.
    pub(crate) fn refresh_service(
        &self,
        namespace: &str,
        name: &str,
        read: impl FnOnce() -> Option<Service>,
    ) {
        let index = self.index.upgradable_read();
        let service = read();
        RwLockUpgradableReadGuard::upgrade(index).set_service(namespace, name, service);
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
        let [refresh, retry, expiry] = SOA_TIMES;
        let soa =
            SOA::new(under("ns.dns"), under("hostmaster"), serial, refresh, retry, expiry, self.settings.ttl);
        Record::from_rdata(self.domain.clone(), self.settings.ttl, RData::SOA(soa))
    }

    /// The SOA record for a negative response about `name`. Resolvers discard that of a zone that does not contain it.
    pub(crate) fn soa_above(&self, name: &Name) -> Record {
        let (mut soa, top) = (self.soa(), name.trim_to(2));
        if matches!(top.to_ascii().to_ascii_lowercase().as_str(), "in-addr.arpa." | "ip6.arpa.") {
            soa.name = top;
        }
        soa
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn a_slow_refresh_does_not_undo_a_later_one() {
        let domain = "cluster.local".to_owned();
        let zone = &Zone::new(Settings { domain, ttl: 5, service_ip: None, reverse: Vec::new() });
        let kind = Kind::Headless(Vec::new());
        let service = Service { namespace: "ns".into(), name: "web".into(), kind };
        std::thread::scope(|scope| {
            zone.refresh_service("ns", "web", || {
                let (done, is_done) = mpsc::channel();
                scope.spawn(move || {
                    zone.set_service("ns", "web", Some(service));
                    let _ = done.send(());
                });
                // The later change gets the time to overtake this one, if it can.
                let _ = is_done.recv_timeout(Duration::from_millis(100));
                None
            });
        });
        assert!(zone.index.read().service("ns", "web").is_some());
    }
}
