//! VolumeSnapshots of local volumes, once the CRDs of the snapshot API are installed.
//!
//! This does for them what the snapshot controller and a CSI driver's snapshotter do for others, with the same names, so
//! both can run in one cluster. A snapshot is a copy beside the volume, and its [`handle`] says where that is. The
//! VolumeSnapshotContent exists before that copy and outlasts it.

mod api;
mod failures;
mod handle;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::quantity::{Format, Quantity};
use isopod_api::view::core::Node;
use isopod_api::view::{AnyObject, View};
use isopod_api::{Value, json};
use isopod_backoff::Exponential;
use isopod_client::api_error::has_code;
use isopod_client::{Api, Change, Clock, Informers, ObjectKey, Scope, Store};
use isopod_controller_manager_core::local_volumes::SNAPSHOT_GROUP;
use isopod_local_volume::Client;
use isopod_local_volume::messages::CopyOptions;
use isopod_local_volume::moves::capacity_bytes;
use isopod_rules::local_volumes::{ClassPath, is_built_in, node_sharing};
use jiff::Timestamp;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};

use super::ACCOUNT;
use super::clones::Volumes;
use super::transfer::{Directory, Failure, node_of, while_ready};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::SyncResult;
use api::{
    CLASS, CONTENT, Class, Content, ContentStatus, Kind, SNAPSHOT, Snapshot, SnapshotError, SnapshotStatus,
    resource,
};
use handle::Handle;

const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// The class that is created with the CRDs. Its key in the queue is one that no object can have.
const OWN_CLASS: &str = "local";
const CLASS_KEY: &str = "%class";
/// No volume's name begins with it, so no handle can have a volume removed.
const DIRECTORY_PREFIX: &str = "snapshot-";
const RETRY: Exponential = Exponential::new(Duration::from_millis(250), Duration::from_secs(60));

/// Waits for the CRDs, in the garbage collector's cache of them, and runs the loop while they exist.
pub(super) fn register(context: &Context) -> Running {
    let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let definitions = context.informers.metadata(&ApiResource::from_gvk(&kind), Scope::default());
    let context = context.clone();
    Box::pin(async move {
        let (mut changes, store) = (definitions.subscribe(), definitions.store());
        let is_installed = || {
            [SNAPSHOT, CONTENT, CLASS]
                .iter()
                .all(|(_, plural)| store.find("", &format!("{plural}.{SNAPSHOT_GROUP}")).is_some())
        };
        let follow = async {
            definitions.wait_synced().await;
            loop {
                while !is_installed() {
                    changes.next().await;
                }
                let shutdown = context.shutdown.child_token();
                let removal = async {
                    while is_installed() {
                        changes.next().await;
                    }
                    shutdown.cancel();
                };
                tokio::join!(
                    control_loop(&Context { shutdown: shutdown.clone(), ..context.clone() }),
                    removal
                );
            }
        };
        context.shutdown.run_until_cancelled(follow).await;
    })
}

