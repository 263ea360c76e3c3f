//! The network between processes and API servers.
//!
//! A client is the product's in-process client with a simulated [exchange] in front of the API server, so requests pass
//! authorization, flow control and admission under the sender's identity.

mod exchange;
mod flakes;
mod traps;

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use isopod_client::in_process::{in_process, sharing};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use super::conditions::{Conditions, Latency};
use super::store::Store;
use crate::observer::Observer;
use crate::script::{Setup, Transport};
use crate::world::{Component, Request, Sender};
use exchange::Caller;
use flakes::Attempts;
use traps::Traps;

/// The network between processes and API servers.
#[derive(Clone)]
pub struct Network {
    pub(super) conditions: Conditions,
    pub(super) traps: Arc<Traps>,
    pub(super) attempts: Arc<Attempts>,
    pub(super) store: Arc<Store>,
    pub(super) observer: Observer,
    pub(super) latency: Latency,
    /// Each write request that has succeeded, before its sender learns of that.
    pub(super) writes: broadcast::Sender<Arc<Request>>,
    /// How many API servers exist.
    pub(super) server_count: u8,
    transport: Transport,
    /// The latest life of each API server that has completed its start.
    servers: Arc<Mutex<BTreeMap<u8, Server>>>,
}

/// One life of an API server.
#[derive(Clone)]
struct Server {
    number: u8,
    api: Arc<ApiServer>,
    life: CancellationToken,
}

/// The connections of one life of a process.
#[derive(Clone)]
pub struct Process {
    network: Network,
    component: Component,
    /// Cancelled when the process is killed.
    pub(super) life: CancellationToken,
}

impl Network {
    pub(super) fn new(setup: &Setup, observer: Observer) -> Self {
        Self {
            conditions: Conditions::default(),
            traps: Arc::default(),
            attempts: Arc::default(),
            store: Store::start(observer.clone()),
            observer,
            latency: Latency(setup.latency.0),
            writes: broadcast::Sender::new(64),
            server_count: setup.servers.max(1),
            transport: setup.transport,
            servers: Arc::default(),
        }
    }

    /// Starts a life of a process.
    pub fn process(&self, component: Component) -> Process {
        Process { network: self.clone(), component, life: CancellationToken::new() }
    }

    /// Sends requests to an API server until its life ends.
    pub(super) fn listen(&self, number: u8, api: Arc<ApiServer>, life: CancellationToken) {
        self.servers.lock().insert(number, Server { number, api, life });
    }

    pub(super) fn is_listening(&self, number: u8) -> bool {
        self.servers.lock().get(&number).is_some_and(|server| !server.life.is_cancelled())
    }

    /// The API server with the number of a process, or else the next that is up.
    fn server_of(&self, component: Component) -> Option<Server> {
        let own = match component {
            Component::ApiServer(number)
            | Component::ControllerManager(number)
            | Component::Scheduler(number)
            | Component::Kubelet(number) => number % self.server_count,
            Component::StorageDriver | Component::User => 0,
        };
        let servers = self.servers.lock();
        let mut in_turn = servers.range(own..).chain(servers.range(..own)).map(|(_, server)| server);
        in_turn.find(|server| !server.life.is_cancelled()).cloned()
    }
}

impl Process {
    /// A client with an identity.
    pub fn client(&self, user: UserInfo) -> isopod_client::Client {
        let is_manager = matches!(self.component, Component::ControllerManager(_));
        let controller = user.as_service_account().filter(|_| is_manager).map(|(_, name)| name.into());
        // What runs in the process of `isopod server`.
        let is_embedded =
            is_manager || matches!(self.component, Component::Scheduler(_) | Component::Kubelet(0));
        let is_sharing = is_embedded && self.network.transport == Transport::Shared;
        let sender = Sender { component: self.component, controller };
        let (network, life) = (self.network.clone(), self.life.clone());
        let caller = Arc::new(Caller { network, sender, life, is_sharing });
        let service = tower::service_fn(move |request| caller.clone().send(request));
        if is_sharing { sharing(service, user) } else { in_process(service, user) }
    }

    /// Ends this life: its clients never send or receive anything again.
    pub fn kill(&self) {
        self.life.cancel();
    }
}
