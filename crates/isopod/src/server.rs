//! `isopod server`: control plane and node in one process.

use crate::agent;
use crate::config::Config;
use crate::control_plane::{ControlPlane, Remainder};
use crate::flags::ServerArgs;
use anyhow::{Result, anyhow, bail};
use isopod_cli::flags::ParsedFlags;
use isopod_http_connection::client::Proxies;
use isopod_installation::daemon::notify::say_ready;
use isopod_installation::daemon::shutdown::stop_signal;
use isopod_installation::node_record::NodeRecord;
use isopod_installation::{data_dir, last_start, process, rejoin, role, server_log};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// How long the components have to stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(15);
/// How long the store then has to record the end of its WAL.
const STORE_STOP_TIME_MAX: Duration = Duration::from_secs(3);

/// Why the server stops.
enum End {
    Signal,
    Failure(anyhow::Error),
}

/// Returns the configuration with the addresses that the server uses.
async fn prepare(config: &Config, shutdown: &CancellationToken) -> Result<Config> {
    isopod_admin::certificates::clock::follow(&config.data_dir, shutdown);
    let mut config = config.clone();
    if let Some(offline) = isopod_lifecycle::node_ip::follow_server(&config.addresses(), shutdown).await? {
        config.bind_address =
            config.flags.bind_address.unwrap_or_else(|| isopod_lifecycle::node_ip::everywhere(&offline));
        config.node_ips = offline;
    }
    crate::high_availability::prepare(&config).await?;
    Ok(config)
}

/// Also returns what is left to start, if the server has no quorum yet.
async fn start(config: &Config, shutdown: &CancellationToken) -> Result<(ControlPlane, Option<Remainder>)> {
    let (mut plane, remainder) = ControlPlane::open(config, shutdown).await?;
    let remainder = match remainder.joining {
        Some(_) => Some(remainder),
        None => plane.finish(remainder, config, shutdown).await.map(|()| None)?,
    };
    start_node(config, &mut plane, shutdown).await?;
    Ok((plane, remainder))
}

async fn start_node(config: &Config, plane: &mut ControlPlane, shutdown: &CancellationToken) -> Result<()> {
    isopod_lifecycle::node_ip::announce_server(
        &config.node_name,
        config.node_ip(),
        &plane.pki,
        || plane.admin_client(),
        shutdown,
    );
    if config.agent {
        agent::start(config, plane, shutdown).await?;
        isopod_admin::certificates::node_report::report_server(
            &config.data_dir,
            &config.node_name,
            &plane.pki,
            plane.kubelet_client(&config.node_name),
            shutdown,
        );
        return Ok(());
    }
    if config.flags.ingress {
        agent::Ingress::of_server(config, plane)?.run_without_node(plane, shutdown);
    }
    // A witness gets its share of the requests, and so must reach webhooks and extension API servers.
    if config.is_clustered() && nix::unistd::geteuid().is_root() {
        let client = plane.client("system:kube-proxy");
        agent::run_routes(client, "", &config.cluster_cidrs, None, &mut plane.parts, shutdown);
    }
    Ok(())
}

/// Waits for a signal, or until a component ends.
async fn until_end(plane: &mut ControlPlane, signal: impl Future<Output = Result<()>>) -> End {
    let ended = tokio::select! {
        signal = signal => return signal.map_or_else(End::Failure, |()| End::Signal),
        ended = plane.parts.join_next() => ended,
        ended = plane.store_services.ended() => ended.map(|ended| ended.map(|ended| Ok(ended?))),
    };
    End::Failure(match ended {
        Some(Ok(Ok(()))) | None => anyhow!("a component exited unexpectedly"),
        Some(Ok(Err(error))) => error,
        Some(Err(panic)) => anyhow::Error::from(panic).context("a component panicked"),
    })
}

