//! `isopod up` and `isopod check`, which take a server's flags, and `isopod rejoin`, which ends as `isopod up` does.
//!
//! They turn the flags into the inputs of `isopod-lifecycle`, which has the steps.

use crate::agent::command::AgentArgs;
use crate::config::Config;
use crate::flags::{ServerArgs, config_file, k3s_variables};
use crate::last_start;
use anyhow::{Context, Result};
use clap::Args;
use isopod_cli::flags::{ParsedFlags, S3_SECRET_FLAGS, TOKEN_FLAGS};
use isopod_installation::access::user_files;
use isopod_installation::data_dir;
use isopod_installation::process::Process;
use isopod_installation::role::{self, Role};
use isopod_installation::saved_flags::SavedFlags;
use isopod_lifecycle::background::{Background, step};
use isopod_lifecycle::check::{self, Machine};
use isopod_lifecycle::rejoin::{RejoinArgs, Rejoined};
use isopod_lifecycle::{up_agent, up_server};
use isopod_membership::user_kubeconfig::{self, LocalCluster};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Flags of `isopod up`.
#[derive(Args, Debug, Clone)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) server: ParsedFlags<ServerArgs>,
    /// Do not add a context to the user's kubeconfig
    #[arg(long, help_heading = "Startup")]
    pub(crate) no_context: bool,
    /// Start even if a check of the machine fails, and do not test pod traffic
    #[arg(long, help_heading = "Startup")]
    pub(crate) ignore_checks: bool,
    /// Seconds to wait for the node to become Ready
    #[arg(long, default_value_t = 60, value_name = "N", help_heading = "Startup")]
    pub(crate) timeout_seconds: u64,
    /// Do not reuse the flags of the last start
    #[arg(long, help_heading = "Startup")]
    pub(crate) reset_flags: bool,
}

impl UpArgs {
    /// Adds the default configuration file and, for a server, the flags of its last start.
    pub(crate) fn completed(self) -> Result<Self> {
        let given = config_file::with_default(self.server);
        if self.reset_flags {
            return Ok(Self { server: given, ..self });
        }
        let (server, remarks) = last_start::recall(given)?;
        if Process::of(&server.args.directories.data_dir).is_none() {
            remarks.iter().for_each(|remark| eprintln!("{remark}"));
        }
        Ok(Self { server, ..self })
    }
}

/// The file that passes a flag's join token to the server; on its command line every local user could read it.
fn token_file(data_dir: &Path, flag: &str) -> PathBuf {
    data_dir.join(format!("join.{flag}"))
}

/// Moves the secrets for S3 into files, to keep them off the server's command line. They stay for its restarts.
fn store_s3_secrets(flags: &mut ParsedFlags<ServerArgs>, data_dir: &Path) -> Result<()> {
    for flag in S3_SECRET_FLAGS {
        let value = flags.values.0.get_mut(flag).and_then(|values| values.last_mut());
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        let path = match value.to_str().and_then(|text| text.strip_prefix('@')) {
            Some(path) => PathBuf::from(path),
            None => {
                let path = data_dir.join(flag);
                isopod_pki::write_private(&path, value.as_encoded_bytes())
                    .with_context(|| format!("--{flag}"))?;
                path
            }
        };
        *value = "@".into();
        value.push(std::path::absolute(path)?);
    }
    Ok(())
}

/// The arguments that start `isopod server` with the same flags, which must already include the configuration file's.
pub(crate) fn server_arguments(flags: &ParsedFlags<ServerArgs>, data_dir: &Path) -> Result<Vec<OsString>> {
    let mut values = config_file::without_default(flags.absolute_values()?);
    for (flag, token) in values.0.iter_mut().filter(|(flag, _)| TOKEN_FLAGS.contains(&flag.as_str())) {
        let mut reference = OsString::from("@");
        reference.push(token_file(data_dir, flag));
        *token = vec![reference];
    }
    Ok(std::iter::once("server".into()).chain(values.arguments()).collect())
}

