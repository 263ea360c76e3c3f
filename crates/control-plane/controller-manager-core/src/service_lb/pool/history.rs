//! Who has, or last had, each address of the pool. The controller stores it, so it outlives a Service and a restart.

use std::collections::BTreeMap;
use std::net::IpAddr;

use isopod_rules::turns::namespace_of;
use serde::{Deserialize, Serialize};

use crate::service_lb::wishes::INGRESS;

/// Fits a ConfigMap. Only a larger pool reaches it, and the namespace with the most entries then loses its oldest.
const ENTRIES_MAX: usize = 2048;

/// Tenants with their addresses, in the order in which those were assigned or released.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History(Vec<(String, IpAddr)>);

impl History {
    pub(super) fn of<'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = IpAddr> + 'a {
        self.0.iter().filter(move |(known, _)| known == tenant).map(|(_, ip)| *ip)
    }

    /// All addresses, in the order in which other tenants may get them.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.0.iter().filter(|(tenant, _)| tenant != INGRESS).map(|(_, ip)| *ip).chain(self.of(INGRESS))
    }

    /// `sharers` are the other tenants that have the address.
    pub(super) fn assign(&mut self, tenant: &str, ip: IpAddr, sharers: &[String]) {
        if self.of(tenant).any(|known| known == ip) {
            return;
        }
        self.0.retain(|(other, known)| match other == tenant {
            true => known.is_ipv4() != ip.is_ipv4(),
            false => *known != ip || sharers.contains(other),
        });
        self.0.push((tenant.to_owned(), ip));
        if self.0.len() > ENTRIES_MAX {
            let mut positions: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
            for (at, (tenant, _)) in self.0.iter().enumerate() {
                positions.entry(namespace_of(tenant)).or_default().push(at);
            }
            let oldest = positions.into_values().max_by_key(Vec::len).map_or(0, |all| all[0]);
            self.0.remove(oldest);
        }
    }

    pub(super) fn release(&mut self, tenant: &str) {
        self.0.sort_by_key(|(known, _)| known == tenant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_services_of_one_namespace_do_not_displace_another() {
        let (mut history, ip) = (History::default(), |number: u128| IpAddr::V6(number.into()));
        history.assign("quiet/web", ip(0), &[]);
        (1..2100).for_each(|number| history.assign(&format!("busy/{number}"), ip(number), &[]));
        assert_eq!((history.0.len(), history.of("quiet/web").next()), (ENTRIES_MAX, Some(ip(0))));
    }
}
