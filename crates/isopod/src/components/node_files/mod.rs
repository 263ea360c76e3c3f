//! `isopod node-files`: writes the certificates and kubeconfigs that a standalone kubelet and kube-proxy need.
//!
//! The certificates are issued by the CAs in the data directory, so the command runs on a control plane machine, and
//! its output directory is then copied to the node.

use anyhow::{Context, Result};
use clap::Args;
use isopod_client::{Clock, SystemClock};
use isopod_installation::data_dir;
use isopod_installation::directories::Directories;
use isopod_pki::{Authority, Credentials, Identity};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Lifetime of a node's certificates.
const LIFE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Flags of `isopod node-files`.
#[derive(Args, Debug, Clone)]
pub(crate) struct NodeFilesArgs {
    #[command(flatten)]
    directories: Directories,
    /// Name of the node
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// IP addresses of the node
    #[arg(long, required = true, value_delimiter = ',', value_name = "IP")]
    node_ip: Vec<IpAddr>,
    /// URL at which the node reaches the API server
    #[arg(long, value_name = "URL")]
    server: String,
    /// Output directory
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Writes the files.
pub(crate) fn run(args: NodeFilesArgs) -> Result<()> {
    data_dir::require_entry(&args.directories.data_dir)?;
    let pki = args.directories.data_dir.join("pki");
    let authority = |name: &str| {
        Authority::from_files(&pki.join(format!("{name}.crt")), &pki.join(format!("{name}.key")))
            .with_context(|| format!("failed to read the {name} CA in {}", pki.display()))
    };
    let (clients, serving) = (authority("client-ca")?, authority("serving-ca")?);
    isopod_pki::make_directory(&args.out)?;
    let now = SystemClock.now();
    let write = |name: &str, text: &str| {
        isopod_pki::write_private(&args.out.join(name), text.as_bytes())
            .with_context(|| format!("failed to write {name}"))
    };
    let user = format!("system:node:{}", args.node_name);
    for (file, user, group) in [
        ("kubelet.kubeconfig", user.as_str(), Some("system:nodes")),
        ("kube-proxy.kubeconfig", "system:kube-proxy", None),
    ] {
        let leaf = clients.issue(&Identity::client(user, group), LIFE, now)?;
        let credentials = Credentials::Certificate(&leaf);
        write(
            file,
            &isopod_pki::kubeconfig("isopod", &args.server, serving.certificate_pem(), user, &credentials),
        )?;
    }
    let identity = Identity::server(&user, [args.node_name.clone()], args.node_ip.iter().copied());
    let leaf = serving.issue(&identity, LIFE, now)?;
    write("kubelet.crt", &leaf.certificate_pem)?;
    write("kubelet.key", &leaf.key_pem)?;
    write("client-ca.crt", clients.certificate_pem())?;
    write("serving-ca.crt", serving.certificate_pem())
}
