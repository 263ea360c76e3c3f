//! The list of subcommands. Doc comments here and on flags are the `--help` texts and the tables of
//! `docs/command-line.md`. A new command also needs a group and an example in [`crate::help`].

use crate::flags::ServerArgs;
use clap::{Parser, Subcommand};
use isopod_cli::flags::ParsedFlags;

/// Kubernetes in one static binary.
// As in upstream, the last occurrence of a repeated flag wins, so that scripts can append overrides.
#[derive(Parser, Debug)]
#[command(name = "isopod", version, about, max_term_width = 100, args_override_self = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run the control plane and a node in the foreground
    Server(ParsedFlags<ServerArgs>),
    /// Run a worker node that joins an existing cluster
    Agent(ParsedFlags<crate::agent::command::AgentArgs>),
    /// Start the server in the background, wait until the node is Ready and add a kubeconfig context
    Up(crate::up::UpArgs),
    /// Stop the server and its containers; with --purge, also remove everything it created
    Down(isopod_lifecycle::down::DownArgs),
    /// Join a cluster again with a new identity and store, and keep this machine's volumes and images
    Rejoin(isopod_lifecycle::rejoin::RejoinArgs),
    /// Show whether the cluster and this node are healthy, and how to fix them
    Status(isopod_status::StatusArgs),
    /// Find out why a workload does not run or a request fails, and how to fix it
    Why(isopod_status::why::WhyArgs),
    /// Print the logs of a workload's pods, including deleted pods
    Logs(isopod_status::why::logs::LogsArgs),
    /// Check this machine for the requirements and suggest fixes
    Check(ParsedFlags<ServerArgs>),
    /// Write logs, status, rules and objects into one archive, without secrets
    SupportBundle(isopod_status::support_bundle::SupportBundleArgs),
    /// Import, list and remove the node's container images
    Image(isopod_local_commands::image::ImageArgs),
    /// Print or open a web console URL that logs in as the kubeconfig's user
    Console(isopod_admin::console::ConsoleArgs),
    /// Show nodes, the busiest pods, failing pods and recent events
    Top(isopod_status::top::TopArgs),
    /// Deploy a sample Deployment and Service and verify that requests reach the pods
    Demo(isopod_local_commands::demo::DemoArgs),
    /// Write a directory for KUBEBUILDER_ASSETS, so that envtest suites run on isopod
    Envtest(crate::components::envtest::EnvtestArgs),
    /// Write certificates and kubeconfigs for a standalone kubelet and kube-proxy
    NodeFiles(crate::components::node_files::NodeFilesArgs),
    /// List and renew this server's certificates, and rotate the cluster's CAs
    Certificate(isopod_admin::certificates::command::CertificateArgs),
    /// Print the admin kubeconfig, for use outside this machine or container
    Kubeconfig(isopod_admin::kubeconfig::KubeconfigArgs),
    /// Create, save and delete disposable clusters on this machine
    Cluster(isopod_local_commands::cluster::ClusterArgs),
    /// Create, list and delete join tokens for agents and servers
    Token(isopod_admin::token::TokenArgs),
    /// List the servers of an HA cluster, and remove one
    Member(isopod_admin::member::MemberArgs),
    /// Create, list and revoke expiring user kubeconfigs
    User(isopod_admin::user::UserArgs),
    /// Save, list, restore and schedule cluster snapshots
    Snapshot(isopod_snapshot_commands::command::SnapshotArgs),
    /// Back up and restore the cluster with its local volumes, in a restic repository
    Backup(isopod_backup::backup::BackupArgs),
    /// List local volumes, and move them to other nodes
    Volume(isopod_backup::volume::VolumeArgs),
    /// List and prune the images of the built-in registry
    Registry(isopod_backup::registry::RegistryArgs),
    /// Take over the k3s or kubeadm cluster on this machine
    Import(crate::import::ImportArgs),
    /// Upgrade all nodes to another isopod binary, one at a time, and roll back if one fails
    Upgrade(isopod_lifecycle::upgrade::UpgradeArgs),
    /// Run etcd as a standalone component
    Etcd(crate::components::etcd::Flags),
    /// Inspect and restore etcd snapshots, from isopod or upstream etcd
    Etcdutl(crate::components::etcdutl::Flags),
    /// Run kube-apiserver as a standalone component
    KubeApiserver(ParsedFlags<crate::components::apiserver::Flags>),
    /// Run kube-scheduler as a standalone component
    KubeScheduler(ParsedFlags<crate::components::scheduler::Flags>),
    /// Run kube-controller-manager as a standalone component
    KubeControllerManager(ParsedFlags<crate::components::controller_manager::Flags>),
    /// Run the kubelet as a standalone component
    Kubelet(Box<ParsedFlags<crate::components::kubelet::Flags>>),
    /// Run kube-proxy as a standalone component
    KubeProxy(ParsedFlags<crate::components::proxy::flags::Flags>),
    /// Run the container runtime as a standalone CRI service, for any kubelet
    Runtime(crate::components::runtime::Flags),
    /// Print a shell completion script for bash, zsh or fish
    Completion(crate::manual::CompletionArgs),
    /// Print the release, the commit and the Kubernetes versions
    Version,
    /// Write the man pages
    #[command(hide = true)]
    ManPages(crate::manual::ManPagesArgs),
    /// Run the web server of the demo pods
    #[command(hide = true)]
    DemoServer(isopod_local_commands::demo::ServerFlags),
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_last_value_of_a_repeated_flag_wins() {
        Cli::command().debug_assert();
        let parsed = Cli::try_parse_from(["isopod", "server", "--node-name=a", "--node-name=b"]);
        let Ok(Cli { command: Command::Server(flags) }) = parsed else { panic!("{parsed:?}") };
        assert_eq!(flags.args.node_name.as_deref(), Some("b"));
    }

    #[test]
    fn directory_flags_may_precede_or_follow_a_subcommand() {
        for line in [["--data-dir=/d", "list"], ["list", "--data-dir=/d"]] {
            for command in ["image", "token", "certificate", "snapshot"] {
                let parsed = Cli::try_parse_from(["isopod", command].into_iter().chain(line));
                let parsed = format!("{:?}", parsed.expect("flags"));
                assert!(parsed.contains("data_dir: \"/d\""), "{parsed}");
            }
        }
    }

    /// `isopod down` finds processes and mounts by absolute path.
    #[test]
    fn directories_are_made_absolute() {
        let parsed = Cli::try_parse_from(["isopod", "down", "--data-dir=d", "--run-dir=a/r"]);
        let Ok(Cli { command: Command::Down(args) }) = parsed else { panic!("{parsed:?}") };
        let here = std::env::current_dir().expect("a directory");
        assert_eq!((args.directories.data_dir, args.directories.run_dir), (here.join("d"), here.join("a/r")));
    }
}
