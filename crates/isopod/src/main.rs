//! isopod: Kubernetes in one static binary. Parses flags, builds configurations and wires up the components.
//!
//! Components receive values and do not read the environment, which can differ unnoticed between a shell, a service
//! manager and a test. This crate reads only the invoking user's variables, and `ETCD_…` and `K3S_…`, which are
//! converted to flags before parsing. Most other subcommands are crates of their own, in `crates/operations` and
//! `crates/local`.

#[macro_use]
extern crate isopod_cli;

mod agent;
mod allocator;
mod cli;
mod cluster_info;
mod components;
mod config;
mod control_plane;
#[cfg(debug_assertions)]
mod disk_waits;
mod flags;
mod help;
mod high_availability;
mod host_libc;
mod identities;
mod import;
mod last_start;
mod local_nodes;
mod log_filter;
#[cfg(tokio_unstable)]
mod long_polls;
mod manual;
mod memory;
mod next_step;
mod oom_score;
mod process_info;
mod readers;
#[cfg(test)]
mod reference;
mod registry;
mod release;
mod rootless;
mod server;
mod sick_server;
mod small_machine;
mod spare_thread;
mod up;
mod version;

use anyhow::{Context, Result};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};
use cli::{Cli, Command};
use components::upstream::version::VersionRequest;
use components::upstream::{self, TranslatedArguments};
use isopod_api::release::Selection;
use isopod_cli::output;
use isopod_cli::suggestion::shorten;
use isopod_installation::daemon::{container, fatal_signal, handover, log_writer, restart};
use isopod_installation::default_file::DefaultFile;
use nix::sys::prctl::set_thp_disable;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How long the process waits at exit for abandoned blocking tasks.
const LEFT_OVER_TIME_MAX: Duration = Duration::from_secs(1);

/// Program names, usually symlinks, under which the binary runs a standalone component.
const COMPONENTS: [&str; 7] = [
    "etcd",
    "etcdutl",
    "kube-apiserver",
    "kube-scheduler",
    "kube-controller-manager",
    "kubelet",
    "kube-proxy",
];

/// The subcommand and the number of leading words that name it: the program name if it is a component's, else the first
/// argument.
fn called(arguments: &[OsString]) -> (Option<OsString>, usize) {
    let program = arguments.first().map(Path::new).and_then(Path::file_name);
    match program.filter(|name| COMPONENTS.iter().any(|component| *name == *component)) {
        Some(component) => (Some(component.to_owned()), 1),
        None => (arguments.get(1).cloned(), 2),
    }
}

/// Parses the command line, as a component's if the binary was invoked by its name. Also returns warnings for ignored
/// flags and the locations of flags from configuration files.
fn parse(
    arguments: Vec<OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(Cli, TranslatedArguments), clap::Error> {
    let (component, head) = called(&arguments);
    let mut arguments = match &component {
        Some(component) if component == "etcd" => components::etcd::with_environment(arguments, variables),
        _ => arguments,
    };
    let mut command = Cli::command().multicall(head == 1);
    let own =
        component.as_deref().and_then(OsStr::to_str).and_then(|component| command.find_subcommand(component));
    if let Some(own) = own {
        rootless::add_data_dir(own, &mut arguments, head);
    }
    let translated = match own {
        Some(own) => DefaultFile::default()
            .add_directories(own, &mut arguments, head)
            .and_then(|()| upstream::translate(own, arguments, head)),
        None => Ok(TranslatedArguments { arguments, ..TranslatedArguments::default() }),
    };
    let mut translated =
        translated.map_err(|error| command.error(ErrorKind::InvalidValue, shorten(&format!("{error:#}"))))?;
    let arguments = std::mem::take(&mut translated.arguments);
    let mut matches = command.try_get_matches_from_mut(&arguments).map_err(|error| {
        let words = component.iter().chain(arguments.iter().skip(head));
        help::improve(error, &mut command, &words.cloned().collect::<Vec<_>>())
    })?;
    let cli = Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))?;
    Ok((cli, translated))
}

