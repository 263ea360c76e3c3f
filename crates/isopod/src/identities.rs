//! The identities of the components that run in the API server's process.

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use isopod_client::{Client, Fallback};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The identity of an in-process component.
pub(crate) fn component(name: &str) -> UserInfo {
    UserInfo::authenticated(name, &[])
}

/// Creates the clients of informers and of the node's components. In an HA cluster, they
/// [use another server](crate::sick_server) while this one's store fails.
pub(crate) struct NodeClients {
    pub(crate) api: Arc<ApiServer>,
    pub(crate) fallback: Option<Fallback>,
    /// For a server that [starts without a quorum](crate::high_availability::Joining): cancelled once it has one.
    joined: Option<CancellationToken>,
}

impl NodeClients {
    pub(crate) fn new(api: Arc<ApiServer>, is_clustered: bool, joined: Option<CancellationToken>) -> Self {
        Self { api, fallback: is_clustered.then(Fallback::default), joined }
    }

    pub(crate) fn has_started_without_quorum(&self) -> bool {
        self.joined.is_some()
    }

    /// A client whose reads are current. A kubelet would otherwise start pods that run elsewhere by now.
    pub(crate) fn of(&self, user: UserInfo) -> Client {
        self.client(user, self.joined.clone())
    }

    /// A client for what carries traffic, to which this server's last known state is better than none.
    pub(crate) fn possibly_stale(&self, user: UserInfo) -> Client {
        self.client(user, None)
    }

    fn client(&self, user: UserInfo, opened: Option<CancellationToken>) -> Client {
        match &self.fallback {
            Some(fallback) => fallback.client(
                isopod_apiserver::net::in_process::Service::new(self.api.clone()),
                user,
                opened,
            ),
            None => self.api.in_process(user),
        }
    }
}

/// In-process clients for the controller manager, and for each controller as its service account.
pub(crate) fn controller_clients(api: Arc<ApiServer>) -> isopod_controller_manager::Clients {
    Arc::new(move |name: &str| {
        api.in_process(match name {
            "kube-controller-manager" => component("system:kube-controller-manager"),
            controller => UserInfo::service_account("kube-system", controller, ""),
        })
    })
}
