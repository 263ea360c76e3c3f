//! Restores one namespace into a running cluster: the volumes first, and then the objects that do not exist.
//!
//! The name of a new volume follows from the backup, the namespace and the claim, so that an interrupted restore finds
//! its own work again.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use isopod_api::keys::{BACKUP_ERROR, DIRECTORY, LAST_BACKUP, MOVE};
use isopod_api::local_directory::DirectoryState;
use isopod_cli::output::{format_error, list, size};
use isopod_client::api_error::has_code;
use isopod_local_volume::messages::ReceiveOptions;
use isopod_local_volume::moves::capacity_bytes;
use isopod_local_volume::pipe;
use isopod_repository::{Backup, Repository, Saved};
use isopod_rules::local_volumes::VolumeRoot;
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume};
use kube::ResourceExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::contents::{Entry, OBJECTS, Work, first_cause, send};
use super::objects::{self, Line, collection, get, request, text};
use super::restore::Flags;
use super::sanitize;
use crate::cluster::{self, Cluster, takes_volumes, while_alive};
use crate::wait;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";

struct Restore<'a> {
    cluster: &'a Cluster,
    repository: &'a Repository,
    backup: &'a Backup,
    /// The namespace that is written.
    name: &'a str,
    uid: String,
}

pub(super) fn restore(
    cluster: &Cluster,
    repository: &Repository,
    backup: &Backup,
    old_name: &str,
    flags: &Flags,
    data_dir: &Path,
) -> Result<()> {
    let work = Work::lock(data_dir)?;
    let manifest = work.fetch(repository, backup)?;
    let (namespace, mut lines) =
        objects::read(&work.files().join(OBJECTS), old_name).context("failed to read the objects")?;
    let namespace =
        namespace.with_context(|| format!("backup {} has no namespace {old_name}", backup.name))?;
    ensure!(
        manifest.unlisted.is_empty() || flags.allow_partial,
        "backup {} lacks the objects of {}: name another, or pass --allow-partial",
        backup.name,
        list(&manifest.unlisted)
    );
    let left_out: Vec<Line> = lines.extract_if(.., |line| sanitize::is_left_out(line)).collect();
    lines.sort_by_key(sanitize::rank);
    let is_claim = |line: &Line, name: &str| {
        sanitize::kind(line) == ("", CLAIMS) && line.object["metadata"]["name"] == name
    };
    let mut entries: Vec<&Entry> =
        manifest.volumes.iter().filter(|entry| entry.namespace == old_name).collect();
    entries.retain(|entry| {
        let [is_wanted, is_ephemeral] =
            [&lines, &left_out].map(|lines| lines.iter().any(|line| is_claim(line, &entry.claim)));
        if !is_wanted && !is_ephemeral {
            eprintln!(
                "warning: {} is not restored: its claim is newer than the backup's objects",
                entry.label()
            );
        }
        is_wanted
    });
    flags.require_volumes(backup, &entries)?;
    let nodes = cluster.nodes()?;
    let places = place(&entries, &nodes, flags.to.as_deref())?;
    let name = flags.new_name.as_deref().unwrap_or(old_name);
    let (uid, is_new) = ensure_namespace(&cluster.api, namespace, name)?;
    let restore = Restore { cluster, repository, backup, name, uid };

    let (mut wanted, mut existing) = (Vec::new(), Vec::new());
    for (entry, saved) in entries.iter().filter_map(|entry| Some((*entry, entry.saved(backup)?))) {
        match restore.volume_name(entry, places[entry.node.as_str()])? {
            Some(volume) => wanted.push((entry, saved, volume)),
            None => existing.push(entry.claim.as_str()),
        }
    }
    ensure!(
        existing.is_empty() || flags.skip_existing,
        "namespace {name} has the claims {}, which are never overwritten: restore with --as NAME, delete them, or \
         pass --skip-existing",
        list(&existing)
    );
    existing.iter().for_each(|claim| println!("{name}/{claim}: exists, not restored"));
    // `None` for a volume that had no files.
    let mut volumes: BTreeMap<&str, Option<String>> =
        entries.iter().filter(|entry| entry.is_unused).map(|entry| (entry.claim.as_str(), None)).collect();
    for (entry, saved, volume) in wanted {
        restore.volume(entry, saved, &volume, places[entry.node.as_str()]).with_context(|| entry.label())?;
        volumes.insert(&entry.claim, Some(volume));
    }
    restore.objects(&lines, &volumes, is_new)
}

