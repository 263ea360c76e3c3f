//! `isopod volume move`: checks a move, asks the provisioner for it, and follows it. It goes on if the command ends.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{ArgGroup, Args};
use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, PersistentVolume, Pod, PodPhase};
use isopod_api::view::storage::StorageClass;
use isopod_cli::output::{format_error, list, size};
use isopod_client::Api;
use isopod_client::api_error::has_code;
use isopod_installation::process::pause;
use isopod_local_volume::messages::{CheckOptions, ReplaceOptions, StateOptions};
use isopod_local_volume::moves::{Paths, Phase};
use isopod_local_volume::{Client, Move};
use isopod_rules::local_volumes::ClassPath;
use isopod_rules::node::rejects_writes;
use isopod_rules::pod::phase;
use kube::api::PostParams;
use serde_json::json;
use tempfile::TempPath;

use crate::cluster::{Cluster, Volume, placement_groups, while_alive};
use crate::placement::Planner;
use crate::progress::Progress;
use crate::workloads::{has_controller, is_live, is_placed};
use crate::{namespace_name, now, objects, sanitize, wait};

const POLL: Duration = Duration::from_millis(50);
/// How long to wait for what follows the switch: the start of the pods, and the removal of the old copies.
const AFTERMATH_MAX: Duration = Duration::from_secs(30);
const OBJECTIONS_SHOWN: usize = 3;
/// How long the API server may be away.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Where each volume is, and is to be.
type PathsOf<'a> = dyn Fn(&Volume) -> Paths + 'a;

#[derive(Args, Debug, Clone)]
#[command(group = ArgGroup::new("subject").required(true).args(["claim", "from"]))]
#[command(group = ArgGroup::new("destination").multiple(true).args(["to", "to_class"]))]
pub(super) struct Flags {
    /// PersistentVolumeClaim to move, as NAME or NAMESPACE/NAME; the other volumes of its pods move too
    #[arg(requires = "destination")]
    claim: Option<String>,
    /// Namespace of the claim [default: default]; with --from, move only the volumes of this namespace
    #[arg(short, long, value_name = "NAME", value_parser = namespace_name)]
    namespace: Option<String>,
    /// Move all volumes off this node
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Destination node [default with --from: of the nodes that can run the pods, the one with the fewest volumes]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Move the claim, or each volume with --from, to the disk of this StorageClass; the claim keeps its class's name
    #[arg(long, value_name = "NAME")]
    to_class: Option<String>,
    /// Also move the volumes of pods that have no controller; this command then creates those pods again
    #[arg(long)]
    force: bool,
    /// Move the volumes to --to even if admission or the scheduler would refuse their pods now
    #[arg(long, requires = "to")]
    skip_scheduling_check: bool,
}

pub(super) fn run(cluster: &Cluster, flags: &Flags) -> Result<()> {
    let nodes = cluster.nodes()?;
    for (flag, name) in [("from", &flags.from), ("to", &flags.to)] {
        let is_known = |name: &String| nodes.iter().any(|node| node.name() == name);
        ensure!(
            name.as_ref().is_none_or(is_known),
            "--{flag}: there is no node {}",
            name.as_deref().unwrap_or_default()
        );
    }
    let claim = flags.claim.as_ref().map(|claim| crate::claim_label(claim, flags.namespace.as_deref()));
    let volumes = cluster.volumes(&nodes, flags.namespace.as_deref())?;
    let is_named = |volume: &Volume| {
        Some(volume.label()) == claim || !volume.is_shared() && Some(&volume.node) == flags.from.as_ref()
    };
    let new_path = flags.to_class.as_ref().map(|name| path_of_class(cluster, name)).transpose()?;
    let paths = |volume: &Volume| Paths {
        from: volume.path(),
        to: new_path.clone().filter(|_| is_named(volume)).unwrap_or_else(|| volume.path()),
    };
    let mut groups = placement_groups(&volumes, &cluster.present_and_future_pods(&volumes)?);
    groups.retain(|group| group.iter().copied().any(is_named));
    for group in &mut groups {
        // The other volumes of its pods stay where they are, unless the node changes.
        let stays = flags.from.is_none() && flags.to.as_ref().is_none_or(|to| *to == group[0].node);
        group.retain(|volume| !stays || is_named(volume));
    }
    if groups.is_empty() {
        claim.as_ref().map_or(Ok(()), |claim| {
            Err(anyhow!("{claim} is not a bound claim of the built-in provisioner"))
        })?;
        println!("the node has no volumes");
    }
    let mut failed = 0;
    for group in &groups {
        let label = list(&group.iter().map(|volume| volume.label()).collect::<Vec<_>>());
        match relocate(cluster, group, &paths, &label, flags).context(label) {
            Err(error) if groups.len() == 1 => return Err(error),
            Err(error) => {
                eprintln!("{}", format_error(&error));
                failed += 1;
            }
            Ok(()) => {}
        }
    }
    flags.from.iter().try_for_each(|node| warn_of_snapshots(cluster, node))?;
    ensure!(failed == 0, "{failed} of {} moves failed", groups.len());
    Ok(())
}

