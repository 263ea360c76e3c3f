//! State of the userspace proxy: which Service owns each frontend, and what has changed.
//!
//! Invariant: applying all changes taken so far, in order, yields the current offers.

use crate::claims::Claims;
use crate::frontends::{Frontend, FrontendConfig};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// All frontends of the node and their configuration.
#[derive(Debug, Default)]
pub struct FrontendTable {
    owners: HashMap<Arc<str>, Vec<Frontend>>,
    claims: HashMap<Frontend, Claims<Arc<FrontendConfig>>>,
    touched: BTreeSet<Frontend>,
}

/// A frontend that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Where.
    pub at: Frontend,
    /// The owning Service (`namespace/name`) and its configuration. `None` if the frontend was removed.
    pub offer: Option<(Arc<str>, Arc<FrontendConfig>)>,
}

impl FrontendTable {
    /// Replaces the frontends of a Service. `name` is `namespace/name`.
    pub fn set_service(&mut self, name: &str, offers: Vec<FrontendConfig>) {
        let (owner, old) = match self.owners.remove_entry(name) {
            Some(entry) => entry,
            None if offers.is_empty() => return,
            None => (Arc::from(name), Vec::new()),
        };
        let new: Vec<Frontend> = offers.iter().map(|offer| offer.at).collect();
        for at in old.into_iter().filter(|at| !new.contains(at)) {
            self.change(at, |claims| Claims::take(claims, &owner));
        }
        for offer in offers {
            self.change(offer.at, |claims| Claims::put(claims, &owner, Arc::new(offer)));
        }
        if !new.is_empty() {
            self.owners.insert(owner, new);
        }
    }

    /// Removes a Service.
    pub fn remove_service(&mut self, name: &str) {
        self.set_service(name, Vec::new());
    }

    /// The owner and effective configuration of a frontend.
    #[must_use]
    pub fn offer(&self, at: &Frontend) -> Option<(&Arc<str>, &Arc<FrontendConfig>)> {
        self.claims.get(at).and_then(Claims::effective)
    }

    /// Marks a frontend as changed, because its socket or route is missing.
    pub fn touch(&mut self, at: Frontend) {
        self.touched.insert(at);
    }

    /// Marks every frontend as changed.
    pub fn touch_all(&mut self) {
        self.touched.extend(self.claims.keys());
    }

    /// What changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let offer = |at| self.offer(at).map(|(owner, offer)| (owner.clone(), offer.clone()));
        let changes = self.touched.iter().map(|at| Change { at: *at, offer: offer(at) }).collect();
        self.touched.clear();
        changes
    }

    fn change(&mut self, at: Frontend, edit: impl FnOnce(&mut Option<Claims<Arc<FrontendConfig>>>)) {
        let mut claims = self.claims.remove(&at);
        let before =
            claims.as_ref().and_then(Claims::effective).map(|(who, offer)| (who.clone(), offer.clone()));
        edit(&mut claims);
        let after = claims.as_ref().and_then(Claims::effective);
        if before.as_ref().map(|(who, offer)| (who, offer)) != after {
            self.touched.insert(at);
        }
        if let Some(claims) = claims {
            self.claims.insert(at, claims);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontends::offers;
    use crate::input::{Endpoint, NodeView, Protocol, Service, ServicePort};

    fn web(external: u8, pod: u8) -> Vec<FrontendConfig> {
        let service = Service {
            external_ips: vec![[198, 51, 100, external].into()],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: None,
            }],
            ..Service::default()
        };
        let endpoint = Endpoint {
            port_name: String::new(),
            protocol: Protocol::Tcp,
            address: [10, 42, 0, pod].into(),
            port: 8080,
            ready: true,
            serving: true,
            terminating: false,
            local: true,
            node_hint: None,
            zone_hint: None,
        };
        offers(&service, &[endpoint], &NodeView::default())
    }

    /// The changes as `last byte of the address: owner → endpoint`.
    fn changes(board: &mut FrontendTable) -> Vec<String> {
        let text = |change: Change| {
            let Frontend::Ip(at) = change.at else { panic!("an address") };
            let offer = change.offer.map(|(owner, offer)| format!("{owner} → {}", offer.endpoints[0]));
            format!("{}: {}", at.ip, offer.unwrap_or_else(|| "nobody".into()))
        };
        board.take_changes().into_iter().map(text).collect()
    }

    #[test]
    fn contested_frontend_goes_to_the_first_service_by_name_then_the_next() {
        let mut board = FrontendTable::default();
        board.set_service("ns/b", web(7, 2));
        assert_eq!(changes(&mut board), ["198.51.100.7: ns/b → 10.42.0.2:8080"]);
        board.set_service("ns/c", web(7, 3));
        board.set_service("ns/b", web(7, 2));
        assert!(changes(&mut board).is_empty(), "nothing that is in force changed");
        board.set_service("ns/a", web(7, 4));
        assert_eq!(changes(&mut board), ["198.51.100.7: ns/a → 10.42.0.4:8080"]);
        board.set_service("ns/a", web(8, 4));
        assert_eq!(
            changes(&mut board),
            ["198.51.100.7: ns/b → 10.42.0.2:8080", "198.51.100.8: ns/a → 10.42.0.4:8080"]
        );
        for name in ["ns/a", "ns/b", "ns/c"] {
            board.remove_service(name);
        }
        assert_eq!(changes(&mut board), ["198.51.100.7: nobody", "198.51.100.8: nobody"]);
    }
}
