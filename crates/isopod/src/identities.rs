//! The identities of the components that run in the API server's process.

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use std::sync::Arc;

/// The identity of an in-process component.
pub(crate) fn component(name: &str) -> UserInfo {
    UserInfo::authenticated(name, &[])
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