/// Snapshots and contents share a queue: keys with a namespace are snapshots.
fn control_loop(context: &Context) -> Running {
    let informers = Informers::new(context.client(ACCOUNT), context.shutdown.clone());
    let [snapshots, contents, classes] =
        [SNAPSHOT, CONTENT, CLASS].map(|kind| informers.custom(&resource(kind), Scope::default()));
    let mut control = ControlLoop::new(context, "local_volume_snapshots", ACCOUNT);
    let known_contents = contents.store();
    control.share_workers(move |key| match known_contents.get(key).map(Content::of) {
        Some(content) => content.spec.volume_snapshot_ref.namespace.clone(),
        None => key.namespace().to_owned(),
    });
    control.retry(RETRY);
    control.needs(&classes);
    control.on(&snapshots, |queue, change| {
        queue.add(change.key());
        queue.add(ObjectKey::new("", &Snapshot::of(change.object().clone()).content_name()));
    });
    control.on(&contents, |queue, change| {
        let content = Content::of(change.object().clone());
        let snapshot = &content.spec.volume_snapshot_ref;
        if content.is_own() {
            queue.add(ObjectKey::new(&snapshot.namespace, &snapshot.name));
            // A failure is repeated after its back-off, not because it was recorded.
            if !matches!(change, Change::Updated { .. })
                || content.status.error.is_none()
                || content.is_deleted()
            {
                queue.add(change.key());
            }
        }
    });
    let all_contents = contents.store();
    control.on(&context.informers.get::<Node>(), move |queue, change| {
        if !matches!(change, Change::Updated { .. }) {
            let handle = format!("{}/", change.object().metadata().name());
            let is_there = |content: &Content| {
                content.status.snapshot_handle.as_ref().is_some_and(|own| own.starts_with(&handle))
            };
            for content in all_contents.list().into_iter().map(Content::of).filter(is_there) {
                queue.add(ObjectKey::new("", content.object.name()));
            }
        }
    });
    control.queue.add(ObjectKey::new("", CLASS_KEY));
    let failures =
        futures::future::OptionFuture::from(failures::register(context, [&snapshots, &contents, &classes]));
    let controller = Arc::new(Snapshots {
        api: context.client(ACCOUNT),
        clock: context.clock.clone(),
        volumes: Volumes::new(context, &mut control),
        snapshots: snapshots.store(),
        contents: contents.store(),
        classes: classes.store(),
        _informers: informers,
    });
    let running = control.run_async(move |key, _| {
        let this = controller.clone();
        async move { this.sync(&key).await.map_or_else(SyncResult::failed, |()| SyncResult::default()) }
            .boxed()
    });
    futures::future::join(running, failures).map(drop).boxed()
}

/// The handle of a content, whether or not the copy has been made.
fn handle_of(content: &Content) -> Result<Handle, Failure> {
    let (source, uid) = (&content.spec.source, &content.spec.volume_snapshot_ref.uid);
    let text = source.snapshot_handle.as_ref().unwrap_or(&source.volume_handle);
    let handle = Handle::parse(text).map(|handle| match source.snapshot_handle {
        Some(_) => handle,
        None => Handle { name: format!("{DIRECTORY_PREFIX}{uid}"), ..handle },
    });
    let handle = handle.filter(|handle| handle.name.starts_with(DIRECTORY_PREFIX));
    handle.ok_or_else(|| Failure(format!("{text:?} is not the handle of a snapshot")))
}

/// The node and the directory of a handle.
fn location(api: &isopod_client::Client, nodes: &Store<Node>, handle: Handle) -> Result<Directory, Failure> {
    let node = match handle.shared_path() {
        None => handle.node,
        Some(path) => {
            node_sharing(path, nodes.list()).map(|node| node.name().to_owned()).ok_or_else(|| {
                Failure(format!("no node has the shared path {}, or no StorageClass names it", path.path))
            })?
        }
    };
    Ok(Directory { node: Client::new(api, &node, handle.path), name: handle.name })
}

/// The copy behind a snapshot that is ready, and the capacity of its volume.
pub(super) async fn directory(
    api: &isopod_client::Client,
    nodes: &Store<Node>,
    namespace: &str,
    name: &str,
) -> Result<(Directory, Option<u64>), Failure> {
    let failure = |why: &str| Failure(format!("VolumeSnapshot {name:?} {why}"));
    let snapshots = Api::<AnyObject>::namespaced_with(api.clone(), namespace, &resource(SNAPSHOT));
    let snapshot = Snapshot::of(snapshots.get_opt(name).await?.ok_or_else(|| failure("does not exist"))?);
    let contents = Api::<AnyObject>::all_with(api.clone(), &resource(CONTENT));
    let content = contents.get_opt(&snapshot.content_name()).await?.map(Content::of);
    let content = content.filter(|content| content.is_for(&snapshot) && content.status.ready_to_use);
    let content = content.ok_or_else(|| failure("is not ready"))?;
    if !content.is_own() {
        return Err(failure("has another driver"));
    }
    Ok((location(api, nodes, handle_of(&content)?)?, content.status.restore_size.map(i64::unsigned_abs)))
}

struct Snapshots {
    api: isopod_client::Client,
    clock: Arc<dyn Clock>,
    volumes: Volumes,
    snapshots: Store<AnyObject>,
    contents: Store<AnyObject>,
    classes: Store<AnyObject>,
    _informers: Informers,
}

