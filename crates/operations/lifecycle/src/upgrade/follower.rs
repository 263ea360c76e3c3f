//! The part of a server or agent that executes upgrade orders.

use crate::upgrade::binary::{self, BYTES_MAX, Binaries, Binary, Digest, OWN};
use crate::upgrade::health::{Limits, LocalNode};
use crate::upgrade::order::{self, Action, Announcement, Order, OrderId, Report};
use crate::upgrade::switch::Switch;
use crate::upgrade::{RemoteUpgradeFlags, signature, trial};
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::LocalBoxFuture;
use isopod_api::json;
use isopod_api::keys;
use isopod_api::view::core::{ConfigMap, Node};
use isopod_api::view::discovery::EndpointSlice;
use isopod_backoff::Backoff;
use isopod_cli::output::format_error;
use isopod_client::{Api, Client, Clock, SystemClock, Watch};
use isopod_installation::daemon::restart;
use isopod_installation::foreign_entries;
use kube::api::{Patch, PatchParams};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::OnceCell;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

/// How long one request may take.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the components may take to stop for a trial.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
/// Failures to handle an order are normal for this long: the order may have been replaced, or a server be restarting.
const FAILURE_GRACE: Duration = Duration::from_secs(10);
/// Attempts for each part of a download.
const ATTEMPTS_MAX: u32 = 5;

/// A process that is going to run its components and can then take orders.
pub struct Upgrades {
    data_dir: PathBuf,
    allowed: bool,
    /// From `isopod upgrade` on this machine.
    requests: Signal,
}

/// Runs first in a server or agent. A process that has restarted for a trial supervises it instead, and gets `None`:
/// the caller then returns, and the process executes the binary that won, or exits.
pub fn prepare<'a>(
    data_dir: &'a Path,
    flags: &'a RemoteUpgradeFlags,
) -> LocalBoxFuture<'a, Result<Option<Upgrades>>> {
    Box::pin(async move {
        let requests = signal(SignalKind::user_defined1()).context("failed to handle SIGUSR1")?;
        foreign_entries::refuse(data_dir)?;
        if let Some(switch) = own_switch(data_dir) {
            return trial::run(data_dir, switch).await.map(|()| None);
        }
        Ok(Some(Upgrades { data_dir: data_dir.to_owned(), allowed: flags.allow_remote_upgrade, requests }))
    })
}

fn own_switch(data_dir: &Path) -> Option<Switch> {
    Switch::unfinished(data_dir).filter(Switch::is_own)
}

/// Restarts the running binary, whatever its file has become, which then finds the switch in [`prepare`].
fn start_trial() {
    restart::request(trial::command(Path::new(OWN)), STOP_TIME_MAX);
}

impl Upgrades {
    /// Takes orders until `shutdown`. `client` is an agent's own, or a server's with the administrator's rights.
    pub fn follow(self, client: Client, shutdown: &CancellationToken) {
        if trial::is_on_trial() {
            return;
        }
        if let Some(mut switch) = Switch::unfinished(&self.data_dir)
            && !switch.is_own()
        {
            switch.finish(&self.data_dir, Some("the node was restarted during the upgrade".to_owned()));
        }
        isopod_files::blocking::spawn(shutdown.clone().run_until_cancelled_owned(self.watch(client)));
    }

    async fn watch(mut self, client: Client) {
        let mut map = Watch::<ConfigMap>::object(client.clone(), Some(order::NAMESPACE), order::CONFIG_MAP);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        let (mut latest, mut due, mut warn_after) = (None, None, None);
        loop {
            tokio::select! {
                _ = self.requests.recv() => if own_switch(&self.data_dir).is_some() {
                    return start_trial();
                },
                // The watch logs its own failures and retries.
                state = map.state() => if let Ok(state) = state {
                    let announcement = state.as_ref().and_then(Announcement::read);
                    if announcement != latest {
                        due = announcement.is_some().then(Instant::now);
                        warn_after = Some(Instant::now() + FAILURE_GRACE);
                        latest = announcement;
                        backoff.reset();
                    }
                },
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    due = None;
                    let Some(announcement) = &latest else { continue };
                    match respond(&self.data_dir, self.allowed, &client, announcement).await {
                        Ok(Step::Finished) => {}
                        Ok(Step::Trial) => return start_trial(),
                        Err(error) => {
                            let error = format_error(&error);
                            match warn_after.take_if(|after| *after < Instant::now()) {
                                Some(_) => warn!(error, "failed to handle an upgrade order, retrying"),
                                None => debug!(error, "failed to handle an upgrade order, retrying"),
                            }
                            due = Some(Instant::now() + backoff.next_delay());
                        }
                    }
                }
            }
        }
    }
}