/// Starts the server, or the agent in an agent's data directory, unless it runs, and waits for the node to be Ready.
pub(crate) async fn run(args: UpArgs) -> Result<()> {
    let begin = Instant::now();
    let mut flags = k3s_variables::add(config_file::merge(args.server.clone())?)?;
    let config = Config::load(flags.clone())?;
    config.notes.iter().for_each(|note| eprintln!("warning: {note}"));
    data_dir::require_entry(&config.data_dir)?;
    let timeout = Duration::from_secs(args.timeout_seconds);
    if let Role::Agent(joined) = Role::of(&config.data_dir)? {
        if Process::of(&config.data_dir).is_none() {
            // The agent's saved flags may lift a requirement, so a failed check is only a warning.
            check_machine(&config, begin, false).await?;
        }
        if args.reset_flags && Process::of(&config.data_dir).is_none() {
            SavedFlags::default().save(&config.data_dir)?;
        }
        let mut saved = SavedFlags::load(&config.data_dir)?;
        saved
            .override_with::<AgentArgs>(SavedFlags::new(&args.server)?)
            .with_context(|| format!("{} is the data directory of an agent", config.data_dir.display()))?;
        up_agent::up(&config.data_dir, &saved, &joined, timeout).await?;
        return if args.ignore_checks { Ok(()) } else { check_traffic(&config, begin, false, timeout).await };
    }
    let (mut started, node) = (None, config.agent.then_some(config.node_name.as_str()));
    let ready = if let Some(server) = Process::of(&config.data_dir) {
        step(begin, &format!("server is already running, pid {}", server.pid));
        up_server::wait_ready(&config.kubeconfig, node, begin, args.timeout_seconds, None).await
    } else {
        config.check_files()?;
        role::check_server(&config.data_dir, config.store_kind())?;
        check_machine(&config, begin, !args.ignore_checks).await?;
        data_dir::prepare(&config.data_dir)?;
        for (flag, token) in config.tokens.by_flag() {
            isopod_pki::write_private(&token_file(&config.data_dir, flag), token.expose().as_bytes())
                .context("failed to pass the token to the server")?;
        }
        store_s3_secrets(&mut flags, &config.data_dir)?;
        let arguments = server_arguments(&flags, &config.data_dir)?;
        let remembered = Some((last_start::VARIABLE, serde_json::to_string(&last_start::of(&flags)?)?));
        let server = Background::start_with("server", arguments, remembered, &config.data_dir, begin)?;
        let server = started.insert(server);
        let outcome =
            up_server::wait_ready(&config.kubeconfig, node, begin, args.timeout_seconds, Some(&mut *server))
                .await;
        // The server has read the tokens or has failed.
        for flag in TOKEN_FLAGS {
            let _ = std::fs::remove_file(token_file(&config.data_dir, flag));
        }
        outcome.with_context(|| format!("see {}", server.log.display()))
    };
    // A node may wait for something that the user installs through the API, which takes the context.
    if ready.as_ref().is_err_and(|error| !error.is::<up_server::NodeNotReady>()) {
        return ready;
    }
    isopod_installation::admin::wait_for_rsa_key(&config.data_dir).await;
    if !args.no_context {
        let ours = LocalCluster::of_server(config.kubeconfig.clone(), &config.data_dir);
        if let Some(file) = user_files(&config.kubeconfig).add(&ours)? {
            step(begin, &format!("context \"{}\" is in {}", user_kubeconfig::NAME, file.display()));
        }
    }
    ready?;
    let warned = up_server::warn_of_other_virtual_ips(&config.data_dir, config.flags.api_vip);
    if config.agent && !args.ignore_checks {
        let expected =
            started.is_some() && config.flags.node.has_built_in_network(&config.flags.directories.run_dir);
        let ((), checked) = tokio::join!(warned, check_traffic(&config, begin, expected, timeout));
        started.as_mut().map_or(Ok(()), Background::check_running)?;
        checked?;
    } else {
        warned.await;
    }
    println!("kubeconfig: {}", config.kubeconfig.display());
    Ok(())
}

async fn check_machine(config: &Config, begin: Instant, enforce: bool) -> Result<()> {
    let count = check::before_start(&machine(config), enforce).await?;
    step(begin, &format!("machine checked ({count} checks)"));
    Ok(())
}

async fn check_traffic(config: &Config, begin: Instant, expected: bool, timeout: Duration) -> Result<()> {
    let tested = check::traffic::after_start(&config.data_dir, expected, timeout).await?;
    step(begin, if tested { "pod traffic checked" } else { "pod traffic was not tested" });
    Ok(())
}

/// Runs `isopod rejoin`.
pub(crate) async fn rejoin(args: RejoinArgs) -> Result<()> {
    let Rejoined { flags, timeout_seconds, summary } = isopod_lifecycle::rejoin::run(args).await?;
    let server = ParsedFlags::parse(flags)?;
    let args = UpArgs { server, no_context: true, ignore_checks: true, timeout_seconds, reset_flags: false };
    run(args.completed()?).await?;
    print!("{summary}");
    Ok(())
}

/// Runs `isopod check`.
pub(crate) async fn check(flags: ParsedFlags<ServerArgs>) -> Result<()> {
    let config = Config::load(k3s_variables::add(config_file::merge(flags)?)?)?;
    config.notes.iter().for_each(|note| eprintln!("warning: {note}"));
    check::run(&machine(&config)).await
}

fn machine(config: &Config) -> Machine {
    let flags = &config.flags;
    Machine {
        server: config.addresses(),
        https_port: flags.https_port,
        kubelet_port: flags.network.kubelet_port,
        has_proxy: !flags.components.disable_kube_proxy,
        proxy_mode: config.proxy_mode,
        has_external_runtime: flags.node.runtime.external(&flags.directories.run_dir).is_some(),
        snapshotter: flags.node.runtime.snapshotter(),
        max_pods: flags.node.registration.max_pods,
        ipv4_mask_size: config.controller_manager().ok().and_then(|controllers| {
            let has_ipv4 = controllers.cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv4());
            has_ipv4.then_some(controllers.node_cidr_mask_size_ipv4)
        }),
    }
}
