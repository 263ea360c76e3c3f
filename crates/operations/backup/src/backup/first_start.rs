//! What a restore leaves for the server's next start, since the objects can be changed only through the API server: the
//! volumes get this node, and the nodes that are gone are removed with their pods.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use futures::future::BoxFuture;
use isopod_api::keys::{BACKUP_ERROR, LOCAL_PROVISIONER};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, PersistentVolume, Pod};
use isopod_api::view::{AnyObject, View};
use isopod_backoff::Exponential;
use isopod_cli::output::format_error;
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_rules::local_volumes::{ClassPath, LOCAL_VOLUME_DIR, VolumeRoot, is_shared};
use isopod_rules::pod::is_terminal;
use jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde::{Deserialize, Serialize};

use super::upload;
use crate::workloads::{has_controller, is_placed};
use crate::{objects, sanitize};

/// The record in the data directory while the restore runs.
const UNFINISHED: &str = "backup-restore-unfinished.json";
/// The same from then until the server has acted on it.
const FINISHED: &str = "backup-restored.json";
const RETRY: Exponential = Exponential::new(Duration::from_millis(100), Duration::from_secs(60));
/// The node needs a moment to register, which is no reason for a warning.
const QUIET_TRIES: u32 = 8;

/// A restore of a whole cluster.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Restored {
    pub(super) backup: String,
    /// When that began.
    #[serde(default)]
    pub(super) time: Option<Timestamp>,
    /// The PersistentVolumes whose directories it has put here.
    pub(super) volumes: Vec<String>,
    /// Those that had none yet.
    pub(super) unused_volumes: Vec<String>,
    /// Whether the original cluster may still use the shared directories.
    #[serde(default)]
    pub(super) leaves_shared_files: bool,
    /// The Nodes that are gone, unless the server has one of these names.
    pub(super) departed: Vec<String>,
    /// Their pods that have no controller, and are still to be created again.
    pub(super) pods: Vec<Pod>,
}

/// Reads a JSON file of the data directory, unless it is missing.
pub(super) fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(read
            .map_err(anyhow::Error::from)
            .and_then(|text| Ok(serde_json::from_slice(&text)?))
            .with_context(|| format!("failed to read {}", path.display()))?),
    }
}

impl Restored {
    pub(super) fn unfinished(data_dir: &Path) -> Result<Option<Self>> {
        read(&data_dir.join(UNFINISHED))
    }

    pub(super) fn begin(&self, data_dir: &Path) -> Result<()> {
        Ok(isopod_pki::write_private(&data_dir.join(UNFINISHED), &serde_json::to_vec_pretty(self)?)?)
    }

    pub(super) fn finish(data_dir: &Path) -> io::Result<()> {
        fs::rename(data_dir.join(UNFINISHED), data_dir.join(FINISHED))?;
        fs::File::open(data_dir)?.sync_all()
    }

    /// Each step is struck from the record once it is done, since a repetition would undo what users have done since.
    async fn apply(mut self, api: &Client, node: &str, data_dir: &Path) -> Result<()> {
        let path = data_dir.join(FINISHED);
        let save = |left: &Self| -> Result<()> {
            Ok(isopod_pki::write_private(&path, &serde_json::to_vec_pretty(left)?)?)
        };
        let nodes = Api::<Node>::all(api.clone());
        if !self.volumes.is_empty() || !self.unused_volumes.is_empty() {
            let root = upload::root_of(&nodes.get(node).await?)?;
            // The Node may still be as the old machine had it.
            let root =
                VolumeRoot { directory: data_dir.join(LOCAL_VOLUME_DIR).display().to_string(), ..root };
            self.assign_volumes(api, &root).await?;
        }
        if self.leaves_shared_files {
            retain_shared_files(api).await?;
        }
        (self.volumes, self.unused_volumes, self.leaves_shared_files) = Default::default();
        forget_backup_errors(api).await?;
        self.departed.retain(|name| name != node);
        save(&self)?;
        while let Some(name) = self.departed.last().cloned() {
            // First, so that the scheduler places nothing more there.
            unless_gone(nodes.delete(&name, &DeleteParams::default()).await)?;
            let there = ListParams::default().fields(&format!("spec.nodeName={name}"));
            let pods = Api::<Pod>::all(api.clone()).list(&there).await?.items;
            for pod in pods.iter().filter(|pod| is_bare(pod)) {
                self.pods.push(sanitize::unscheduled(pod));
            }
            self.departed.pop();
            save(&self)?;
            for pod in &pods {
                // The pod garbage collector deletes what is left, a minute later.
                let _ =
                    pods_beside(api, pod).delete(pod.name(), &DeleteParams::default().grace_period(0)).await;
            }
        }
        let mut failure = None;
        for pod in std::mem::take(&mut self.pods) {
            if let Err(error) = create_again(api, &pod).await {
                failure = Some(error.context(format!("failed to create pod {} again", pod.name())));
                self.pods.push(pod);
            }
        }
        match failure {
            Some(error) => save(&self).and(Err(error)),
            None => Ok(fs::remove_file(&path)?),
        }
    }

