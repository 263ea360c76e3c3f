//! Limits the long-running requests of each client, which hold no seats.
//!
//! Watches are counted by user and address, since all pods of a DaemonSet are one user. Streams to containers and
//! proxied requests are counted by user alone, since they take up connections of a kubelet or another backend.
//!
//! Kubelets and the ingress controller watch each Secret and ConfigMap that a tenant names. Those watches are counted
//! by namespace, so that a tenant blocks neither another's nor the cluster-wide ones, such as that of a node's pods.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::identity::UserInfo;
use isopod_api::status::Status;
use isopod_connections::limits::{KeyedLimit, KeyedPermit};

use crate::limits;

/// The ingress controller of a server. That of an agent has its node's identity.
const INGRESS_USER: &str = "isopod:ingress";

/// A user and an address.
type Client = (String, Option<IpAddr>);

/// Counts one watch against its client's limits until it is dropped.
#[derive(Debug)]
pub(crate) struct WatchPermit {
    _own: KeyedPermit<(Client, String)>,
    /// Boxed, since every request's context has room for a permit.
    _of_tenants: Option<Box<KeyedPermit<Client>>>,
}

/// Counts one stream against its user's limit until the last clone is dropped.
pub(crate) type StreamPermit = Arc<KeyedPermit<String>>;

/// The watches and streams of each client.
#[derive(Debug)]
pub(crate) struct LongRunning {
    /// The namespace is empty unless the watch is for a tenant.
    watches: KeyedLimit<(Client, String)>,
    tenant_watches: KeyedLimit<Client>,
    streams: KeyedLimit<String>,
}

impl LongRunning {
    pub(super) fn new(streams_per_user_max: usize) -> Self {
        Self {
            watches: KeyedLimit::new(limits::WATCHES_PER_CLIENT_MAX),
            tenant_watches: KeyedLimit::new(limits::TENANT_WATCHES_PER_CLIENT_MAX),
            streams: KeyedLimit::new(streams_per_user_max),
        }
    }

    /// Admits one more watch for a client, unless it is at its limit.
    pub(crate) fn watch(
        &self,
        user: &UserInfo,
        address: Option<IpAddr>,
        namespace: &str,
    ) -> Result<WatchPermit, Status> {
        let client: Client = (user.name.clone(), address);
        let refusal = |max: usize, scope: &str| {
            Status::too_many_requests(format!("a client may have {max} watches at once{scope}"), 1)
        };
        if namespace.is_empty() || (user.node_name().is_none() && user.name != INGRESS_USER) {
            let own = self.watches.enter((client, String::new()));
            let own = own.ok_or_else(|| refusal(self.watches.max(), ""))?;
            return Ok(WatchPermit { _own: own, _of_tenants: None });
        }
        let own = self.watches.enter((client.clone(), namespace.to_owned()));
        let own = own.ok_or_else(|| refusal(self.watches.max(), " in one namespace"))?;
        let all = self.tenant_watches.enter(client);
        let all = all.ok_or_else(|| refusal(self.tenant_watches.max(), " in all namespaces together"))?;
        Ok(WatchPermit { _own: own, _of_tenants: Some(Box::new(all)) })
    }

    /// Admits one more stream for a user, unless it is at its limit.
    pub(crate) fn stream(&self, user: &str) -> Result<StreamPermit, Status> {
        self.streams.enter(user.to_owned()).map(Arc::new).ok_or_else(|| {
            let max = self.streams.max();
            let message = format!(
                "user {user:?} has reached the limit of {max} concurrent exec, attach, port-forward, log and proxy \
                 requests (--max-streams-per-user)"
            );
            Status::too_many_requests(message, 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::identity::GROUP_NODES;

    use super::*;

    #[test]
    fn watch_limit_is_per_user_and_address() {
        let limit = LongRunning::new(1);
        let [u, v] = ["u", "v"].map(|name| UserInfo::authenticated(name, &[]));
        let here = Some([10, 0, 0, 1].into());
        let mut places: Vec<_> =
            (0..limits::WATCHES_PER_CLIENT_MAX).map(|_| limit.watch(&u, here, "a").unwrap()).collect();
        assert_eq!(limit.watch(&u, here, "b").unwrap_err().code, 429);
        assert!(limit.watch(&v, here, "a").is_ok());
        assert!(limit.watch(&u, Some([10, 0, 0, 2].into()), "a").is_ok());
        places.pop();
        assert!(limit.watch(&u, here, "a").is_ok());
    }

    #[test]
    fn a_namespace_cannot_take_all_watches_of_a_node_or_the_ingress_controller() {
        let node = UserInfo::authenticated("system:node:n", &[GROUP_NODES]);
        for user in [node, UserInfo::authenticated(INGRESS_USER, &[])] {
            let limit = LongRunning::new(1);
            let fill = |namespace: &str| {
                std::iter::from_fn(|| limit.watch(&user, None, namespace).ok()).collect::<Vec<_>>()
            };
            let held = ["a", "b", "c", "d", "e", ""].map(fill);
            assert_eq!(held.each_ref().map(Vec::len), [2048, 2048, 2048, 2048, 0, 2048], "{}", user.name);
        }
    }
}