/// `None` is the data directory.
fn path_of_class(cluster: &Cluster, name: &str) -> Result<Option<ClassPath>> {
    let class = wait(Api::<StorageClass>::all(cluster.api.clone()).get_opt(name))?;
    let class = class.filter(|class| class.provisioner() == LOCAL_PROVISIONER);
    let class =
        class.with_context(|| format!("--to-class: {name} is not a StorageClass of {LOCAL_PROVISIONER}"))?;
    ClassPath::of_class(&class).context("--to-class")
}

/// VolumeSnapshots are copies on their volume's node, and stay there.
fn warn_of_snapshots(cluster: &Cluster, node: &str) -> Result<()> {
    let contents = objects::get(&cluster.api, "/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents")?
        .unwrap_or_default();
    let (handle, mut names) = (format!("{node}/"), Vec::new());
    for content in objects::items(&contents["items"])
        .iter()
        .filter(|content| content["spec"]["driver"] == LOCAL_PROVISIONER)
    {
        if objects::text(&content["status"]["snapshotHandle"]).starts_with(&handle) {
            let [namespace, name] = ["namespace", "name"]
                .map(|field| objects::text(&content["spec"]["volumeSnapshotRef"][field]).escape_debug());
            names.push(format!("{namespace}/{name}"));
        }
    }
    if !names.is_empty() {
        eprintln!("warning: VolumeSnapshots stay on {node}, and are lost with it: {}", list(&names));
    }
    Ok(())
}

/// Why a node cannot keep the volumes in their new paths.
fn lacks_path(cluster: &Cluster, group: &[&Volume], paths: &PathsOf<'_>, node: &Node) -> Option<String> {
    group.iter().find_map(|volume| {
        let path = paths(volume).to?;
        if path.is_shared && !path.is_seen_by(node) {
            return Some(format!(
                "node {} does not share {}: see the events of its StorageClass",
                node.name(),
                path.path
            ));
        }
        let state = wait(crate::cluster::state(
            &Client::new(&cluster.api, node.name(), Some(path)),
            &volume.name,
            None,
        ));
        let free = match state {
            Ok(state) => state.available_bytes?,
            Err(error) => return Some(format_error(&error)),
        };
        let (used, path) = (used_bytes(cluster, &[volume]), paths(volume).to?.path);
        (used > free).then(|| {
            format!(
                "{} needs {}, and {} has {} free in {path}",
                volume.label(),
                size(used),
                node.name(),
                size(free)
            )
        })
    })
}