    async fn assign_volumes(&self, api: &Client, root: &VolumeRoot) -> Result<()> {
        let volumes = Api::<PersistentVolume>::all(api.clone());
        for name in self.volumes.iter().chain(&self.unused_volumes) {
            let Some(mut volume) = volumes.get_opt(name).await? else { continue };
            if is_shared(&volume) {
                ClassPath::record(None, &mut volume);
            }
            upload::assign(&mut volume, root, self.volumes.contains(name), self.time);
            unless_gone(volumes.replace(name, &PostParams::default(), &volume).await)?;
        }
        Ok(())
    }
}

/// The backup has no files of VolumeSnapshots and skipped volumes, so these still name the original cluster's directories.
async fn retain_shared_files(api: &Client) -> Result<()> {
    let volumes = Api::<PersistentVolume>::all(api.clone());
    let patch = Patch::Merge(isopod_api::json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
    for volume in volumes.list(&ListParams::default()).await?.items.iter().filter(|volume| is_shared(volume))
    {
        unless_gone(volumes.patch(volume.name(), &PatchParams::default(), &patch).await)?;
    }
    let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotContent");
    let contents = Api::<AnyObject>::all_with(api.clone(), &ApiResource::from_gvk(&kind));
    let all = match contents.list(&ListParams::default()).await {
        Err(error) if has_code(&error, 404) => return Ok(()),
        list => list?.items,
    };
    let patch = Patch::Merge(isopod_api::json!({"spec": {"deletionPolicy": "Retain"}}));
    for content in &all {
        let spec = &content.json()["spec"];
        // The handle of a shared path has a star in the place of the node.
        let is_on_all_nodes = |handle: &str| objects::text(&spec["source"][handle]).starts_with("*/");
        if spec["driver"] == LOCAL_PROVISIONER
            && ["volumeHandle", "snapshotHandle"].into_iter().any(is_on_all_nodes)
        {
            unless_gone(contents.patch(content.name(), &PatchParams::default(), &patch).await)?;
        }
    }
    Ok(())
}

/// The store's snapshot precedes the volumes, so it has the errors of the backup before. Assigning a volume removes them, but
/// a shared one is not assigned.
async fn forget_backup_errors(api: &Client) -> Result<()> {
    let volumes = Api::<PersistentVolume>::all(api.clone());
    let patch = Patch::Merge(isopod_api::json!({"metadata": {"annotations": {BACKUP_ERROR: null}}}));
    for volume in volumes.list(&ListParams::default()).await?.items.iter().filter(|volume| is_shared(volume))
    {
        unless_gone(volumes.patch(volume.name(), &PatchParams::default(), &patch).await)?;
    }
    Ok(())
}

fn unless_gone<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    result.map(drop).or_else(|error| if has_code(&error, 404) { Ok(()) } else { Err(error) })
}

/// Whether a pod should run, and has no controller that would create it again.
fn is_bare(pod: &Pod) -> bool {
    !has_controller(pod) && !is_terminal(pod) && !pod.metadata().is_deleting()
}

fn pods_beside(api: &Client, pod: &Pod) -> Api<Pod> {
    Api::namespaced(api.clone(), pod.namespace())
}

/// Succeeds too if someone else has created it, or has deleted its namespace.
async fn create_again(api: &Client, pod: &Pod) -> Result<()> {
    let pods = pods_beside(api, pod);
    let Some(found) = pods.get_opt(pod.name()).await? else {
        return Ok(unless_gone(pods.create(&PostParams::default(), pod).await)?);
    };
    let has_node = !is_placed(&found)
        || Api::<Node>::all(api.clone()).get_opt(found.spec().node_name()).await?.is_some();
    ensure!(has_node && !found.metadata().is_deleting(), "the old one is still there");
    Ok(())
}

/// Keeps a server from starting with some of its volumes.
pub fn refuse_unfinished(data_dir: &Path) -> Result<()> {
    let path = data_dir.join(UNFINISHED);
    ensure!(
        !path.exists(),
        "restoring a backup was interrupted: run the restore again, or abandon it by removing {}",
        path.display()
    );
    Ok(())
}

/// Finishes a restore, if there was one. `node` is the server's.
pub fn run(api: Client, node: String, data_dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        for tries in 0.. {
            let applied = match read::<Restored>(&data_dir.join(FINISHED)) {
                Ok(None) => return,
                Ok(Some(restored)) => restored.apply(&api, &node, &data_dir).await,
                Err(error) => Err(error),
            };
            let Err(error) = applied else {
                return tracing::info!("finished the restore of a backup");
            };
            if tries >= QUIET_TRIES {
                tracing::warn!(error = format_error(&error), "failed to finish the restore of a backup");
            }
            tokio::time::sleep(RETRY.delay(tries)).await;
        }
    })
}
