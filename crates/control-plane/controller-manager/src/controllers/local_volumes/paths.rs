//! Asks the nodes about the paths of StorageClasses, for as long as a class or a shared volume has one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use isopod_api::keys::LOCAL_VOLUMES_MANAGER;
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::DirectoryState;
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeClaim};
use isopod_api::view::storage::{CSIStorageCapacity, StorageClass};
use isopod_client::{Api, Change, ObjectKey, Store};
use isopod_controller_manager_core::local_volumes::paths::{
    Identity, MANAGED_BY, NAMESPACE, Objects, Report, Reports, agree, is_waiting, publish, renewer,
};
use isopod_local_volume::Client;
use isopod_local_volume::messages::CheckOptions;
use isopod_rules::classes::class_of;
use isopod_rules::local_volumes::{ClassPath, VolumeRoot, is_built_in, is_shared};
use isopod_rules::node::{is_fake, is_ready};
use kube::api::ListParams;
use parking_lot::Mutex;

use super::ACCOUNT;
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, SyncResult, Unobserved};

/// The time between two rounds of questions, unless [`TIME_PER_QUESTION`] makes it longer.
const PERIOD_MIN: Duration = Duration::from_secs(15);
const TIME_PER_QUESTION: Duration = Duration::from_millis(50);
const QUESTIONS_AT_ONCE: usize = 32;
/// Longer than a kubelet waits for its disk.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);
/// What a fake node has free.
const FAKE_BYTES: u64 = 1 << 50;

struct Paths {
    classes: Store<StorageClass>,
    nodes: Store<Node>,
    volumes: Store<PersistentVolume>,
    claims: Store<PersistentVolumeClaim>,
    latest: Mutex<Reports>,
}

fn path_of(class: &StorageClass) -> Option<ClassPath> {
    ClassPath::of_class(class).ok().flatten()
}

/// The queue has one key, for all paths.
pub(super) fn register(context: &Context) -> Running {
    let mut control = ControlLoop::new(context, "local_volume_paths", ACCOUNT);
    control.workers(1);
    let all = &context.informers;
    let (classes, nodes, volumes, claims) = (all.get(), all.get(), all.get(), all.get());
    let paths = Arc::new(Paths {
        classes: classes.store(),
        nodes: nodes.store(),
        volumes: volumes.store(),
        claims: claims.store(),
        latest: Mutex::default(),
    });
    let key = || ObjectKey::new("", "paths");
    control.on(&classes, move |queue, change| {
        if path_of(change.object()).is_some() {
            queue.add(key());
        }
    });
    control.on(&volumes, move |queue, change| {
        if is_shared(change.object()) && !matches!(change, Change::Updated { .. }) {
            queue.add(key());
        }
    });
    let known = paths.clone();
    control.on(&nodes, move |queue, change| {
        let was_ready = matches!(change, Change::Updated { old, .. } if is_ready(old));
        if !was_ready && is_ready(change.object()) && !known.latest.lock().is_empty() {
            queue.add(key());
        }
    });
    let known = classes.store();
    control.on(&claims, move |queue, change| {
        if let Change::Added(claim) = change
            && is_waiting(claim)
            && class_of(claim)
                .and_then(|name| known.find("", name))
                .is_some_and(|class| path_of(&class).is_some())
        {
            queue.add(key());
        }
    });
    control.run_async(move |_, executor| {
        let paths = paths.clone();
        async move { paths.sync(&executor).await }.boxed()
    })
}