/// Runs until a signal arrives or a component fails.
pub(crate) async fn run(flags: ParsedFlags<ServerArgs>) -> Result<()> {
    let last_start = crate::last_start::of_this_process(&flags);
    let config = Config::load(flags)?;
    config.notes.iter().for_each(|note| warn!("{note}"));
    Proxies::bypass_cluster(&config.cluster_cidrs, &config.service_cidrs, &config.flags.cluster_domain);
    if config.agent && !nix::unistd::geteuid().is_root() {
        bail!(
            "running containers requires root (--disable-agent runs only the control plane): use sudo, or --rootless"
        );
    }
    let Some(upgrades) = isopod_lifecycle::upgrade::prepare(&config.data_dir, &config.flags.upgrade).await?
    else {
        return Ok(());
    };
    config.check_files()?;
    role::check_server(&config.data_dir, config.store_kind())?;
    isopod_lifecycle::node_ip::check::server(&config.addresses()).await?;
    data_dir::prepare(&config.data_dir)?;
    let _lock = data_dir::lock(&config.data_dir)?;
    let _run = isopod_installation::daemon::fatal_signal::record_run(&config.data_dir);
    isopod_store_snapshot::refuse_unfinished(&config.data_dir)?;
    isopod_backup::backup::first_start::refuse_unfinished(&config.data_dir)?;
    rejoin::set_server_aside(&config.data_dir)?;
    process::write_pid_file(&config.data_dir)?;
    let shutdown = CancellationToken::new();
    let _cancel = shutdown.clone().drop_guard();
    isopod_files::blocking::spawn(server_log::keep_bounded(config.data_dir.clone(), shutdown.clone()));
    // Startup may wait for quorum, whose loss must be reported too.
    config.flags.alerts.start(&config.flags.directories, &config.node_name, &shutdown)?;
    let mut stop = std::pin::pin!(stop_signal());
    let starting = async {
        let running = prepare(&config, &shutdown).await?;
        start(&running, &shutdown).await.map(|started| (running, started))
    };
    let (running, (mut plane, remainder)) = tokio::select! {
        started = starting => started?,
        // Startup may be waiting for quorum.
        signal = &mut stop => {
            signal?;
            info!("stopping before startup completed");
            process::remove_pid_file(&config.data_dir);
            return Ok(());
        }
    };
    if let Some(remainder) = remainder {
        let joined = remainder.joining.as_ref().map(|joining| joining.joined.clone()).unwrap_or_default();
        let finished = tokio::select! {
            () = joined.cancelled() => plane.finish(remainder, &running, &shutdown).await.map_err(End::Failure),
            end = until_end(&mut plane, &mut stop) => Err(end),
        };
        if let Err(end) = finished {
            return stop_all(&config, plane, end, &shutdown).await;
        }
    }
    drop(running);
    role::record_store(&config.data_dir, config.store_kind())?;
    let remembered = NodeRecord::new(&config.node_name, &config.cluster_cidrs, &config.service_cidrs);
    // A full disk must not keep the server from running.
    if let Err(error) = remembered.save(&config.data_dir) {
        warn!(error = format!("{error:#}"), "failed to record the node name and CIDRs");
    }
    if let Err(error) = last_start.and_then(|flags| last_start::save(&flags, &config.data_dir)) {
        warn!(error = format!("{error:#}"), "failed to record the flags for `isopod up`");
    }
    rejoin::finish(&config.data_dir)?;
    upgrades.follow(plane.admin_client(), &shutdown);
    if let Some(file) = config.flags.write_node_token.clone() {
        isopod_admin::token_file::write_token(file, plane.admin_client(), config.data_dir.clone(), &shutdown);
    }
    say_ready();
    let end = until_end(&mut plane, stop).await;
    stop_all(&config, plane, end, &shutdown).await
}

async fn stop_all(
    config: &Config,
    mut plane: ControlPlane,
    end: End,
    shutdown: &CancellationToken,
) -> Result<()> {
    match end {
        End::Signal => {
            info!("stopping");
            // Everything keeps running during the shutdown delay, which a second signal cuts short.
            tokio::select! {
                biased;
                // Clients are waiting for the next program, which keeps this server's place in the cluster.
                () = std::future::ready(()), if isopod_connections::handover::is_restarting() => {}
                _ = futures::future::join(plane.api.drain(), isopod_client::event_recorder::flush()) => {}
                _ = stop_signal() => {}
            }
        }
        End::Failure(_) => isopod_connections::handover::leave_to_supervisor(),
    }
    shutdown.cancel();
    let stopped = async {
        while plane.parts.join_next().await.is_some() {}
        plane.store_services.stop().await;
    };
    if tokio::time::timeout(STOP_TIME_MAX, stopped).await.is_err() {
        warn!("some components did not stop within {STOP_TIME_MAX:?}");
    }
    plane.api.stop();
    plane.api.finish_audit().await;
    if let Some(engine) = &plane.engine
        && tokio::time::timeout(STORE_STOP_TIME_MAX, engine.stop()).await.is_err()
    {
        warn!("the store did not stop within {STORE_STOP_TIME_MAX:?}");
    }
    process::remove_pid_file(&config.data_dir);
    match end {
        End::Signal => Ok(()),
        End::Failure(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;
    use isopod_installation::role::{check_server, has_external_store, record_store};

    #[test]
    fn omitting_a_recorded_external_etcd_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = |servers: &[&str]| {
            let mut line = vec![format!("--data-dir={}", dir.path().display()), "--node-name=n".to_owned()];
            line.extend(servers.iter().map(|server| format!("--etcd-servers={server}")));
            Config::load(parse(&line)).unwrap()
        };
        let (built_in, external) = (config(&[]), config(&["http://192.0.2.1:2379"]));
        check_server(dir.path(), built_in.store_kind()).unwrap();
        record_store(dir.path(), external.store_kind()).unwrap();
        check_server(dir.path(), external.store_kind()).unwrap();
        let error = check_server(dir.path(), built_in.store_kind()).unwrap_err().to_string();
        assert!(error.contains("pass --etcd-servers=http://192.0.2.1:2379 again"), "{error}");
        // A restored snapshot moves the cluster into the built-in store.
        std::fs::create_dir(dir.path().join("etcd")).unwrap();
        check_server(dir.path(), built_in.store_kind()).unwrap();
        record_store(dir.path(), built_in.store_kind()).unwrap();
        assert!(!has_external_store(dir.path()));
    }
}