/// The node that suits the present and future pods of a group.
fn choose(cluster: &Cluster, group: &[&Volume], paths: &PathsOf<'_>, flags: &Flags) -> Result<String> {
    let (mut planner, namespace) =
        (Planner::read(cluster)?, group[0].claim.as_ref().map(|(namespace, _)| namespace.as_str()));
    let nodes = cluster.nodes()?;
    let volumes = cluster.volumes(&nodes, namespace)?;
    let mut pods = cluster.present_and_future_pods(&volumes)?;
    // Replicas that are scaled down must still be able to run beside this one.
    for other in placement_groups(&volumes, &pods)
        .iter()
        .filter(|other| other.iter().all(|volume| volume.name != group[0].name && !volume.is_shared()))
    {
        planner.assume(&other[0].node, other, &pods, false);
    }
    pods.retain(|pod| !flags.skip_scheduling_check && group.iter().any(|volume| volume.is_used_by(pod)));
    let is_in_use = pods.iter().any(|pod| phase(pod) == PodPhase::Running);
    for pod in &mut pods {
        let refusal = if !is_live(pod) {
            cluster.admit(pod)
        } else if has_controller(pod) {
            None
        } else {
            cluster.admit(&mut sanitize::unscheduled(pod))
        };
        if let Some(why) = refusal.filter(|_| is_in_use) {
            bail!("its pods could not be created again: {why}");
        }
    }
    let candidates = planner.candidates("");
    let stays_shared = group.iter().all(|volume| paths(volume).to.is_some_and(|path| path.is_shared));
    let mut objection = |name: &str| {
        // Pods that are on the node, or may run on any, need no room there.
        let stay = stays_shared || name == group[0].node && !group[0].is_shared();
        let objection = if stay { None } else { planner.objection(name, group, &pods) };
        objection
            .or_else(|| lacks_path(cluster, group, paths, nodes.iter().find(|node| node.name() == name)?))
    };
    if let Some(to) = flags.to.as_ref().or(flags.from.is_none().then_some(&group[0].node)) {
        return objection(to).map_or_else(|| Ok(to.clone()), |why| Err(anyhow!(why)));
    }
    let mut objections = Vec::new();
    for node in candidates.into_iter().filter(|node| *node != group[0].node) {
        match objection(&node) {
            Some(why) => objections.push(why),
            None => return Ok(node),
        }
    }
    objections.truncate(OBJECTIONS_SHOWN);
    bail!(
        "no other node suits its pods{}{}",
        if objections.is_empty() { "" } else { ": " },
        objections.join("; ")
    )
}

/// A restore leaves the old directory of a volume on its former node.
fn set_stale_copies_aside(cluster: &Cluster, group: &[&Volume], paths: &PathsOf<'_>, to: &str) -> Result<()> {
    for volume in group {
        let (old, new) =
            (cluster.node(&volume.node, volume), Client::new(&cluster.api, to, paths(volume).to));
        let has = |node: &Client| {
            wait(crate::cluster::state(node, &volume.name, None)).is_ok_and(|state| state.exists)
        };
        if has(&new) && has(&old) {
            let id = |node: &Client| {
                let checked =
                    wait(node.check(&volume.name, &CheckOptions { identifies: true, renews_id: false }))?;
                checked.map(|found| found.id).map_err(anyhow::Error::msg)
            };
            ensure!(
                paths(volume) == Paths::default() || id(&old)? != id(&new)?,
                "{to} sees the same directory in the new place, so there is nothing to copy; a volume is used on several \
                 nodes only if it is provisioned in, or moved to, another directory with shared: \"true\""
            );
            let aside = wait(new.replace(&volume.name, &ReplaceOptions::default()))?;
            aside.inspect(|path| {
                println!("{}: {to} had an unused copy, which is now in {path}", volume.label())
            });
        }
    }
    Ok(())
}

