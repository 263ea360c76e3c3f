//! The context shared by all control loops.

use std::sync::Arc;

use isopod_client::{Client, Clock, Informers};
use isopod_controller_manager_core::plan::Resource;
use jiff::Timestamp;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::projection::Projections;

/// Returns the client for a controller's service account, such as `deployment-controller`, so that each controller
/// runs with least privilege.
pub type Clients = Arc<dyn Fn(&str) -> Client + Send + Sync>;

/// Shared by all control loops.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) clients: Clients,
    pub(crate) informers: Informers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) shutdown: CancellationToken,
    pub(crate) deletions: Deletions,
    pub(crate) projections: Projections,
}

type Listener = Box<dyn Fn(&Resource, &str) + Send + Sync>;

/// Deletions of objects of any resource. The garbage collector watches all resources and notifies listeners, so that
/// they need no watches of their own.
#[derive(Clone, Default)]
pub(crate) struct Deletions(Arc<RwLock<Vec<Listener>>>);

impl Deletions {
    /// Calls `listener` with resource and namespace of every object that is deleted from now on.
    pub(crate) fn listen(&self, listener: impl Fn(&Resource, &str) + Send + Sync + 'static) {
        self.0.write().push(Box::new(listener));
    }
    /// A handle that does not keep the listeners alive.
    pub(crate) fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let weak = Arc::downgrade(&self.0);
        move || weak.upgrade().map(Self)
    }
    pub(crate) fn notify(&self, resource: &Resource, namespace: &str) {
        self.0.read().iter().for_each(|listener| listener(resource, namespace));
    }
}

impl Context {
    pub(crate) fn client(&self, name: &str) -> Client {
        (self.clients)(name)
    }
    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }
}