fn log_to_stderr(filter: &str) -> Result<()> {
    let (filter, warning) = log_filter::with_levels(&log_filter::with_moved_targets(filter));
    let parsed = tracing_subscriber::EnvFilter::try_new(filter).context("--log-level")?;
    let builder = tracing_subscriber::fmt().with_env_filter(parsed).with_writer(|| log_writer::LogWriter);
    // It would print them to standard error, and panic if that is a closed pipe.
    let builder = builder.log_internal_errors(false);
    builder.with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr())).init();
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Selects the release of a standalone component. A server and an agent have that of their cluster.
fn publish_process_info(command: &Command) -> Result<()> {
    let publish = |selection, gates: &[String], flags| {
        process_info::publish(components::feature_gates::check(selection, gates)?, gates, flags)
    };
    match command {
        Command::KubeApiserver(flags) => {
            publish(flags.args.release.selection()?, &flags.args.api.feature_gates, flags.published())
        }
        Command::KubeScheduler(flags) => {
            publish(flags.args.release.selection()?, &flags.args.feature_gates, flags.published())
        }
        Command::KubeControllerManager(flags) => {
            publish(flags.args.release.selection()?, &flags.args.feature_gates, flags.published())
        }
        Command::Kubelet(flags) => publish(flags.args.release.selection(), &[], flags.published()),
        Command::KubeProxy(flags) => publish(Selection::current(), &[], flags.published()),
        _ => Ok(()),
    }
}

async fn run(command: Command) -> Result<()> {
    // Not for `up`, whose server would take the raised limit for the one to give to containers.
    if matches!(
        command,
        Command::Server(_)
            | Command::Agent(_)
            | Command::Etcd(_)
            | Command::KubeApiserver(_)
            | Command::Kubelet(_)
            | Command::KubeProxy(_)
            | Command::Runtime(_)
    ) {
        isopod_runtime::open_files::raise();
    }
    // Pods can use up the PIDs of the machine on which these run.
    let runs_pods =
        matches!(command, Command::Server(_) | Command::Agent(_) | Command::Kubelet(_) | Command::Runtime(_));
    let _spare = runs_pods.then(spare_thread::SpareThread::keep);
    publish_process_info(&command)?;
    if matches!(command, Command::Server(_) | Command::Agent(_)) {
        isopod_files::blocking::spawn(isopod_installation::daemon::watchdog::arm());
    }
    match command {
        Command::Server(args) => server::run(args).await,
        Command::Agent(args) => agent::command::run(args).await,
        Command::Up(args) => up::run(args).await,
        Command::Down(args) => isopod_lifecycle::down::run(args).await,
        Command::Rejoin(args) => up::rejoin(args).await,
        Command::Status(args) => {
            let data_dir = args.directories.data_dir.clone();
            next_step::explain_status(&data_dir, isopod_status::run(args).await)
        }
        Command::Why(args) => isopod_status::why::run(args).await,
        Command::Logs(args) => isopod_status::why::logs::run(args).await,
        Command::Check(args) => up::check(args).await,
        Command::SupportBundle(args) => isopod_status::support_bundle::run(args, version::text()).await,
        Command::Image(args) => isopod_local_commands::image::run(args),
        Command::Import(args) => import::run(&args),
        Command::Console(args) => isopod_admin::console::run(args).await,
        Command::Top(args) => isopod_status::top::run(args).await,
        Command::Demo(args) => isopod_local_commands::demo::run(args).await,
        Command::Envtest(args) => components::envtest::run(&args),
        Command::NodeFiles(args) => components::node_files::run(args),
        Command::Certificate(args) => isopod_admin::certificates::command::run(args).await,
        Command::Kubeconfig(args) => isopod_admin::kubeconfig::run(args).await,
        Command::Cluster(_) => unreachable!("it starts before there is a runtime"),
        Command::Token(args) => isopod_admin::token::run(args).await,
        Command::Member(args) => isopod_admin::member::run(args).await,
        Command::User(args) => isopod_admin::user::run(args).await,
        Command::Snapshot(args) => isopod_snapshot_commands::command::run(args).await,
        Command::Backup(args) => isopod_backup::backup::run(args).await,
        Command::Volume(args) => isopod_backup::volume::run(args).await,
        Command::Registry(args) => isopod_backup::registry::run(args).await,
        Command::Upgrade(args) => isopod_lifecycle::upgrade::run(args).await,
        Command::Etcd(flags) => components::etcd::run(flags).await,
        Command::Etcdutl(flags) => components::etcdutl::run(flags),
        Command::KubeApiserver(flags) => components::apiserver::run(flags).await,
        Command::KubeScheduler(flags) => components::scheduler::run(flags.args).await,
        Command::KubeControllerManager(flags) => components::controller_manager::run(flags.args).await,
        Command::Kubelet(flags) => components::kubelet::run(flags.args).await,
        Command::KubeProxy(flags) => components::proxy::run(flags.args).await,
        Command::Runtime(flags) => components::runtime::run(flags).await,
        Command::DemoServer(flags) => isopod_local_commands::demo::serve(flags).await,
        Command::Completion(args) => {
            manual::completion(&args, Cli::command());
            Ok(())
        }
        Command::Version => {
            print!("{}", version::text());
            Ok(())
        }
        Command::ManPages(args) => manual::man_pages(&args, Cli::command()),
    }
}

