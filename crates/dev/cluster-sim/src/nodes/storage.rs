//! The controller side of the CSI driver, as external-provisioner and external-attacher behave.
//!
//! It has no state but the API's objects, and reconciles all of them after any change. Each write is a creation under a
//! fixed name or is conditional on the version that was read, so stale caches, lost responses and restores do no harm.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::identity::{GROUP_MASTERS, UserInfo};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, PersistentVolumeReclaimPolicy,
};
use isopod_api::view::storage::{CSIDriver, StorageClass, VolumeAttachment, VolumeBindingMode};
use isopod_api::{Value, json};
use isopod_client::{Api, Client, Informers, Store};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use rand::Rng;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{CLASS_IMMEDIATE, CLASS_ZONAL, DRIVER, ZONE_LABEL};
use crate::cluster::Process;

const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const FINALIZER: &str = "external-attacher/csi-sim-example";
/// The longest time until the driver reacts to a change.
const REACTION_MILLIS_MAX: u64 = 500;
const RETRY: Duration = Duration::from_secs(5);
/// Ends a pass whose request gets no response.
const PASS_TIMEOUT: Duration = Duration::from_secs(30);

struct Driver {
    client: Client,
    drivers: Store<CSIDriver>,
    classes: Store<StorageClass>,
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    attachments: Store<VolumeAttachment>,
}

/// Runs the driver until it is dropped.
pub(super) async fn run(process: Process) {
    let client = process.client(UserInfo::authenticated(DRIVER, &[GROUP_MASTERS]));
    let (stop, changed) = (CancellationToken::new(), Arc::new(Notify::new()));
    let informers = Informers::new(client.clone(), stop.clone());
    let _stop = stop.drop_guard();
    let driver = Driver {
        client,
        drivers: follow(&informers, &changed).await,
        classes: follow(&informers, &changed).await,
        claims: follow(&informers, &changed).await,
        volumes: follow(&informers, &changed).await,
        attachments: follow(&informers, &changed).await,
    };
    loop {
        if timeout(PASS_TIMEOUT, driver.reconcile()).await == Ok(true) {
            changed.notified().await;
        } else {
            let _ = timeout(RETRY, changed.notified()).await;
        }
        let millis = rand::rng().random_range(10..=REACTION_MILLIS_MAX);
        sleep(Duration::from_millis(millis)).await;
    }
}

async fn follow<K: BuiltInKind>(informers: &Informers, changed: &Arc<Notify>) -> Store<K> {
    let (informer, changed) = (informers.get::<K>(), changed.clone());
    informer.on_change(move |_| changed.notify_one());
    informer.wait_synced().await;
    informer.store()
}

/// A patch of the metadata that applies only to this version of the object.
fn conditional(object: &impl ApiObject, field: &str, value: Value) -> Patch<Value> {
    Patch::Merge(
        json!({"metadata": {"uid": object.uid(), "resourceVersion": object.resource_version(), field: value}}),
    )
}

fn new_volume(name: &str, claim: &PersistentVolumeClaim, class: &StorageClass, zone: Option<&str>) -> Value {
    let wanted = &claim.json()["spec"];
    let affinity = zone.map(|zone| {
        let in_zone = json!({"key": ZONE_LABEL, "operator": "In", "values": [zone]});
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [in_zone]}]}})
    });
    let volume = json!({
        "metadata": {"name": name, "annotations": {PROVISIONED_BY: DRIVER}},
        "spec": {
            "accessModes": wanted["accessModes"],
            "capacity": {"storage": wanted["resources"]["requests"]["storage"]},
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": claim.namespace(), "name": claim.name(), "uid": claim.uid(),
            },
            "csi": {"driver": DRIVER, "volumeHandle": name},
            "nodeAffinity": affinity,
            "persistentVolumeReclaimPolicy": class.json()["reclaimPolicy"],
            "storageClassName": class.name(),
            "volumeMode": wanted["volumeMode"],
        },
    });
    volume.without_nulls()
}

impl Driver {
    fn api<K: BuiltInKind>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    /// Returns whether all requests succeeded.
    async fn reconcile(&self) -> bool {
        let mut is_done = self.install().await.is_ok();
        for claim in self.claims.list() {
            is_done &= self.provision(&claim).await.is_ok();
        }
        for attachment in self.attachments.list().iter().filter(|it| it.spec().attacher() == DRIVER) {
            is_done &= self.attach_or_detach(attachment).await.is_ok();
        }
        for volume in self.volumes.list().iter().filter(|it| it.spec().csi().driver() == DRIVER) {
            is_done &= self.reclaim(volume).await.is_ok();
        }
        is_done
    }