impl Snapshots {
    async fn sync(&self, key: &ObjectKey) -> Result<(), Failure> {
        if key.name() == CLASS_KEY {
            return self.ensure_class().await;
        }
        if let Some(content) = self.contents.get(key).map(Content::of).filter(Content::is_own) {
            let ContentStatus { ready_to_use, error, .. } = &content.status;
            let synced = self.sync_content(&content).await;
            self.report(CONTENT, &content.object, (*ready_to_use, error), synced).await
        } else if let Some(snapshot) =
            self.snapshots.get(key).map(Snapshot::of).filter(|found| !found.is_deleted())
        {
            let SnapshotStatus { ready_to_use, error, .. } = &snapshot.status;
            let synced = self.sync_snapshot(&snapshot).await;
            self.report(SNAPSHOT, &snapshot.object, (*ready_to_use, error), synced).await
        } else {
            Ok(())
        }
    }

    /// Records a failure in the object's status, unless that has it already.
    async fn report(
        &self,
        kind: Kind,
        object: &AnyObject,
        (is_ready, recorded): (bool, &Option<SnapshotError>),
        synced: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let is_new = |why: &&Failure| recorded.as_ref().is_none_or(|error| error.message != why.0);
        if let Some(Failure(why)) = synced.as_ref().err().filter(is_new) {
            let error =
                SnapshotError { message: why.clone(), time: Some(format!("{:.0}", self.clock.now())) };
            self.patch(kind, object, json!({"status": {"readyToUse": is_ready, "error": error}})).await?;
        }
        synced
    }

    fn api(&self, kind: Kind, namespace: Option<&str>) -> Api<AnyObject> {
        match namespace {
            Some(namespace) => Api::namespaced_with(self.api.clone(), namespace, &resource(kind)),
            None => Api::all_with(self.api.clone(), &resource(kind)),
        }
    }