/// The new node for the volumes of each old one. Those of a pod therefore stay together.
fn place<'a>(
    entries: &[&'a Entry],
    nodes: &'a [Node],
    named: Option<&str>,
) -> Result<BTreeMap<&'a str, &'a Node>> {
    let usable: Vec<&Node> = nodes.iter().filter(|node| takes_volumes(node)).collect();
    let find = |name: &str| usable.iter().find(|node| node.name_any() == name).copied();
    let named = named
        .map(|name| find(name).with_context(|| format!("--to: {name} is not a Ready, schedulable node")));
    let (named, mut places) = (named.transpose()?, BTreeMap::new());
    let is_untainted =
        |node: &&&Node| node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).is_none_or(Vec::is_empty);
    let mut others = usable.iter().filter(is_untainted).cycle();
    for entry in entries {
        if !places.contains_key(entry.node.as_str()) {
            let node = named.or_else(|| find(&entry.node)).or_else(|| others.next().copied());
            places.insert(
                entry.node.as_str(),
                node.context("no node can take the volumes: name one with --to")?,
            );
        }
    }
    Ok(places)
}

/// Returns its UID, and whether it is new.
fn ensure_namespace(api: &kube::Client, mut saved: Value, name: &str) -> Result<(String, bool)> {
    if let Some(found) = get(api, &format!("/api/v1/namespaces/{name}"))? {
        ensure!(found["metadata"]["deletionTimestamp"].is_null(), "namespace {name} is still being deleted");
        return Ok((text(&found["metadata"]["uid"]).to_owned(), false));
    }
    sanitize::bare_metadata(&mut saved);
    saved["metadata"]["name"] = name.into();
    let created =
        request(api, "POST", "/api/v1/namespaces", &saved).context("failed to create the namespace")?;
    Ok((text(&created["metadata"]["uid"]).to_owned(), true))
}

