//! Gets the server or agent running with the flags of `isopod up`: as its service, or else in the background. One that runs
//! with other flags is restarted, which leaves its containers running.

use super::changes::{self, EditedFile};
use super::secrets::{store_secrets, token_file};
use super::started::{Replaced, Started};
use super::through_service::{self, ServiceFlags, ServiceStart};
use super::{UpArgs, check_machine, server_arguments};
use crate::agent::command::AgentArgs;
use crate::config::Config;
use crate::flags::ServerArgs;
use crate::flags::config_file::NodeCommand;
use crate::last_start;
use anyhow::{Context, Result, bail};
use isopod_cli::config_file::{CONFIG, drop_in_directory};
use isopod_cli::flags::{ParsedFlags, TOKEN_FLAGS};
use isopod_installation::daemon::restart::without_join_flags;
use isopod_installation::process::Process;
use isopod_installation::role::Role;
use isopod_installation::saved_flags::SavedFlags;
use isopod_installation::service::Service;
use isopod_installation::service_flags::DropIn;
use isopod_installation::{data_dir, role, server_log};
use isopod_lifecycle::background::{Background, step};
use isopod_lifecycle::down::STOP_TIME_MAX;
use std::path::Path;
use std::time::{Duration, Instant};

/// One run of the command.
pub(super) struct Starter<'a> {
    pub(super) args: &'a UpArgs,
    pub(super) config: &'a Config,
    pub(super) begin: Instant,
}

fn own_proxy_variables() -> Vec<(String, String)> {
    Process::own().map(|own| own.proxy_variables()).unwrap_or_default()
}