/// What is left to do for an order.
enum Step {
    Finished,
    /// The process after the trial reports.
    Trial,
}

/// The binary of this process. Its digest is computed for the first order.
async fn running() -> Result<Binary> {
    static RUNNING: OnceCell<Binary> = OnceCell::const_new();
    let read = || async { spawn_blocking(|| Binary::read(Path::new(OWN))).await? };
    RUNNING.get_or_try_init(read).await.cloned()
}

async fn respond(
    data_dir: &Path,
    allowed: bool,
    client: &Client,
    announcement: &Announcement,
) -> Result<Step> {
    let node = LocalNode::open(data_dir)?;
    if announcement.node.as_ref().is_some_and(|name| *name != node.name) {
        return Ok(Step::Finished);
    }
    let id = &announcement.id;
    let (source, order) = timeout(REQUEST_TIME_MAX, find_order(&node, client, id)).await??;
    if !order.nodes.contains(&node.name) {
        return Ok(Step::Finished);
    }
    let running = running().await?;
    let outcome = match order.action {
        Action::Report => Ok(Step::Finished),
        _ if !allowed => Err(anyhow!("the node runs with --allow-remote-upgrade=false")),
        _ if order.expires < SystemClock.now() => {
            Err(anyhow!("the order has expired; check the node's clock"))
        }
        Action::Stage(binaries) => stage(data_dir, &source, &binaries, &running.digest).await,
        Action::Upgrade(target, _) | Action::RollBack(target, _) if target == running.digest => {
            Ok(Step::Finished)
        }
        Action::Upgrade(target, limits) => request(&node, id, target, node.ready_pods().await?, limits).await,
        Action::RollBack(target, limits) => request(&node, id, target, Vec::new(), limits).await,
    };
    let failure = match outcome {
        Ok(Step::Trial) => return Ok(Step::Trial),
        Ok(Step::Finished) => None,
        Err(error) => Some(format_error(&error)),
    };
    if let Some(error) = &failure {
        warn!(error, "failed to execute an upgrade order");
    }
    let report = Report { order: id.clone(), running, opted_out: !allowed, failure };
    timeout(REQUEST_TIME_MAX, publish(&node, client.clone(), &report)).await??;
    Ok(Step::Finished)
}

/// One part of a file that a server offers.
async fn fetch(source: &Client, name: &str, part: u64) -> Result<Vec<u8>> {
    let request =
        http::Request::get(format!("/isopod/upgrade/{name}/{part}")).body(kube::client::Body::empty())?;
    let response = source.send(request).await?;
    ensure!(response.status().is_success(), "the server responded with {}", response.status());
    Ok(response.into_body().collect_bytes().await?.to_vec())
}

/// Asks all API servers for the order, and returns a client of the one that has it.
async fn find_order(node: &LocalNode, client: &Client, id: &OrderId) -> Result<(Client, Order)> {
    let ca = node.serving_ca()?;
    // A server may not listen on its endpoint's address, as with --bind-address=127.0.0.1.
    if node.is_server()
        && let Ok(file) = fetch(client, &id.file_name(), 0).await
    {
        return Ok((client.clone(), signature::verify(id, &file, &ca)?));
    }
    let slice = Watch::<EndpointSlice>::object(client.clone(), Some("default"), "kubernetes").state().await?;
    let slice = slice.context("the Service kubernetes has no endpoints")?;
    let port = u16::try_from(slice.ports().iter().find_map(|port| port.port()).unwrap_or(443))?;
    let mut requests = JoinSet::new();
    for address in slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses()) {
        let source = node.client_of(&format!("https://{}", SocketAddr::new(address.parse()?, port)))?;
        let name = id.file_name();
        requests.spawn(async move { fetch(&source, &name, 0).await.map(|text| (source, text)) });
    }
    while let Some(response) = requests.join_next().await {
        let Ok((source, file)) = response? else { continue };
        match signature::verify(id, &file, &ca) {
            Ok(order) => return Ok((source, order)),
            Err(error) => warn!(error = format_error(&error), "ignoring an upgrade order"),
        }
    }
    bail!("no server has the order")
}

