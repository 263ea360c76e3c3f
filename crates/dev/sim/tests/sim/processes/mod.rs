//! Three member processes on separate hosts are killed, paused, partitioned and run out of disk space while clients
//! write. The simulator's checkers verify the resulting history. Needs root (the hosts are network namespaces) and
//! `nft`.

mod load;
mod members;

use anyhow::{Result, ensure};
use isopod_etcd::{Config, InitialCluster, Listeners, open_member, serve, serve_peers};
use isopod_sim::check::check;
use isopod_sim::history::History;
use isopod_testkit::CurrentTest;
use load::Load;
use members::{Members, PartitionDirection};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// How long a fault lasts: longer than an election takes, so that the others go on without the member.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// The pause between faults.
const PAUSE_BETWEEN_FAULTS: Duration = Duration::from_secs(1);
/// The free space of a nearly full disk. A checkpoint and its WAL soon stop fitting, but the member has time to notice:
/// with a full disk it would stall without reporting anything.
const NEARLY_FULL_BYTES: u64 = 16 << 20;
const CLIENTS: u32 = 5;
const WATCHERS: u32 = 2;

#[test]
fn history_of_real_processes_under_faults_is_linearizable() -> Result<()> {
    let Some(arguments) = CurrentTest::get().child_arguments() else { return run_and_check() };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    tokio::runtime::Runtime::new()?.block_on(member(&arguments));
    Ok(())
}

/// Runs a member. The arguments are `DIR NAME CLIENT PEER INITIAL_CLUSTER`.
async fn member(args: &[String]) {
    let [dir, name, client, peer, initial_cluster] = args else { panic!("five arguments") };
    let config = Config {
        name: name.clone(),
        client_urls: vec![format!("http://{client}")],
        peer_urls: vec![format!("http://{peer}")],
        // Small, so that members that were down need snapshots, and a full disk has an immediate effect.
        catch_up_entries: 100,
        segment_bytes: 256 << 10,
        checkpoint_log_bytes: 1 << 20,
        // Nobody else clears the alarm of the disk that gets full.
        when_full: isopod_etcd::WhenFull::Restrict { essential_prefixes: &[] },
        initial_corrupt_check: true,
        corrupt_check: Duration::from_secs(2),
        ..Config::new(dir)
    };
    let initial = InitialCluster {
        name: name.clone(),
        initial_cluster: initial_cluster.split(',').map(str::to_owned).collect(),
        existing: false,
        token: "faults".to_owned(),
        peer_urls: config.peer_urls.clone(),
    };
    let peers = vec![TcpListener::bind(peer).await.unwrap()];
    let clients = vec![TcpListener::bind(client).await.unwrap()];
    let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
    let shutdown = CancellationToken::new();
    tokio::spawn(serve_peers(engine.clone(), peers, None, shutdown.clone()));
    let listeners = Listeners { client: clients, metrics: Vec::new() };
    serve(engine, listeners, None, shutdown).await.unwrap();
}

/// Runs load and faults on the network of the clients' host.
fn run(members: &mut Members) -> Result<History> {
    let path = format!("/run/netns/{}", members.clients.namespace);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let namespace = std::fs::File::open(path)?;
            nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET)?;
            // One thread: others that a runtime makes later would have to enter the host as well.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(tokio::task::LocalSet::new().run_until(record_history(members)))
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

async fn record_history(members: &mut Members) -> Result<History> {
    members.connect()?;
    members.leader().await?;
    let load = Load::new(&members.client_urls(), members.runs.clone())?;
    let clients = (0..CLIENTS).map(|client| tokio::task::spawn_local(load.clone().client(client)));
    let watchers = (0..WATCHERS).map(|watcher| tokio::task::spawn_local(load.clone().watcher(watcher)));
    let tasks: Vec<_> = clients.chain(watchers).collect();
    inject_faults(members, &load).await?;
    load.recover().await?;
    members.check_no_corruption().await?;
    // Watchers are to see the end as well.
    tokio::time::sleep(PAUSE_BETWEEN_FAULTS).await;
    load.over.replace(true);
    for task in tasks {
        task.await?;
    }
    let events = load.events().await?;
    let (operations, watches) = (load.operations.take(), load.watches.take());
    Ok(History { operations, watches, events, ..History::default() })
}

/// Injects each kind of machine fault in turn.
async fn inject_faults(members: &mut Members, load: &Load) -> Result<()> {
    for round in 0..3 {
        let leader = members.leader().await?;
        members.kill(leader)?;
        tokio::time::sleep(FAULT_DURATION).await;
        members.launch(leader)?;
        tokio::time::sleep(PAUSE_BETWEEN_FAULTS).await;

        let stopped = if round == 1 { members.leader().await? } else { round };
        members.signal(stopped, "STOP")?;
        tokio::time::sleep(FAULT_DURATION).await;
        members.signal(stopped, "CONT")?;
        tokio::time::sleep(PAUSE_BETWEEN_FAULTS).await;

        let apart = members.leader().await?;
        let cut = [PartitionDirection::Both, PartitionDirection::Inward, PartitionDirection::Outward][round];
        members.partition(apart, cut)?;
        tokio::time::sleep(FAULT_DURATION).await;
        members.join(apart)?;
        tokio::time::sleep(PAUSE_BETWEEN_FAULTS).await;
    }
    members.fill_disk(0)?;
    // Until the log needs its next file, a full disk is not felt.
    load.bulk.replace(true);
    tokio::time::sleep(2 * FAULT_DURATION).await;
    load.bulk.replace(false);
    members.free_disk()?;
    members.until_no_space(false).await?;
    // Nearly full, which raises the alarm before writes fail if the quorum needs that member.
    members.kill(0)?;
    members.fill_disk(NEARLY_FULL_BYTES)?;
    load.bulk.replace(true);
    members.until_no_space(true).await?;
    load.bulk.replace(false);
    members.free_disk()?;
    members.launch(0)?;
    members.until_no_space(false).await?;
    for member in 0..3 {
        members.kill(member)?;
    }
    for member in 0..3 {
        members.launch(member)?;
    }
    tokio::time::sleep(PAUSE_BETWEEN_FAULTS).await;
    Ok(())
}

fn run_and_check() -> Result<()> {
    let mut members = Members::start()?;
    let history = run(&mut members).inspect_err(|_| eprintln!("{}", members.logs()))?;
    let answered = history.operations.iter().filter(|operation| operation.answer().is_some()).count();
    let events: usize = history.watches.iter().map(|watch| watch.deliveries.len()).sum();
    println!("{} requests, {answered} answered, {events} deliveries", history.operations.len());
    ensure!(answered > 200, "only {answered} requests of {} were answered", history.operations.len());
    ensure!(events > 20, "the watchers were given {events} responses");
    let violations: Vec<String> = check(&history).iter().map(ToString::to_string).collect();
    ensure!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
    Ok(())
}