    async fn ensure<K: BuiltInKind>(&self, known: &Store<K>, object: Value) -> kube::Result<()> {
        let mut object = K::of(&object).clone();
        if known.find("", object.name()).is_none() {
            object.complete_type();
            self.api().create(&PostParams::default(), &object).await?;
        }
        Ok(())
    }

    async fn install(&self) -> kube::Result<()> {
        let spec = json!({"attachRequired": true, "fsGroupPolicy": "None"});
        self.ensure(&self.drivers, json!({"metadata": {"name": DRIVER}, "spec": spec})).await?;
        for (name, mode) in [(CLASS_IMMEDIATE, "Immediate"), (CLASS_ZONAL, "WaitForFirstConsumer")] {
            let class = json!({"metadata": {"name": name}, "provisioner": DRIVER, "volumeBindingMode": mode});
            self.ensure(&self.classes, class).await?;
        }
        Ok(())
    }

    async fn provision(&self, claim: &PersistentVolumeClaim) -> kube::Result<()> {
        let (name, annotations) = (format!("pvc-{}", claim.uid()), claim.metadata().annotations());
        let is_wanted = annotations.get(PROVISIONER) == Some(DRIVER)
            && claim.spec().volume_name().is_empty()
            && !claim.metadata().is_deleting()
            && self.volumes.find("", &name).is_none();
        let class = self.classes.find("", claim.spec().storage_class_name().unwrap_or_default());
        let Some(class) = class.filter(|_| is_wanted) else { return Ok(()) };
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), claim.namespace());
        // The volume of a deleted claim would be provisioned and reclaimed for as long as the cache is stale.
        if claims.get(claim.name()).await?.uid() != claim.uid() {
            return Ok(());
        }
        let mut zone = None;
        if class.volume_binding_mode() == VolumeBindingMode::WaitForFirstConsumer {
            let Some(selected) = annotations.get(SELECTED_NODE) else { return Ok(()) };
            let Some(node) = self.api::<Node>().get_opt(selected).await? else {
                // This asks the scheduler to choose again.
                let patch = conditional(claim, "annotations", json!({SELECTED_NODE: null}));
                return claims.patch(claim.name(), &PatchParams::default(), &patch).await.map(drop);
            };
            zone = node.metadata().labels().get(ZONE_LABEL).map(str::to_owned);
        }
        self.ensure(&self.volumes, new_volume(&name, claim, &class, zone.as_deref())).await
    }

    async fn attach_or_detach(&self, attachment: &VolumeAttachment) -> kube::Result<()> {
        let (api, name, params) = (self.api::<VolumeAttachment>(), attachment.name(), PatchParams::default());
        let is_wanted = !attachment.metadata().is_deleting();
        let mut finalizers = attachment.metadata().finalizers().to_strings();
        let is_held = finalizers.iter().any(|finalizer| finalizer == FINALIZER);
        // One step for each pass: the change causes the next.
        if is_held && attachment.status().attached() != is_wanted {
            let metadata = json!({"resourceVersion": attachment.resource_version()});
            let patch = Patch::Merge(json!({"metadata": metadata, "status": {"attached": is_wanted}}));
            api.patch_status(name, &params, &patch).await?;
        } else if is_held != is_wanted {
            finalizers.retain(|finalizer| finalizer != FINALIZER);
            finalizers.extend(is_wanted.then(|| FINALIZER.to_owned()));
            api.patch(name, &params, &conditional(attachment, "finalizers", json!(finalizers))).await?;
        }
        Ok(())
    }

    async fn reclaim(&self, volume: &PersistentVolume) -> kube::Result<()> {
        let attaches_it =
            |it: &Arc<VolumeAttachment>| it.spec().source().persistent_volume_name() == Some(volume.name());
        if volume.status().phase() == PersistentVolumePhase::Released
            && volume.spec().persistent_volume_reclaim_policy() == PersistentVolumeReclaimPolicy::Delete
            && !volume.metadata().is_deleting()
            && !self.attachments.list().iter().any(attaches_it)
        {
            let (uid, resource_version) =
                (Some(volume.uid().to_owned()), Some(volume.resource_version().to_owned()));
            let params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
            self.api::<PersistentVolume>().delete(volume.name(), &params).await?;
        }
        Ok(())
    }
}