async fn download(source: &Client, binary: &Binary, path: &Path) -> Result<()> {
    ensure!(binary.bytes <= BYTES_MAX, "it is larger than 1 GiB");
    let mut options = tokio::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o700).open(path).await?;
    let (name, mut part, mut bytes, mut failures) = (binary.digest.file_name(), 0, 0, 0);
    while bytes < binary.bytes {
        let fetched = timeout(REQUEST_TIME_MAX, fetch(source, &name, part)).await;
        match fetched.context("the server is not responding").flatten() {
            Ok(data) => {
                ensure!(!data.is_empty(), "the server has only {bytes} of its {} bytes", binary.bytes);
                file.write_all(&data).await?;
                (part, bytes, failures) = (part + 1, bytes + data.len() as u64, 0);
            }
            Err(error) if failures + 1 == ATTEMPTS_MAX => return Err(error),
            Err(_) => {
                failures += 1;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
    file.flush().await?;
    Ok(file.sync_all().await?)
}

/// Does everything that can fail before the node is interrupted.
async fn stage(data_dir: &Path, source: &Client, binaries: &[Binary], running: &Digest) -> Result<Step> {
    let store = Binaries::open(data_dir)?;
    let binary = store.select(binaries)?;
    binary::check_replaceable(&binary::install_path(Path::new(OWN))?)?;
    store.prune([running, &binary.digest]);
    let verify = || {
        let (store, digest) = (store.clone(), binary.digest.clone());
        spawn_blocking(move || store.verify(&digest))
    };
    if verify().await?.is_err() {
        let downloaded = download(source, binary, &store.path(&binary.digest)).await;
        // Also removes a partial file.
        let verified = verify().await?;
        downloaded.and(verified).with_context(|| format!("failed to download {}", binary.digest))?;
    }
    store.check_runs(&binary.digest).await?;
    Ok(Step::Finished)
}

/// Records a switch, unless this order has already had its trial.
async fn request(
    node: &LocalNode,
    id: &OrderId,
    target: Digest,
    ready_pods: Vec<String>,
    limits: Limits,
) -> Result<Step> {
    if let Some(earlier) = Switch::load(&node.data_dir).filter(|earlier| earlier.id == *id) {
        let failure = earlier.outcome.and_then(|outcome| outcome.failure);
        bail!("{}", failure.as_deref().unwrap_or("the binary was replaced again after its trial"));
    }
    info!(%target, "restarting to try another binary");
    let (data_dir, id) = (node.data_dir.clone(), id.clone());
    let record = move || {
        Switch::prepare(&data_dir, id, std::process::id(), target, ready_pods, limits)?.save(&data_dir)
    };
    spawn_blocking(record).await??;
    Ok(Step::Trial)
}

async fn publish(node: &LocalNode, client: Client, report: &Report) -> Result<()> {
    let (text, params) = (serde_json::to_string(report)?, PatchParams::default());
    let mut entry = json!({});
    if node.is_server() {
        entry[format!("{}{}", order::REPORT_KEY_PREFIX, node.name).as_str()] = json!(text);
        let maps = Api::<ConfigMap>::namespaced(client, order::NAMESPACE);
        maps.patch(order::CONFIG_MAP, &params, &Patch::Merge(json!({"data": entry}))).await?;
    } else {
        entry[keys::UPGRADE] = json!(text);
        let patch = Patch::Merge(json!({"metadata": {"annotations": entry}}));
        Api::<Node>::all(client).patch(&node.name, &params, &patch).await?;
    }
    Ok(())
}