    /// Patches either the status or the rest.
    async fn patch(&self, kind: Kind, object: &AnyObject, mut patch: Value) -> Result<(), Failure> {
        let namespace = Some(object.namespace()).filter(|namespace| !namespace.is_empty());
        let (api, name) = (self.api(kind, namespace), object.name());
        let (options, is_status) = (PatchParams::default(), patch.get("status").is_some());
        patch["metadata"]["uid"] = object.uid().into();
        let patch = Patch::Merge(patch);
        let patched = match is_status {
            true => api.patch_status(name, &options, &patch).await,
            false => api.patch(name, &options, &patch).await,
        };
        match patched {
            Err(error) if !has_code(&error, 404) => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn create(
        &self,
        kind: Kind,
        name: &str,
        mut fields: Value,
        metadata: Value,
    ) -> Result<(), Failure> {
        fields["apiVersion"] = resource(kind).api_version.into();
        fields["kind"] = kind.0.into();
        fields["metadata"] = metadata;
        fields["metadata"]["name"] = name.into();
        let object = AnyObject::from_json(fields);
        match self.api(kind, None).create(&PostParams::default(), &object).await {
            Err(error) if !has_code(&error, 409) => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn classes(&self) -> impl Iterator<Item = Class> {
        self.classes.list().into_iter().map(Class::of)
    }

    async fn ensure_class(&self) -> Result<(), Failure> {
        if self.classes().any(|class| class.is_own()) {
            return Ok(());
        }
        let fields = json!({"driver": LOCAL_PROVISIONER, "deletionPolicy": "Delete"});
        self.create(CLASS, OWN_CLASS, fields, json!({"annotations": {DEFAULT_CLASS: "true"}})).await
    }

    /// Creates the content of a snapshot, or copies its status.
    async fn sync_snapshot(&self, snapshot: &Snapshot) -> Result<(), Failure> {
        let name = snapshot.content_name();
        let Some(content) = self.contents.find("", &name).map(Content::of) else {
            // A snapshot whose content was removed by force is not taken again, as of another time.
            return match snapshot.status.bound_volume_snapshot_content_name {
                None => self.begin(snapshot, &name).await,
                Some(_) => Ok(()),
            };
        };
        if !content.is_own() {
            return Ok(());
        }
        if !content.is_for(snapshot) {
            return Err(Failure(format!("VolumeSnapshotContent {name:?} is for another snapshot")));
        }
        if content.spec.volume_snapshot_ref.uid.is_empty() {
            let binding = json!({"spec": {"volumeSnapshotRef": {"uid": snapshot.object.uid()}}});
            self.patch(CONTENT, &content.object, binding).await?;
        }
        let time =
            content.status.creation_time.and_then(|nanos| Timestamp::from_nanosecond(nanos.into()).ok());
        let size = content.status.restore_size.map(|bytes| Quantity::from_value(bytes, Format::BinarySi));
        let status = SnapshotStatus {
            bound_volume_snapshot_content_name: Some(name),
            ready_to_use: content.status.ready_to_use,
            creation_time: time.map(|time| format!("{time:.0}")),
            restore_size: size.map(|size| size.to_string()),
            error: content.status.error.clone(),
        };
        if status == snapshot.status {
            return Ok(());
        }
        self.patch(SNAPSHOT, &snapshot.object, json!({"status": status})).await
    }

    async fn begin(&self, snapshot: &Snapshot, content: &str) -> Result<(), Failure> {
        let (object, named) = (&snapshot.object, snapshot.spec.volume_snapshot_class_name.as_ref());
        let Some(claim) = &snapshot.spec.source.persistent_volume_claim_name else { return Ok(()) };
        let is_default =
            |class: &Class| class.object.json().metadata().annotations().get(DEFAULT_CLASS) == Some("true");
        let class = match named {
            Some(name) => self.classes.find("", name).map(Class::of),
            None => self.classes().filter(Class::is_own).find(is_default),
        };
        let volume = match (self.volumes.of_claim(object.namespace(), claim), &class) {
            (Ok(volume), _) if is_built_in(&volume) => volume,
            (Ok(_), Some(class)) if named.is_some() && class.is_own() => {
                return Err(Failure(format!("the volume of {claim:?} has another provisioner")));
            }
            (Ok(_), _) => return Ok(()),
            (Err(_), Some(class)) if !class.is_own() => return Ok(()),
            (Err(unbound), _) => return Err(unbound),
        };
        let none = || {
            Failure(format!("the snapshot needs a VolumeSnapshotClass with the driver {LOCAL_PROVISIONER}"))
        };
        let class = class.filter(Class::is_own).ok_or_else(none)?;
        let node = node_of(&self.volumes.nodes, &self.volumes.pods, &volume)?;
        let handle =
            Handle { node, name: volume.name().to_owned(), path: ClassPath::of_volume(&volume) }.to_string();
        let spec = json!({
            "driver": LOCAL_PROVISIONER,
            "deletionPolicy": class.deletion_policy,
            "volumeSnapshotClassName": class.object.name(),
            "sourceVolumeMode": "Filesystem",
            "source": {"volumeHandle": handle},
            "volumeSnapshotRef": {
                "apiVersion": resource(SNAPSHOT).api_version, "kind": SNAPSHOT.0,
                "namespace": object.namespace(), "name": object.name(), "uid": object.uid(),
            },
        });
        self.create(CONTENT, content, json!({"spec": spec}), json!({"finalizers": [FINALIZER]})).await
    }

    /// Makes the copy, or removes it after its snapshot.
    async fn sync_content(&self, content: &Content) -> Result<(), Failure> {
        let (is_released, removes) =
            (self.is_released(content).await?, content.spec.deletion_policy == "Delete");
        if content.is_deleted() && (is_released || content.spec.volume_snapshot_ref.uid.is_empty()) {
            // The directories of a deleted node count as removed.
            let handle = handle_of(content).ok().filter(|_| removes);
            let copy = handle.map(|handle| location(&self.api, &self.volumes.nodes, handle)).transpose()?;
            if let Some(copy) = copy.filter(|copy| self.volumes.nodes.find("", copy.node.node()).is_some()) {
                copy.node.remove(&copy.name).await?;
            }
            return self.set_finalizer(&content.object, false).await;
        }
        if is_released && removes {
            return match self.api(CONTENT, None).delete(content.object.name(), &DeleteParams::default()).await
            {
                Err(error) if !has_code(&error, 404) => Err(error.into()),
                _ => Ok(()),
            };
        }
        if !content.is_deleted() {
            self.set_finalizer(&content.object, true).await?;
        }
        if content.status.creation_time.is_some() {
            return self.follow_node(content).await;
        }
        if content.status.ready_to_use {
            return Ok(());
        }
        let (handle, begun) = (handle_of(content)?, self.clock.now());
        let volume =
            Handle::parse(&content.spec.source.volume_handle).and_then(|own| self.volumes.named(&own.name));
        let (snapshot_handle, is_shared) = (handle.to_string(), handle.shared_path().is_some());
        let mut copy = location(&self.api, &self.volumes.nodes, handle)?;
        if let Some(volume) = volume.as_ref().filter(|_| is_shared) {
            let node = node_of(&self.volumes.nodes, &self.volumes.pods, volume)?;
            copy.node = Client::new(&self.api, &node, copy.node.path().cloned());
        }
        let make = async {
            if let Some(volume) = &volume {
                copy.node
                    .copy(
                        volume.metadata().name(),
                        &CopyOptions {
                            to: copy.name.clone(),
                            to_path: copy.node.path().cloned(),
                            capacity_bytes: None,
                        },
                    )
                    .await?;
            }
            Ok(copy.node.has(&copy.name).await?)
        };
        let make = self.volumes.cooldowns.attempt(&copy.name, make);
        if !while_ready(&self.volumes.nodes, &[copy.node.node()], make).await? {
            return Err(Failure(format!(
                "node {} has neither the snapshot nor its volume",
                copy.node.node()
            )));
        }
        let status = ContentStatus {
            snapshot_handle: Some(snapshot_handle),
            ready_to_use: true,
            creation_time: begun.as_nanosecond().try_into().ok(),
            restore_size: volume.and_then(|volume| capacity_bytes(&volume)?.try_into().ok()),
            error: None,
        };
        self.patch(CONTENT, &content.object, json!({"status": status})).await
    }

    /// A copy that was made is ready to use while its node exists. It is never made again, as of another time.
    async fn follow_node(&self, content: &Content) -> Result<(), Failure> {
        let handle = handle_of(content)?;
        if handle.shared_path().is_some() {
            return Ok(());
        }
        let copy = location(&self.api, &self.volumes.nodes, handle)?;
        let status = match (self.volumes.nodes.find("", copy.node.node()), content.status.ready_to_use) {
            (None, true) => {
                let message = format!("node {}, which has the snapshot, is deleted", copy.node.node());
                json!({"readyToUse": false, "error": SnapshotError { message, time: Some(format!("{:.0}", self.clock.now())) }})
            }
            (Some(_), false) if copy.node.has(&copy.name).await? => {
                json!({"readyToUse": true, "error": null})
            }
            _ => return Ok(()),
        };
        self.patch(CONTENT, &content.object, json!({"status": status})).await
    }

    /// Whether the snapshot that the content was bound to is deleted. The cache may not have a new one yet.
    async fn is_released(&self, content: &Content) -> Result<bool, Failure> {
        let named = &content.spec.volume_snapshot_ref;
        let holds = |snapshot: Snapshot| content.is_for(&snapshot) && !snapshot.is_deleted();
        if named.uid.is_empty()
            || self.snapshots.find(&named.namespace, &named.name).map(Snapshot::of).is_some_and(holds)
        {
            return Ok(false);
        }
        let live = self.api(SNAPSHOT, Some(&named.namespace)).get_opt(&named.name).await?;
        Ok(!live.map(Snapshot::of).is_some_and(holds))
    }

    async fn set_finalizer(&self, content: &AnyObject, is_present: bool) -> Result<(), Failure> {
        let all = content.json().metadata().finalizers();
        if all.iter().any(|finalizer| finalizer == FINALIZER) == is_present {
            return Ok(());
        }
        let list: Vec<&str> =
            all.iter().filter(|other| *other != FINALIZER).chain(is_present.then_some(FINALIZER)).collect();
        let metadata = json!({"resourceVersion": content.resource_version(), "finalizers": list});
        self.patch(CONTENT, content, json!({"metadata": metadata})).await
    }
}
