//! An in-process control plane: the store, the API server with real authorization, and the control loops running under
//! their usual service accounts.

pub(crate) mod lag;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::identity::UserInfo;
use isopod_apiserver::ApiServer;
use isopod_client::Client;
use isopod_client::Informers;
use isopod_controller_manager::{Clients, Config, run};
use kube::Api;
use kube::api::{DynamicObject, ListParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(crate) struct Cluster {
    pub(crate) client: Client,
    server: Arc<ApiServer>,
    controllers: Controllers,
    _data: tempfile::TempDir,
}

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo::authenticated(name, groups)
}

/// The identity of a controller, as the binary gives it.
fn identity(name: &str) -> UserInfo {
    if name == "kube-controller-manager" {
        return user("system:kube-controller-manager", &[]);
    }
    user(
        &format!("system:serviceaccount:kube-system:{name}"),
        &["system:serviceaccounts", "system:serviceaccounts:kube-system"],
    )
}

struct Controllers {
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Controllers {
    fn start(server: &Arc<ApiServer>, change: impl FnOnce(&mut Config)) -> Self {
        Self::start_with(server, change, |client| client)
    }

    fn start_with(
        server: &Arc<ApiServer>,
        change: impl FnOnce(&mut Config),
        wrap_informers: impl FnOnce(Client) -> Client,
    ) -> Self {
        let stop = CancellationToken::new();
        let apiserver = server.clone();
        let clients: Clients = Arc::new(move |name| apiserver.in_process(identity(name)));
        let informers = Informers::new(wrap_informers(clients("kube-controller-manager")), stop.clone());
        let mut config = Config { root_ca: Some("PEM".to_owned().into()), ..Config::default() };
        change(&mut config);
        let token = stop.clone();
        let task = tokio::spawn(async move { run(config, clients, informers, token).await.unwrap() });
        Self { stop, task }
    }
}

impl Cluster {
    pub(crate) async fn start(change: impl FnOnce(&mut Config)) -> Self {
        // Shown with `--nocapture` and by failures; the level keeps successful runs quiet.
        let _ = tracing_subscriber::fmt()
            .with_env_filter("warn,isopod_controller_manager=debug,isopod_client=debug")
            .with_test_writer()
            .try_init();
        let data = tempfile::tempdir().unwrap();
        let store = isopod_etcd::open(isopod_etcd::Config::new(data.path().join("etcd"))).unwrap();
        let config = isopod_apiserver::Config::new(
            "127.0.0.1".parse().unwrap(),
            6443,
            "10.43.0.0/16".parse().unwrap(),
        );
        let server = ApiServer::new(config, store).await.unwrap();
        server.start().await.unwrap();
        let controllers = Controllers::start(&server, change);
        let client = server.in_process(user("admin", &["system:masters"]));
        Self { client, server, controllers, _data: data }
    }

    pub(crate) async fn end(self) {
        self.controllers.stop.cancel();
        self.controllers.task.await.unwrap();
        self.server.stop();
    }

    /// Stops the control loops, runs `meanwhile`, and restarts them with fresh caches.
    pub(crate) async fn restart_controllers(
        &mut self,
        change: impl FnOnce(&mut Config),
        meanwhile: impl AsyncFnOnce(&Self),
    ) {
        self.controllers.stop.cancel();
        (&mut self.controllers.task).await.unwrap();
        meanwhile(self).await;
        self.controllers = Controllers::start(&self.server, change);
    }

    /// Restarts the control loops with informers that suffer from `lag`.
    pub(crate) async fn restart_with_lag(&mut self, lag: &Arc<lag::Lag>, change: impl FnOnce(&mut Config)) {
        self.controllers.stop.cancel();
        (&mut self.controllers.task).await.unwrap();
        self.controllers = Controllers::start_with(&self.server, change, |client| lag.wrap(client));
    }

    pub(crate) fn client_of(&self, name: &str, groups: &[&str]) -> Client {
        self.server.in_process(user(name, groups))
    }

    pub(crate) fn client_as(&self, user: UserInfo) -> Client {
        self.server.in_process(user)
    }

    pub(crate) fn api(
        &self,
        api_version: &str,
        kind: &str,
        plural: &str,
        namespace: Option<&str>,
    ) -> Api<DynamicObject> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource =
            ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural);
        match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone().into(), namespace, &resource),
            None => Api::all_with(self.client.clone().into(), &resource),
        }
    }

    /// Waits for the account that pods of the namespace run under.
    pub(crate) async fn account(&self, namespace: &str) {
        let accounts = self.api("v1", "ServiceAccount", "serviceaccounts", Some(namespace));
        eventually("default account", || async {
            if list(&accounts).await.is_empty() { Err("none yet".to_owned()) } else { Ok(()) }
        })
        .await;
    }

    pub(crate) async fn create(&self, plural: &str, object: Value) -> DynamicObject {
        let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default();
        let (version, kind, namespace) = (text("/apiVersion"), text("/kind"), text("/metadata/namespace"));
        let api = self.api(version, kind, plural, Some(namespace).filter(|ns| !ns.is_empty()));
        let object: DynamicObject = serde_json::from_value(object.clone()).unwrap();
        api.create(&PostParams::default(), &object).await.unwrap()
    }
}

/// All objects, as JSON.
pub(crate) async fn list(api: &Api<DynamicObject>) -> Vec<Value> {
    let items = api.list(&ListParams::default()).await.unwrap().items;
    items.into_iter().map(|item| serde_json::to_value(item).unwrap()).collect()
}

/// Waits until a condition holds; fails with what was last seen after 20 seconds.
pub(crate) async fn eventually<F: Future<Output = Result<(), String>>>(
    what: &str,
    mut check: impl FnMut() -> F,
) {
    let mut last = String::new();
    let wait = async {
        loop {
            match check().await {
                Ok(()) => return,
                Err(seen) => last = seen,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(Duration::from_secs(20), wait).await.is_err() {
        panic!("{what}: {last}");
    }
}