impl Starter<'_> {
    fn timeout(&self) -> Duration {
        Duration::from_secs(self.args.timeout_seconds)
    }

    /// Whether the server is in an HA cluster, and the token, if there is one, is not another cluster's.
    fn is_member(&self) -> bool {
        let data_dir = &self.config.data_dir;
        let ca = std::fs::read_to_string(data_dir.join("pki/serving-ca.crt")).unwrap_or_default();
        isopod_membership::settings_path(data_dir).exists()
            && self.config.join.as_ref().is_none_or(|join| join.token.check_cluster(data_dir, &ca).is_ok())
    }

    /// Says which settings a start does not apply. `remembered` are the flags of the last one.
    fn warn_before_start(&self, remembered: &SavedFlags) {
        self.args.remarks.iter().for_each(|remark| eprintln!("{remark}"));
        let has_node = !matches!(Role::of(&self.config.data_dir), Ok(Role::Unused));
        for (flag, command) in [("node-labels", "label"), ("register-with-taints", "taint")] {
            if has_node
                && self
                    .args
                    .explicit_flags
                    .0
                    .get(flag)
                    .is_some_and(|values| remembered.0.get(flag) != Some(values))
            {
                eprintln!(
                    "warning: --{flag} applies only when the Node is created: run `kubectl {command} node`"
                );
            }
        }
    }

    fn config_file(&self) -> Option<&Path> {
        self.args.server.merged_file.as_deref().or(self.args.server.args.config.as_deref())
    }

    /// The configuration file, if the running process has not read its latest version.
    fn edited_config(&self) -> Option<&Path> {
        self.config_file().filter(|file| changes::is_edited(file, &self.config.data_dir))
    }

    fn warn_if_edited(&self, process: Process, service: Option<Service>) {
        if let Some(file) = self.edited_config() {
            let by_hand = || format!("kill {}` and then `isopod up", process.pid);
            let restart = service.map_or_else(by_hand, |service| service.command("restart"));
            eprintln!(
                "warning: {} has changed since the start: to apply it, run `{restart}`",
                file.display()
            );
        }
    }

    /// Whether the running process has all the `wanted` flags, and none that `--reset-flags` drops of the `remembered`
    /// ones. Fails if it lacks some and cannot be restarted.
    fn is_up_to_date<A: NodeCommand>(
        &self,
        name: &str,
        process: Process,
        wanted: &SavedFlags,
        remembered: &SavedFlags,
    ) -> Result<bool> {
        let data_dir = &self.config.data_dir;
        let service = Service::of(data_dir).filter(|service| service.runs(process));
        let is_service = service.is_some();
        let running = changes::of_process::<A>(process, data_dir, EditedFile::Ignore);
        let mut names = changes::differing::<A>(wanted, &running, self.is_member());
        let is_rootless = self.config.flags.rootless.rootless;
        // Rootless mode adds these two, which a server that was started by hand has not on its command line.
        names.retain(|name| !is_rootless || !["private-registry", "run-dir"].contains(&name.as_str()));
        let has_others = match is_service {
            true => DropIn::LASTING.content()?.is_some(),
            false => {
                remembered.0.keys().any(|name| name != CONFIG && !wanted.0.contains_key(name))
                    || !process
                        .proxy_variables()
                        .iter()
                        .all(|variable| own_proxy_variables().contains(variable))
            }
        };
        if self.args.reset_flags && has_others {
            names.push("reset-flags".to_owned());
        }
        let can_restart = !is_rootless && (is_service || server_log::is_output_of(process, data_dir));
        let started = isopod_installation::process::started_at(data_dir);
        let with_file = changes::of_process::<A>(process, data_dir, EditedFile::Read);
        let mut edited =
            started.map(|time| changes::with_edited_file(&with_file, time, data_dir)).unwrap_or_default();
        edited.retain(|name| !names.contains(name));
        for (flag, file) in changes::missing_files(&with_file) {
            eprintln!(
                "warning: {}, the file of --{flag}, is missing: the {name} needs it at its next start",
                file.display()
            );
        }
        if can_restart {
            names.extend(edited);
            // A key that was removed, or one of an agent, is not among the wanted flags. A service has its own command
            // for a restart, and the install script must leave it running.
            let has_changed = || self.edited_config().is_some() || changes::has_lost_config_file(process);
            if !is_service && names.is_empty() && has_changed() {
                names.push(CONFIG.to_owned());
            }
        } else if !edited.is_empty() {
            let flags = changes::list(&edited);
            eprintln!(
                "warning: the file of {flags} has changed since the start: to apply it, restart the {name}"
            );
        }
        let (flags, pid) = (changes::list(&names), process.pid);
        if names.is_empty() {
            step(self.begin, &format!("{name} is already running, pid {pid}"));
            self.warn_if_edited(process, service);
            let (own, running) = (own_proxy_variables(), process.proxy_variables());
            let is_proxy = |(name, value): &(String, String)| {
                !name.eq_ignore_ascii_case("NO_PROXY") && !value.is_empty()
            };
            if own.iter().chain(&running).any(is_proxy)
                && !own.iter().all(|variable| running.contains(variable))
            {
                let remedy = if is_service {
                    "run install.sh again".to_owned()
                } else {
                    format!("run `kill {pid}` and then `isopod up`")
                };
                eprintln!(
                    "warning: the {name} does not have the proxy variables of this command: to apply them, {remedy}"
                );
            }
        } else if is_rootless {
            bail!(
                "the {name} is already running, so {flags} was not applied: run `isopod down`, and repeat this command"
            );
        } else if can_restart {
            step(self.begin, &format!("restarting the {name} to apply {flags}; containers keep running"));
        } else {
            bail!(
                "the {name} is already running as pid {pid}, which `isopod up` has not started, so {flags} was not \
                 applied: change the flags where it is started, and restart it"
            );
        }
        Ok(names.is_empty())
    }

    /// Stops the running process, unless the service manager is about to.
    fn stop(&self, service: Option<Service>) -> Option<Replaced> {
        let process = Process::of(&self.config.data_dir)?;
        if service.is_some_and(|service| service.runs(process)) {
            return None;
        }
        let (arguments, proxy_variables) =
            (without_join_flags(process.arguments()), process.proxy_variables());
        process.stop(STOP_TIME_MAX);
        Some(Replaced { arguments, proxy_variables })
    }

    /// The variables for a new process. A restart keeps each proxy variable that this command does not have, since sudo
    /// drops them.
    fn variables(&self, previous: Option<&Replaced>) -> Vec<(String, String)> {
        let own = own_proxy_variables();
        let all = previous
            .filter(|_| !self.args.reset_flags)
            .into_iter()
            .flat_map(|previous| &previous.proxy_variables);
        let kept = all.filter(|(name, _)| !own.iter().any(|(own, _)| own.eq_ignore_ascii_case(name)));
        kept.cloned().chain([changes::config_files_variable(self.config_file())]).collect()
    }

    /// The flags for a service. `remembered` are those of the last start, which are passed on unless they were the
    /// service's own.
    async fn service_flags(&self, service: Service, remembered: SavedFlags) -> SavedFlags {
        let own = isopod_installation::daemon::service::definition(service).await;
        let mut flags = remembered;
        flags.0.retain(|name, _| !own.contains(&format!("--{name}")));
        flags.0.extend(self.args.explicit_flags.0.clone());
        flags
    }

    /// `flags` include those of the configuration file, of the last start and of the environment.
    pub(super) async fn server(&self, mut flags: ParsedFlags<ServerArgs>) -> Result<Started> {
        let (config, data_dir) = (self.config, &self.config.data_dir);
        let remembered =
            SavedFlags::read(&isopod_installation::last_start::path(data_dir)).unwrap_or_default();
        if let Some(process) = Process::of(data_dir) {
            let has_file = self.args.explicit_flags.0.contains_key(CONFIG);
            let wanted = if has_file { &SavedFlags::with_file(&flags)? } else { &self.args.explicit_flags };
            if self.is_up_to_date::<ServerArgs>("server", process, wanted, &remembered)? {
                return Ok(Started::Earlier);
            }
        }
        self.warn_before_start(&remembered);
        config.check_files()?;
        role::check_server(data_dir, config.store_kind())?;
        let service = through_service::select(data_dir, flags.merged_file.as_deref()).await?;
        if let Some(service) = service.filter(|service| service.is_agent()) {
            bail!(
                "{service} is installed, but this machine belongs to no cluster: run install.sh with --server again"
            );
        }
        check_machine(config, self.begin, !self.args.ignore_checks).await?;
        data_dir::prepare(data_dir)?;
        for (flag, token) in config.tokens.by_flag() {
            isopod_pki::write_private(&token_file(data_dir, flag), token.expose().as_bytes())
                .context("failed to pass the token to the server")?;
        }
        store_secrets(&mut flags, data_dir)?;
        let previous = self.stop(service);
        let Some(service) = service else {
            let mut variables = self.variables(previous.as_ref());
            variables
                .push((last_start::VARIABLE.to_owned(), serde_json::to_string(&last_start::of(&flags)?)?));
            let arguments = server_arguments(&flags, data_dir)?;
            let server = Background::start_with("server", arguments, variables, data_dir, self.begin)?;
            return Ok(Started::Background(server, previous));
        };
        if let Some(join) = &config.join {
            role::record_pending_join(data_dir, &join.server)?;
        }
        let mut lasting = self.service_flags(service, last_start::of(&flags)?).await;
        // What the service would not find in its file: these flags, and those from the environment.
        let (mut once, in_file) = (SavedFlags::with_file(&flags)?, &self.args.server.locations);
        once.0.retain(|name, _| !in_file.has(name));
        for (name, values) in &mut once.0 {
            if TOKEN_FLAGS.contains(&name.as_str()) {
                *values = vec![format!("@{}", token_file(data_dir, name).display())];
            } else if let Some(kept) = lasting.0.get_mut(name) {
                kept.clone_from(values);
            }
        }
        lasting.0.retain(|name, _| !last_start::NOT_REMEMBERED.contains(&name.as_str()));
        once.0.retain(|name, _| !lasting.0.contains_key(name));
        let flags = ServiceFlags { lasting, once, is_reset: self.args.reset_flags };
        ServiceStart::begin(service, flags, data_dir, self.begin, self.timeout()).await.map(Started::Service)
    }

    /// `node` is the name with which the agent has joined.
    pub(super) async fn agent(&self, node: &str) -> Result<Started> {
        let (data_dir, explicit_flags) = (&self.config.data_dir, &self.args.explicit_flags);
        if explicit_flags.0.contains_key("node-name") && self.config.node_name != node {
            bail!(
                "--node-name was not applied: this node has joined as {node}; `isopod rejoin --node-name` changes that"
            );
        }
        let remembered = SavedFlags::load(data_dir).or_else(|error| match self.args.reset_flags {
            true => Ok(SavedFlags::default()),
            false => Err(error),
        })?;
        let mut flags = if self.args.reset_flags { SavedFlags::default() } else { remembered.clone() };
        flags
            .override_with::<AgentArgs>(explicit_flags.clone())
            .with_context(|| format!("{} is the data directory of an agent", data_dir.display()))?;
        if let Some(process) = Process::of(data_dir)
            && self.is_up_to_date::<AgentArgs>("agent", process, explicit_flags, &remembered)?
        {
            return Ok(Started::Earlier);
        }
        self.warn_before_start(&remembered);
        let file = flags.0.get(CONFIG).and_then(|files| files.last()).map(Path::new);
        // The agent could not start again, not even with its previous flags.
        if let Some(file) = file.filter(|file| !file.exists() && !drop_in_directory(file).is_dir()) {
            bail!(
                "{}, the file of --config, is missing: pass another file, or --reset-flags",
                file.display()
            );
        }
        let service = through_service::select(data_dir, file).await?;
        // The agent's saved flags may lift a requirement, so a failed check is only a warning.
        check_machine(self.config, self.begin, false).await?;
        let previous = self.stop(service);
        let Some(service) = service else {
            let variables = self.variables(previous.as_ref());
            let agent = Background::start_with("agent", flags.arguments(), variables, data_dir, self.begin)?;
            return Ok(Started::Background(agent, previous));
        };
        let lasting = self.service_flags(service, flags).await;
        let flags = ServiceFlags { lasting, once: SavedFlags::default(), is_reset: self.args.reset_flags };
        ServiceStart::begin(service, flags, data_dir, self.begin, self.timeout()).await.map(Started::Service)
    }
}
