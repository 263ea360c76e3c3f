//! `isopod volume move`: checks a move, asks the provisioner for it, and follows it. It goes on if the command ends.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{ArgGroup, Args};
use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{PersistentVolume, Pod, PodPhase};
use isopod_cli::output::{format_error, list, size};
use isopod_client::Api;
use isopod_client::api_error::has_code;
use isopod_installation::process::pause;
use isopod_local_volume::Move;
use isopod_local_volume::messages::{ReplaceOptions, StateOptions};
use isopod_local_volume::moves::Phase;
use isopod_rules::node::rejects_writes;
use isopod_rules::pod::phase;
use kube::api::PostParams;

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

#[derive(Args, Debug, Clone)]
#[command(group = ArgGroup::new("subject").required(true).args(["claim", "from"]))]
pub(super) struct Flags {
    /// PersistentVolumeClaim to move, as NAME or NAMESPACE/NAME; the other volumes of its pods move too
    #[arg(requires = "to")]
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
    let is_named =
        |volume: &Volume| Some(volume.label()) == claim || Some(&volume.node) == flags.from.as_ref();
    let mut groups = placement_groups(&volumes, &cluster.present_and_future_pods(&volumes)?);
    groups.retain(|group| group.iter().copied().any(is_named));
    if groups.is_empty() {
        claim.map_or(Ok(()), |claim| {
            Err(anyhow!("{claim} is not a bound claim of the built-in provisioner"))
        })?;
        println!("the node has no volumes");
    }
    let mut failed = 0;
    for group in &groups {
        let label = list(&group.iter().map(|volume| volume.label()).collect::<Vec<_>>());
        match relocate(cluster, group, &label, flags).context(label) {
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

/// The node that suits the present and future pods of a group.
fn choose(cluster: &Cluster, group: &[&Volume], flags: &Flags) -> Result<String> {
    let (mut planner, namespace) =
        (Planner::read(cluster)?, group[0].claim.as_ref().map(|(namespace, _)| namespace.as_str()));
    let volumes = cluster.volumes(&cluster.nodes()?, namespace)?;
    let mut pods = cluster.present_and_future_pods(&volumes)?;
    // Replicas that are scaled down must still be able to run beside this one.
    for other in placement_groups(&volumes, &pods)
        .iter()
        .filter(|other| other.iter().all(|volume| volume.name != group[0].name))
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
    if let Some(to) = &flags.to {
        return planner.objection(to, group, &pods).map_or_else(|| Ok(to.clone()), |why| Err(anyhow!(why)));
    }
    let mut objections = Vec::new();
    for node in planner.candidates("").into_iter().filter(|node| *node != group[0].node) {
        match planner.objection(&node, group, &pods) {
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
fn set_stale_copies_aside(cluster: &Cluster, group: &[&Volume], to: &str) -> Result<()> {
    for volume in group {
        let has = |node: &str| {
            wait(crate::cluster::state(&cluster.node(node), &volume.name, None))
                .is_ok_and(|state| state.exists)
        };
        if has(to) && has(&volume.node) {
            let aside = wait(cluster.node(to).replace(&volume.name, &ReplaceOptions::default()))?;
            aside.inspect(|path| {
                println!("{}: {to} had an unused copy, which is now in {path}", volume.label())
            });
        }
    }
    Ok(())
}

fn relocate(cluster: &Cluster, group: &[&Volume], label: &str, flags: &Flags) -> Result<()> {
    let (from, api) = (&group[0].node, Api::<PersistentVolume>::all(cluster.api.clone()));
    if flags.to.as_ref() == Some(from) {
        println!("{label}: already on {from}");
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
    let active = group.iter().find_map(|volume| Some((&volume.name, Move::active(&volume.object)?)));
    let first = match active {
        Some((name, found))
            if found.phase != Phase::Undoing && flags.to.as_ref().is_none_or(|to| *to == found.to) =>
        {
            name
        }
        Some((_, Move { from, to, .. })) => {
            bail!(
                "its move from {from} to {to} has not finished; if one of those nodes is gone for good, delete its Node"
            )
        }
        None => {
            let to = choose(cluster, group, flags)?;
            set_stale_copies_aside(cluster, group, &to)?;
            let with = group[1..].iter().map(|volume| volume.name.clone()).collect();
            let mut volume = wait(api.get(&group[0].name))?;
            Move { from: from.clone(), to, with, ..Move::default() }.record(&mut volume);
            wait(api.replace(&group[0].name, &PostParams::default(), &volume))
                .context("failed to request the move")?;
            &group[0].name
        }
    };
    let is_decided =
        |found: &Move| !matches!(found.phase, Phase::Requested | Phase::Copying | Phase::Switching);
    let found = follow(cluster, group, first, label, &is_decided)?;
    bare.iter().filter(|_| found.stopped.is_some()).try_for_each(|pod| create_again(cluster, pod))?;
    if let Some(why) = &found.error {
        bail!("it stays on {from}: {why}");
    }
    let running = placed.iter().filter(|pod| phase(pod) == PodPhase::Running).count();
    let stop = if running == 0 { String::new() } else { await_pods(cluster, group, &found, running)? };
    println!("{label}: moved from {from} to {}, copied {}{stop}", found.to, size(found.copied_bytes));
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
        let (node, options) = (cluster.node(&volume.node), StateOptions { measures: true, transfer: None });
        wait(while_alive(&node, &volume.name, node.state(&volume.name, &options)))
            .map_or(0, |state| state.used_bytes)
    };
    group.iter().map(used).sum()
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
    let manifest = serde_json::to_string(&new)?;
    created.with_context(|| format!("failed to create pod {name} again from {manifest}"))
}

/// Waits until so many pods run on the new node, and says how long none did.
fn await_pods(cluster: &Cluster, group: &[&Volume], found: &Move, count: usize) -> Result<String> {
    let begun = Instant::now();
    let is_there = |pod: &&Pod| pod.spec().node_name() == found.to;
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
