//! The backends that rules name: their endpoints, load balancing, connection pools and TLS.

mod balancer;
mod cluster;
pub(crate) mod reach;
pub(crate) mod server;
pub(crate) mod stream;
mod tls;

pub(crate) use balancer::Balancer;
pub(crate) use cluster::Cluster;
pub(crate) use isopod_ingress_core::endpoints::ServiceEndpoints;

use cluster::SharedCluster;
use isopod_client::ObjectKey;
use isopod_connections::limits::Shares;
use isopod_connections::silent;
use isopod_ingress_core::endpoints::{Endpoints, endpoints};
use isopod_ingress_core::{Backend, BackendTls, Pages, PortName, Trust};
use parking_lot::Mutex;
use reach::{Reach, SharedReach};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// Auth services whose connections are kept; all are dropped when there are more.
const AUTH_SERVICES_MAX: usize = 4096;

/// The balancers of one Service, one per port.
type Ports = Vec<(Backend, Arc<Balancer>)>;

/// The namespace that uses an auth service, its host and port, and whether it has TLS.
type AuthService = (String, String, u16, bool);

/// The balancers of all backends.
pub(crate) struct Upstreams {
    services: Mutex<HashMap<ObjectKey, Ports>>,
    auth_services: Mutex<HashMap<AuthService, Arc<Balancer>>>,
    cluster: SharedCluster,
    reach: SharedReach,
    requests: Shares,
}

impl Upstreams {
    /// Each balancer gets its namespace's share of `requests`.
    pub(crate) fn new(requests: Shares) -> Self {
        Self {
            services: Mutex::default(),
            auth_services: Mutex::default(),
            cluster: SharedCluster::default(),
            reach: SharedReach::default(),
            requests,
        }
    }

    /// Sets where the names of Services and client certificates are looked up.
    pub(crate) fn attach(&self, cluster: Option<Cluster>) {
        self.cluster.store(cluster.map(Arc::new));
    }

    /// Sets what checks the addresses that routes connect to.
    pub(crate) fn restrict(&self, reach: Option<Arc<Reach>>) {
        self.reach.store(reach);
        // Their endpoints have results of the previous one.
        self.auth_services.lock().clear();
    }

    /// Replaces the set of balancers. Existing ones keep their connections.
    pub(crate) fn set<'b>(
        &self,
        backends: impl Iterator<Item = &'b Backend>,
        read: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Pages<Arc<Balancer>> {
        let mut known = self.services.lock();
        let before = std::mem::take(&mut *known);
        let balancers = backends.map(|backend| self.add(&mut known, Some(&before), backend)).collect();
        known.iter().for_each(|(key, balancers)| refresh(balancers, &read(key)));
        balancers
    }

    /// Adds balancers.
    pub(crate) fn extend<'b>(
        &self,
        backends: impl Iterator<Item = &'b Backend>,
        read: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Vec<Arc<Balancer>> {
        let mut known = self.services.lock();
        let mut added = |backend: &Backend| {
            let balancer = self.add(&mut known, None, backend);
            let service = read(&ObjectKey::new(&backend.namespace, &backend.service));
            refresh(&[(backend.clone(), balancer.clone())], &service);
            balancer
        };
        backends.map(&mut added).collect()
    }

    /// Reloads the endpoints of a Service, if a rule references it. `read` is called under the lock, so that the last
    /// of two concurrent callers has the newest data.
    pub(crate) fn refresh(&self, key: &ObjectKey, read: impl FnOnce(&ObjectKey) -> ServiceEndpoints) {
        if let Some(balancers) = self.services.lock().get(key) {
            refresh(balancers, &read(key));
        }
    }

    /// A balancer with fixed endpoints.
    pub(crate) fn fixed(&self, backend: &Backend, addresses: &[SocketAddr]) -> Arc<Balancer> {
        let balancer = self.add(&mut self.services.lock(), None, backend);
        balancer.set(Endpoints {
            addresses: addresses.to_vec(),
            http2: backend.http2,
            ..Endpoints::default()
        });
        balancer
    }

    /// The balancer of an auth service. As in ingress-nginx, its certificate is not verified.
    pub(crate) fn auth_service(&self, namespace: &str, host: &str, port: u16, https: bool) -> Arc<Balancer> {
        let mut known = self.auth_services.lock();
        if known.len() > AUTH_SERVICES_MAX {
            known.clear();
        }
        let new = || {
            let (trust, subject_alt_names) = (Trust::Unverified, Vec::new());
            let tls = BackendTls { server_name: None, trust, subject_alt_names, client_certificate: None };
            let backend = Backend {
                tls: https.then(|| Arc::new(tls)),
                ..Backend::new(namespace, host, PortName::Number(port))
            };
            let balancer = self.balancer(&backend);
            balancer.set(Endpoints { external: Some((host.to_owned(), port)), ..Endpoints::default() });
            balancer
        };
        known.entry((namespace.to_owned(), host.to_owned(), port, https)).or_insert_with(new).clone()
    }

    /// Keeps all balancers away from the nodes that are silent. Never returns.
    pub(crate) async fn avoid_silent_nodes(self: Arc<Self>) {
        let mut changes = silent::changes();
        loop {
            let silent = changes.borrow_and_update().clone();
            self.services.lock().values().flatten().for_each(|(_, balancer)| balancer.avoid(&silent));
            self.auth_services.lock().values().for_each(|balancer| balancer.avoid(&silent));
            let _ = changes.changed().await;
        }
    }

    /// Closes connections that have been idle for too long.
    pub(crate) fn close_idle(&self) {
        self.services.lock().values().flatten().for_each(|(_, balancer)| balancer.close_idle());
        self.auth_services.lock().retain(|_, balancer| {
            balancer.close_idle();
            !balancer.is_unused()
        });
    }

    fn balancer(&self, backend: &Backend) -> Arc<Balancer> {
        Balancer::new(backend, &self.cluster, &self.reach, &self.requests)
    }

    /// Adds a balancer, reusing the existing one if there is one.
    fn add(
        &self,
        all: &mut HashMap<ObjectKey, Ports>,
        before: Option<&HashMap<ObjectKey, Ports>>,
        backend: &Backend,
    ) -> Arc<Balancer> {
        let key = ObjectKey::new(&backend.namespace, &backend.service);
        let same = before.and_then(|before| before.get(&key)?.iter().find(|(known, _)| known == backend));
        let balancer = same.map_or_else(|| self.balancer(backend), |(_, balancer)| balancer.clone());
        all.entry(key).or_default().push((backend.clone(), balancer.clone()));
        balancer
    }
}

fn refresh(balancers: &[(Backend, Arc<Balancer>)], (service, slices): &ServiceEndpoints) {
    for (backend, balancer) in balancers {
        let mut found =
            service.as_ref().map(|service| endpoints(service, slices, backend)).unwrap_or_default();
        found.http2 |= backend.http2;
        balancer.set(found);
    }
}
