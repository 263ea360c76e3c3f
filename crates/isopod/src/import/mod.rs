//! `isopod import`: takes over the k3s or kubeadm cluster on this machine.

pub(crate) mod settings;

use anyhow::Result;
use clap::{Args, Subcommand};
use isopod_client::{Clock, SystemClock};
use isopod_containerd_images::Images;
use isopod_import::{Cluster, Plan, Root, k3s, kubeadm};
use isopod_installation::data_dir;
use isopod_installation::directories::Directories;
use isopod_installation::node_record::NodeRecord;
use std::path::PathBuf;

/// Flags of `isopod import`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    directories: Directories,
    /// Print the plan and write nothing; the cluster may still be running
    #[arg(long, global = true)]
    dry_run: bool,
    /// etcd snapshot to read the objects from [default: the cluster's datastore on this machine]
    #[arg(long, global = true, value_name = "FILE")]
    etcd_snapshot: Option<PathBuf>,
    /// Root directory of the source cluster's files, such as the mounted disk of another machine
    #[arg(long, global = true, default_value = "/", value_name = "DIR")]
    source_root: PathBuf,
    /// Names of settings in the import plan to leave out
    #[arg(long, global = true, value_delimiter = ',', value_name = "LIST")]
    without: Vec<String>,
    #[command(subcommand)]
    source: SourceArgs,
}

/// The distributions that can be imported.
#[derive(Subcommand, Debug, Clone)]
enum SourceArgs {
    /// Import the cluster of the k3s server on this machine
    K3s {
        /// k3s' data directory [default: the one in its configuration, else /var/lib/rancher/k3s]
        #[arg(long, value_name = "DIR")]
        k3s_data_dir: Option<PathBuf>,
        /// k3s' configuration file [default: the one in its unit, else /etc/rancher/k3s/config.yaml]
        #[arg(long, value_name = "FILE")]
        k3s_config: Option<PathBuf>,
    },
    /// Import the cluster whose control plane kubeadm set up on this machine
    Kubeadm,
}

fn read(args: &ImportArgs) -> Result<Cluster> {
    let root = Root::new(std::path::absolute(&args.source_root)?);
    let (snapshot, hostname) = (args.etcd_snapshot.clone(), isopod_installation::node::hostname()?);
    Ok(match args.source.clone() {
        SourceArgs::K3s { k3s_data_dir: data_dir, k3s_config: config } => {
            k3s::read(&k3s::Options { root, data_dir, config, snapshot, hostname })?
        }
        SourceArgs::Kubeadm => kubeadm::read(&kubeadm::Options { root, snapshot, hostname })?,
    })
}

/// Prints the plan, and carries it out unless it is a dry run.
pub(crate) fn run(args: &ImportArgs) -> Result<()> {
    let data_dir = &args.directories.data_dir;
    data_dir::require_entry(data_dir)?;
    isopod_import::check_target(data_dir)?;
    let mut plan = Plan::new(read(args)?, data_dir, SystemClock.now(), Images::read)?;
    let config = settings::complete(&mut plan.cluster, data_dir, &args.without)?;
    println!("{plan}");
    plan.check_space()?;
    if args.dry_run {
        if let Err(running) = plan.check_stopped() {
            println!("Before the import: {running}");
        }
        println!("Dry run: nothing was written.");
        return Ok(());
    }
    plan.check_stopped()?;
    data_dir::prepare(data_dir)?;
    let _lock = data_dir::lock(data_dir)?;
    isopod_import::check_target(data_dir)?;
    NodeRecord::new(&config.node_name, &config.cluster_cidrs, &config.service_cidrs).save(data_dir)?;
    plan.write(&data_dir.join(data_dir::RUNTIME), &mut |step| println!("{step}"))?;
    println!("Imported. Start the cluster with: isopod up --data-dir {}", data_dir.display());
    Ok(())
}