/// Reads the configuration file of a server or agent before logging starts, since it may set the log level.
fn with_config_file(command: Command, notes: &mut Vec<String>) -> Result<Command> {
    use flags::config_file::{merge, merge_agent, with_default};
    use flags::k3s_variables;
    match rootless::with_defaults(command)? {
        Command::Server(flags) => k3s_variables::add(merge(with_default(flags))?).map(Command::Server),
        Command::Agent(flags) => {
            let mut flags = k3s_variables::add(merge_agent(flags, notes)?)?;
            notes.append(&mut flags.notes);
            Ok(Command::Agent(flags))
        }
        Command::Up(args) => {
            let args = args.completed()?;
            notes.extend(log_filter::with_levels(&args.server.args.log.log_level).1);
            Ok(Command::Up(args))
        }
        Command::Check(flags) => Ok(Command::Check(with_default(flags))),
        other => Ok(other),
    }
}

/// Whether the command runs components until it is stopped.
fn is_component(command: &Command) -> bool {
    matches!(
        command,
        Command::Server(_)
            | Command::Agent(_)
            | Command::Etcd(_)
            | Command::KubeApiserver(_)
            | Command::KubeScheduler(_)
            | Command::KubeControllerManager(_)
            | Command::Kubelet(_)
            | Command::KubeProxy(_)
            | Command::Runtime(_)
    )
}

/// The data directory of a server or an agent.
fn node_data_dir(command: &Command) -> Option<PathBuf> {
    use flags::config_file::NodeCommand;
    match command {
        Command::Server(flags) => Some(flags.args.data_dir().to_owned()),
        Command::Agent(flags) => Some(flags.args.data_dir().to_owned()),
        _ => None,
    }
}

fn log_filter(command: &Command) -> String {
    match command {
        Command::Server(flags) => flags.args.log.log_level.clone(),
        Command::Agent(flags) => flags.args.log.log_level.clone(),
        _ if is_component(command) => "info".into(),
        // kube logs every failed request, but commands poll the server and report the outcome themselves.
        _ => "error,kube_client=off".into(),
    }
}