fn relocate(
    cluster: &Cluster,
    group: &[&Volume],
    paths: &PathsOf<'_>,
    label: &str,
    flags: &Flags,
) -> Result<()> {
    let (from, api) = (&group[0].node, Api::<PersistentVolume>::all(cluster.api.clone()));
    let changed = group.iter().map(|volume| paths(volume)).find(|paths| paths.from != paths.to);
    let at = |node: &str, path: Option<&ClassPath>| match path {
        Some(path) if path.is_shared => format!("the shared {}", path.path),
        Some(path) => format!("{node}:{}", path.path),
        None => node.to_owned(),
    };
    let stays = flags.to.as_ref().map_or(flags.from.is_none(), |to| to == from);
    if changed.is_none() && (stays || group[0].is_shared()) {
        println!("{label}: already on {}", at(from, group[0].path().as_ref()));
        return Ok(());
    }
    let pods = cluster.pods(group.iter().copied())?;
    let placed: Vec<&Pod> = pods.iter().filter(|pod| is_placed(pod)).collect();
    let bare: Vec<&Pod> = placed.iter().copied().filter(|pod| !has_controller(pod)).collect();
    if let Some(pod) = bare.first().filter(|_| !flags.force) {
        bail!("pod {} has no controller that would create it again: delete it, or pass --force", pod.name());
    }
    for pod in &pods {
        ensure!(
            !pod.spec().volumes().iter().any(|volume| volume.ephemeral().is_set()),
            "pod {} has an ephemeral volume, which would be deleted with it",
            pod.name()
        );
    }
    let manifests = (!bare.is_empty()).then(|| save_manifests(&bare)).transpose()?;
    let active = group.iter().find_map(|volume| Some((&volume.name, Move::active(&volume.object)?)));
    let first = match active {
        Some((name, found))
            if found.phase != Phase::Undoing
                && flags.to.as_ref().is_none_or(|to| *to == found.to)
                && group.iter().all(|volume| found.paths_of(&volume.name).to == paths(volume).to) =>
        {
            name
        }
        Some((_, Move { from, to, .. })) => {
            bail!(
                "its move from {from} to {to} has not finished: try again in a moment; only if one of those nodes is gone for good, delete its Node"
            )
        }
        None => {
            let to = choose(cluster, group, paths, flags)?;
            set_stale_copies_aside(cluster, group, paths, &to)?;
            let with = group[1..].iter().map(|volume| volume.name.clone()).collect();
            let mut volume = wait(api.get(&group[0].name))?;
            let paths = group.iter().map(|volume| (volume.name.clone(), paths(volume)));
            let paths = paths.filter(|(_, paths)| *paths != Paths::default()).collect();
            Move { from: from.clone(), to, with, paths, ..Move::default() }.record(&mut volume);
            wait(api.replace(&group[0].name, &PostParams::default(), &volume))
                .context("failed to request the move")?;
            &group[0].name
        }
    };
    let manifests = manifests.map(TempPath::keep).transpose()?;
    if let Some(path) = &manifests {
        eprintln!(
            "{label}: if this command ends early, create its pods again with `kubectl create -f {}`",
            path.display()
        );
    }
    let is_decided =
        |found: &Move| !matches!(found.phase, Phase::Requested | Phase::Copying | Phase::Switching);
    let found = follow(cluster, group, first, label, &is_decided)?;
    bare.iter().filter(|_| found.stopped.is_some()).try_for_each(|pod| create_again(cluster, pod))?;
    manifests.map_or(Ok(()), std::fs::remove_file)?;
    if let Some(why) = &found.error {
        bail!("it stays on {from}: {why}");
    }
    let running = placed.iter().filter(|pod| phase(pod) == PodPhase::Running).count();
    let stop = if running == 0 { String::new() } else { await_pods(cluster, group, &found, running)? };
    let shown = changed.unwrap_or_default();
    let (old, new) = (at(from, shown.from.as_ref()), at(&found.to, shown.to.as_ref()));
    println!("{label}: moved from {old} to {new}, copied {}{stop}", size(found.copied_bytes));
    let begun = Instant::now();
    if follow(cluster, &[], first, label, &|found| {
        found.phase == Phase::Done || begun.elapsed() > AFTERMATH_MAX
    })?
    .phase
        != Phase::Done
    {
        eprintln!("warning: the copy on {from} is still to be removed");
    } else if cluster.nodes()?.iter().any(|node| node.name() == from && rejects_writes(node)) {
        eprintln!("warning: the old copy may remain on {from}, whose disk rejects writes");
    }
    Ok(())
}

/// Shows the progress of the move that is recorded in the volume `first`, until it `is_far_enough`.
fn follow(
    cluster: &Cluster,
    group: &[&Volume],
    first: &str,
    label: &str,
    is_far_enough: &dyn Fn(&Move) -> bool,
) -> Result<Move> {
    let (api, progress, mut answered) =
        (Api::<PersistentVolume>::all(cluster.api.clone()), Progress::new(), Instant::now());
    let (begun, mut total, mut is_noted) = (Instant::now(), None, false);
    progress.begin(label, 0);
    loop {
        match wait(isopod_cli::wait::in_time(async { Ok(api.get(first).await?) })) {
            Ok(volume) => {
                let found = Move::of(&volume).context("the move's annotation was removed")?;
                if is_far_enough(&found) {
                    return Ok(found);
                }
                if found.copied_bytes > 0 && !group.is_empty() {
                    progress
                        .set(found.copied_bytes, *total.get_or_insert_with(|| used_bytes(cluster, group)));
                }
                if found.phase == Phase::Requested
                    && begun.elapsed() > AFTERMATH_MAX
                    && !std::mem::replace(&mut is_noted, true)
                {
                    eprintln!("{label}: waiting for the provisioner, which makes one move at a time");
                }
                answered = Instant::now();
            }
            Err(error) if answered.elapsed() > OUTAGE_MAX => {
                return Err(error.context("failed to watch the move, which continues in the background"));
            }
            Err(_) => {}
        }
        pause(POLL);
    }
}