impl Restore<'_> {
    /// The name for a claim's volume; `None` if the claim exists with another.
    fn volume_name(&self, entry: &Entry, node: &Node) -> Result<Option<String>> {
        let api = &self.cluster.api;
        let claim = get(api, &format!("{}/{}", collection("v1", Some(self.name), CLAIMS), entry.claim))?;
        for attempt in 0_u64.. {
            let hash = Sha256::digest(format!("{} {} {} {attempt}", self.backup.name, self.uid, entry.claim));
            let name = format!("pvc-{hash:.32x}");
            if claim.as_ref().is_some_and(|claim| claim["spec"]["volumeName"] == name.as_str()) {
                return Ok(Some(name));
            }
            // One that an earlier claim has used no longer has the backup's files.
            let volume = get(api, &format!("{VOLUMES}/{name}"))?;
            let is_waiting = |volume: &Value| {
                volume["spec"]["claimRef"].is_object() && volume["spec"]["claimRef"]["uid"].is_null()
            };
            let is_free = match &volume {
                Some(volume) => is_waiting(volume),
                None => !wait(cluster::state(&self.cluster.node(&node.name_any()), &name, None))?.was_mounted,
            };
            if is_free {
                return Ok(claim.is_none().then_some(name));
            }
        }
        unreachable!("there are names enough")
    }

    /// Sends the files to the node, and then creates the PersistentVolume.
    fn volume(&self, entry: &Entry, saved: &Saved, name: &str, node: &Node) -> Result<()> {
        let label = format!("{}/{}", self.name, entry.claim);
        if get(&self.cluster.api, &format!("{VOLUMES}/{name}"))?.is_some() {
            println!("{label}: an earlier run has restored it");
            return Ok(());
        }
        let kubelet = self.cluster.node(&node.name_any());
        let state = wait(cluster::state(&kubelet, name, Some(saved.digest())))?;
        if !state.exists {
            let options = ReceiveOptions {
                transfer: saved.digest(),
                capacity_bytes: capacity_bytes(&entry.object),
                commits: true,
            };
            let (writer, body) = pipe::writer();
            let (is_committed, _) = std::thread::scope(|scope| {
                let sending =
                    scope.spawn(|| send(self.repository, saved, state.durable_items, writer, &label));
                let received = wait(while_alive(&kubelet, name, kubelet.receive(name, &options, body)));
                first_cause(sending.join().expect("no panic"), received)
            })?;
            ensure!(is_committed, "node {} did not get all files", kubelet.node());
        }
        let mut volume = PersistentVolume { status: None, ..entry.object.clone() };
        let mut annotations = std::mem::take(volume.annotations_mut());
        annotations.retain(|key, _| ![MOVE, BACKUP_ERROR, LAST_BACKUP].contains(&key.as_str()));
        annotations.insert(DIRECTORY.to_owned(), DirectoryState::Created.as_str().to_owned());
        volume.metadata = serde_json::from_value(
            json!({"name": name, "labels": volume.labels(), "annotations": annotations}),
        )?;
        let (namespace, claim) = (Some(self.name.to_owned()), Some(entry.claim.clone()));
        volume.spec.get_or_insert_default().claim_ref =
            Some(ObjectReference { namespace, name: claim, ..Default::default() });
        VolumeRoot::of(node).context("the node keeps no volumes")?.assign(&mut volume);
        request(&self.cluster.api, "POST", VOLUMES, &serde_json::to_value(&volume)?)
            .context("failed to create its volume")?;
        println!("{label}: {} on {}", size(saved.bytes()), kubelet.node());
        Ok(())
    }

    fn objects(&self, lines: &[Line], volumes: &BTreeMap<&str, Option<String>>, is_new: bool) -> Result<()> {
        let (api, mut uids, mut created, mut failed) = (&self.cluster.api, HashMap::new(), Vec::new(), 0);
        for line in lines {
            let (mut object, metadata) = (sanitize::fresh(line, self.name), &line.object["metadata"]);
            let (name, all) = (
                text(&metadata["name"]),
                collection(text(&object["apiVersion"]), Some(self.name), &line.resource),
            );
            let path = format!(
                "{all}/{}",
                url::form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>().replace('+', "%20")
            );
            let is_claim = sanitize::kind(line) == ("", CLAIMS);
            let volume = volumes.get(name).filter(|_| is_claim);
            if let Some(volume) = volume {
                object["spec"]["volumeName"] = json!(volume);
            }
            let written = match get(api, &path)? {
                // A controller was quicker.
                Some(_) if is_new && sanitize::kind(line) == ("", "serviceaccounts") => {
                    request(api, "PATCH", &path, &object)
                }
                Some(found) => {
                    if let Some(Some(volume)) =
                        volume.filter(|_| found["spec"]["volumeName"] != object["spec"]["volumeName"])
                    {
                        bail!(
                            "claim {name} was created meanwhile, and may not have the restored volume {volume}"
                        );
                    }
                    uids.insert(text(&metadata["uid"]), found["metadata"]["uid"].clone());
                    continue;
                }
                None => request(api, "POST", &all, &object).or_else(|error| match sanitize::kind(line) {
                    ("", "serviceaccounts") if has_code(&error, 409) => request(api, "PATCH", &path, &object),
                    _ => Err(error),
                }),
            };
            match written {
                Ok(written) => {
                    if is_claim && volume.is_none() && object["spec"]["volumeName"].is_string() {
                        eprintln!(
                            "warning: the backup has no files of claim {name}, which waits for its old volume"
                        );
                    }
                    uids.insert(text(&metadata["uid"]), written["metadata"]["uid"].clone());
                    created.push((path, &metadata["ownerReferences"]));
                }
                // Its controller would create it with an empty volume.
                Err(error) if volume.is_some() => {
                    return Err(error).context(format!("failed to create claim {name}"));
                }
                Err(error) => {
                    eprintln!(
                        "failed to create {} {name}: {}",
                        text(&object["kind"]),
                        format_error(&error.into())
                    );
                    failed += 1;
                }
            }
        }
        for (path, owners) in &created {
            let renewed = |owner: &Value| {
                let mut owner = owner.clone();
                owner["uid"] = uids.get(text(&owner["uid"]))?.clone();
                Some(owner)
            };
            let owners: Vec<Value> = owners.as_array().into_iter().flatten().filter_map(renewed).collect();
            if !owners.is_empty() {
                match request(api, "PATCH", path, &json!({"metadata": {"ownerReferences": owners}})) {
                    Err(error) if !has_code(&error, 404) => {
                        return Err(error).context(format!("failed to set the owners of {path}"));
                    }
                    _ => {}
                }
            }
        }
        let (kept, created) = (lines.len() - created.len() - failed, created.len());
        println!(
            "restored {} to namespace {}: created {created} objects, kept {kept} that exist",
            self.backup.name, self.name
        );
        if failed > 0 {
            bail!("{failed} objects were refused: run the restore again once the cause is fixed");
        }
        Ok(())
    }
}