fn main() -> ExitCode {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    // The shim is single-threaded and must stay small: it is dispatched before anything else exists.
    if arguments.get(1).is_some_and(|a| a == "shim") {
        let directory: Vec<String> =
            arguments[2..].iter().map(|a| a.to_string_lossy().into_owned()).collect();
        // Containers get the machine's transparent huge page setting, not the parent's.
        let _ = set_thp_disable(false);
        return isopod_runtime::shim::main(&directory);
    }
    fatal_signal::report(env!("ISOPOD_COMMIT"));
    host_libc::use_built_in_sources();
    if arguments.get(1).is_some_and(|a| a == isopod_kubelet::THAW_SUBCOMMAND) {
        return isopod_kubelet::thaw_main(&arguments[2..]);
    }
    if arguments.get(1).is_some_and(|a| a == isopod_rootless::HELPER_SUBCOMMAND) {
        return isopod_rootless::helper_main(&arguments[2..]);
    }
    if arguments.get(1).is_some_and(|a| a == isopod_local_cluster::SUBCOMMAND) {
        let _ = set_thp_disable(true);
        let _ = log_to_stderr("info");
        return isopod_local_cluster::main(
            &arguments[2..],
            std::env::vars_os(),
            isopod_runtime::images::RegistryFiles::certificate_files,
        );
    }
    match upstream::version::take(called(&arguments).0.as_deref(), &mut arguments) {
        Ok(Some(VersionRequest::Print(version))) => {
            println!("{version}");
            return ExitCode::SUCCESS;
        }
        Ok(Some(VersionRequest::Report(version))) => process_info::set_version(version),
        Ok(None) => {}
        Err(error) => Cli::command().error(ErrorKind::InvalidValue, error).exit(),
    }
    if arguments.get(1).is_some_and(|a| a == handover::PROBE) {
        println!("{}", isopod_connections::handover::PROTOCOL);
        return ExitCode::SUCCESS;
    }
    if arguments.get(1).is_some_and(|a| a == "server" || a == "agent") {
        handover::inherit();
        oom_score::protect();
    }
    // With transparent huge pages, which many systems enable by default, the allocator's arenas would take twice the
    // memory.
    let _ = set_thp_disable(true);
    if let Some(invoker) = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()) {
        isopod_files::trusted::trust_user(invoker);
    }
    let (cli, mut translated) = parse(arguments, std::env::vars_os()).unwrap_or_else(|error| error.exit());
    // TLS clients use the process's default crypto provider.
    isopod_pki::tls::install_provider();
    isopod_http_connection::client::Proxies::read(|name| std::env::var(name).ok()).install();
    let mut data_dir = node_data_dir(&cli.command);
    let started = with_config_file(cli.command, &mut translated.notes).and_then(|command| {
        // The file may have moved it.
        data_dir = node_data_dir(&command);
        log_to_stderr(&log_filter(&command))?;
        for note in &translated.notes {
            match command {
                Command::Up(_) | Command::Check(_) => eprintln!("warning: {note}"),
                _ => tracing::warn!("{note}"),
            }
        }
        if let Command::Cluster(args) = command {
            return isopod_local_commands::cluster::main(args, local_nodes::parse_flags);
        }
        match &command {
            Command::Server(flags) => container::enter(!flags.args.disable_agent, &flags.values)?,
            Command::Agent(flags) => container::enter(true, &flags.values)?,
            _ => {}
        }
        // Only a process with one thread can enter a user namespace.
        let session = rootless::enter(&command)?;
        let mut workers = None;
        if is_component(&command) {
            workers = small_machine::adapt(isopod_host::memory::usable_bytes());
            log_writer::start();
        }
        // A standalone etcd lends one of its workers to a lone writer.
        #[cfg(debug_assertions)]
        if is_component(&command) && !matches!(command, Command::Etcd(_)) {
            disk_waits::detect();
        }
        let runtime = memory::runtime(workers)?;
        // `status` keeps its deadline also if a DNS lookup hangs.
        let left_over =
            if matches!(command, Command::Status(_)) { Duration::ZERO } else { LEFT_OVER_TIME_MAX };
        let ran = runtime.block_on(run(command)).and_then(|()| output::finish());
        restart::execute_if_requested();
        handover::leave_to_systemd();
        isopod_installation::daemon::watchdog::disarm();
        // Remaining tasks are blocked on a disk or a file server, possibly forever.
        runtime.shutdown_timeout(left_over);
        session.finish(ran.is_ok());
        ran.map(|()| ExitCode::SUCCESS)
    });
    log_writer::flush();
    match started {
        Ok(code) => code,
        Err(error) => {
            let message =
                translated.locations.annotate(output::format_error(&error)) + next_step::after(&error);
            eprintln!("isopod: {message}");
            if let Some(data_dir) = data_dir {
                isopod_installation::runs::record_failure(&data_dir, &message);
            }
            next_step::exit_code(&error).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_shows_the_invoked_program_name() {
        let usage = |line: &[&str]| {
            let arguments = line.iter().chain(&["--help"]).map(OsString::from).collect();
            let help = parse(arguments, std::iter::empty()).expect_err("help").to_string();
            help.lines().find(|line| line.starts_with("Usage: ")).expect("a usage").to_owned()
        };
        for component in COMPONENTS {
            let (apart, within) =
                (usage(&[&format!("/usr/bin/{component}")]), usage(&["/usr/bin/isopod", component]));
            assert!(apart.starts_with(&format!("Usage: {component} ")), "{apart}");
            assert!(!apart[7 + component.len()..].contains(component), "{apart}");
            assert!(within.starts_with(&format!("Usage: isopod {component} ")), "{within}");
        }
    }

    #[test]
    fn a_component_parses_its_flags_as_program_or_subcommand() {
        let variables = || [("ETCD_NAME".into(), "b".into())].into_iter();
        for line in [&["/usr/bin/etcd", "--data-dir=x"][..], &["isopod", "etcd", "--data-dir=x"]] {
            let (cli, _) = parse(line.iter().map(OsString::from).collect(), variables()).expect("flags");
            let Command::Etcd(flags) = cli.command else { panic!("{line:?}") };
            assert!(format!("{flags:?}").contains("name: \"b\""), "{flags:?}");
        }
    }
}