fn used_bytes(cluster: &Cluster, group: &[&Volume]) -> u64 {
    let used = |volume: &&Volume| {
        let (node, options) =
            (cluster.node(&volume.node, volume), StateOptions { measures: true, transfer: None });
        wait(while_alive(&node, &volume.name, node.state(&volume.name, &options)))
            .map_or(0, |state| state.used_bytes)
    };
    group.iter().map(used).sum()
}

/// Writes the pods to a private file, since only this process has them once the move has deleted them.
fn save_manifests(pods: &[&Pod]) -> Result<TempPath> {
    let manifest = |pod: &&Pod| {
        let pod = sanitize::unscheduled(pod);
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": pod.metadata().json(), "spec": pod.spec().json()})
    };
    let list =
        json!({"apiVersion": "v1", "kind": "List", "items": pods.iter().map(manifest).collect::<Vec<_>>()});
    let file = tempfile::Builder::new().prefix("isopod-pods-").suffix(".json").tempfile();
    let saved = file.and_then(|file| std::fs::write(&file, list.to_string()).map(|()| file.into_temp_path()));
    saved.context("failed to save the manifests of the pods")
}

/// Creates a pod again that the move has deleted, once it is gone.
fn create_again(cluster: &Cluster, pod: &Pod) -> Result<()> {
    let (pods, name) = (Api::<Pod>::namespaced(cluster.api.clone(), pod.namespace()), pod.name());
    let (new, begun) = (sanitize::unscheduled(pod), Instant::now());
    let created = (|| {
        while let Some(old) = wait(pods.get_opt(name))? {
            if !old.metadata().is_deleting() {
                return Ok(());
            }
            ensure!(begun.elapsed() < OUTAGE_MAX, "the old one has not ended");
            pause(POLL);
        }
        loop {
            match wait(pods.create(&PostParams::default(), &new)) {
                // A quota counts the old pod until its controller has seen the deletion.
                Err(error) if has_code(&error, 403) && begun.elapsed() < OUTAGE_MAX => pause(POLL * 10),
                created => return Ok(created.map(drop)?),
            }
        }
    })();
    created.with_context(|| format!("failed to create pod {name} again"))
}

/// Waits until so many pods run on the new node, and says how long none did.
fn await_pods(cluster: &Cluster, group: &[&Volume], found: &Move, count: usize) -> Result<String> {
    let begun = Instant::now();
    let is_shared = found.paths.values().any(|paths| paths.to.as_ref().is_some_and(|path| path.is_shared));
    let is_there =
        |pod: &&Pod| (is_shared || pod.spec().node_name() == found.to) && !pod.metadata().is_deleting();
    while begun.elapsed() < AFTERMATH_MAX {
        let pods = cluster.pods(group.iter().copied())?;
        if pods.iter().filter(is_there).filter(|pod| phase(pod) == PodPhase::Running).count() >= count {
            let stopped = found.stopped.map(|time| now().duration_since(time).as_secs_f64());
            return Ok(format!(", stopped its pods for {:.1} s", stopped.unwrap_or_default()));
        }
        pause(POLL);
    }
    Ok(format!("; its pods do not run on {} yet: see `kubectl describe pod`", found.to))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn pods_without_a_controller_are_saved_privately_and_without_their_node() -> Result<()> {
        let pod =
            Pod::from_json(isopod_api::json!({"metadata": {"name": "bare", "namespace": "shop", "uid": "u"},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}]}}));
        let path = save_manifests(&[&pod])?;
        assert_eq!(std::fs::metadata(&path)?.mode() & 0o777, 0o600);
        let list: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
        let saved = &list["items"][0];
        assert_eq!(
            [&saved["kind"], &saved["metadata"]["namespace"], &saved["spec"]["containers"][0]["image"]],
            ["Pod", "shop", "i"]
        );
        assert!(saved["spec"]["nodeName"].is_null() && saved["metadata"]["uid"].is_null(), "{saved}");
        Ok(())
    }
}