impl Paths {
    async fn sync(&self, executor: &Executor) -> SyncResult {
        let with_path = |class: Arc<StorageClass>| path_of(&class).map(|path| (class, path));
        let classes: Vec<_> = self.classes.list().into_iter().filter_map(with_path).collect();
        let mut shared = self.volumes.list();
        shared.retain(|volume| is_built_in(volume) && is_shared(volume));
        shared.sort_by_key(|volume| (volume.metadata().creation_timestamp().get(), volume.name().to_owned()));
        let of_volumes = shared.iter().filter_map(|volume| ClassPath::of_volume(volume));
        let paths: BTreeSet<ClassPath> =
            classes.iter().map(|(_, path)| path.clone()).chain(of_volumes).collect();
        let mut nodes = self.nodes.list();
        nodes.retain(|node| VolumeRoot::of(node).is_some());
        let mut reports = Reports::new();
        for path in paths {
            let is_there = |volume: &&Arc<PersistentVolume>| {
                ClassPath::of_volume(volume).as_ref() == Some(&path)
                    && DirectoryState::of(volume) == Some(DirectoryState::Created)
            };
            let oldest = shared.iter().find(is_there).map_or("none", |volume| volume.name());
            let answers = self.ask_all(executor.client(), &nodes, &path, oldest).await;
            reports.insert(path, answers);
        }
        let api = Api::<CSIStorageCapacity>::namespaced(executor.client().clone(), NAMESPACE);
        let capacities = match api
            .list(&ListParams::default().labels(&format!("{MANAGED_BY}={LOCAL_VOLUMES_MANAGER}")))
            .await
        {
            Ok(list) => list.items,
            Err(error) => return SyncResult::failed(error),
        };
        let (nodes, claims) = (self.nodes.list(), self.claims.list());
        let objects = Objects { classes: &classes, nodes: &nodes, claims: &claims, capacities: &capacities };
        let mut plan = publish(&objects, &reports, &self.latest.lock());
        if !reports.is_empty() {
            let questions = u32::try_from(reports.len() * nodes.len()).unwrap_or(u32::MAX);
            plan.requeue(PERIOD_MIN.max(TIME_PER_QUESTION * questions));
        }
        *self.latest.lock() = reports;
        executor.run(plan, &Unobserved).await
    }

    async fn ask_all(
        &self,
        api: &isopod_client::Client,
        nodes: &[Arc<Node>],
        path: &ClassPath,
        volume: &str,
    ) -> BTreeMap<String, Report> {
        let round = |trusted| async move {
            let questions: Vec<_> = nodes.iter().map(|node| ask(api, node, path, volume, false)).collect();
            let mut reports = stream::iter(questions).buffer_unordered(QUESTIONS_AT_ONCE).collect().await;
            agree(path, &mut reports, Vec::as_slice(&trusted));
            reports
        };
        let labelled: Vec<&str> =
            nodes.iter().filter(|node| path.is_seen_by(node)).map(|node| node.name()).collect();
        let reports = round(labelled.clone()).await;
        let name = renewer(&reports, self.latest.lock().get(path), &labelled);
        let Some(node) = nodes.iter().find(|node| Some(node.name()) == name.as_deref()) else {
            return reports;
        };
        ask(api, node, path, volume, true).await;
        round(vec![node.name()]).await
    }
}

/// Returns the node's name, and its report.
async fn ask(
    api: &isopod_client::Client,
    node: &Node,
    path: &ClassPath,
    volume: &str,
    renews_id: bool,
) -> (String, Report) {
    let report = if is_fake(node) {
        Report::Usable { available_bytes: FAKE_BYTES, identity: None, mount: String::new() }
    } else if !is_ready(node) {
        Report::Unknown("it is not Ready".to_owned())
    } else {
        let (client, options) = (
            Client::new(api, node.name(), Some(path.clone())),
            CheckOptions { identifies: path.is_shared, renews_id },
        );
        match tokio::time::timeout(ANSWER_TIME_MAX, client.check(volume, &options)).await {
            Ok(Ok(Ok(found))) => Report::Usable {
                available_bytes: found.available_bytes,
                identity: path.is_shared.then_some(Identity { has_volume: found.has_volume, id: found.id }),
                mount: found.mount,
            },
            Ok(Ok(Err(why))) => Report::Unusable(why),
            Ok(Err(error)) => Report::Unknown(error.reason),
            Err(_) => Report::Unknown("it does not answer".to_owned()),
        }
    };
    (node.name().to_owned(), report)
}
