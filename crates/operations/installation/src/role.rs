//! What a data directory is for: a server or an agent.
//!
//! A server that finds no store creates a new cluster. Commands therefore ask for the role first, so that a forgotten
//! flag or the wrong command never turns a member of one cluster into an empty cluster of its own.

use crate::node_record;
use anyhow::{Context, Result, bail};
use isopod_membership::Joined;
use std::path::Path;

/// File with the `--etcd-servers` of the last start, if there were any.
const EXTERNAL_STORE: &str = "etcd-servers";
/// File with the `--server` of a service that has yet to join, until a server has started.
const PENDING_JOIN: &str = "pending-join";

/// The role of a data directory.
#[derive(Debug)]
pub enum Role {
    /// Neither a server nor an agent has used it.
    Unused,
    /// It has a control plane's CAs.
    Server,
    /// It has joined a cluster as a node.
    Agent(Box<Joined>),
}

impl Role {
    /// A directory with the files of both is a server's, since its store may hold data.
    pub fn of(data_dir: &Path) -> Result<Self> {
        if data_dir.join("pki").exists() {
            return Ok(Self::Server);
        }
        Ok(Joined::read(data_dir)?.map_or(Self::Unused, |joined| Self::Agent(Box::new(joined))))
    }
}

/// Fails if the directory is an agent's.
pub fn refuse_agent(data_dir: &Path) -> Result<()> {
    if let Role::Agent(joined) = Role::of(data_dir)? {
        bail!(
            "{} is the data directory of the agent {:?}, not of a server: run this command on a server ({}), or start the \
             agent with `isopod up` or `isopod agent`",
            data_dir.display(),
            joined.node,
            joined.servers.join(", ")
        );
    }
    Ok(())
}

/// Where the flags of a server say that its cluster is stored.
#[derive(Debug, Clone, Copy)]
pub enum StoreKind<'a> {
    /// In the data directory, which gets a new cluster if it has none.
    Embedded,
    /// In the HA cluster that the server joins.
    Joined,
    /// In the etcd with these URLs.
    External(&'a [String]),
}

/// Fails if a server with this store would create a new cluster in a directory that belongs to one.
pub fn check_server(data_dir: &Path, store: StoreKind<'_>) -> Result<()> {
    crate::data_dir::require_mounted(data_dir)?;
    refuse_agent(data_dir)?;
    let marker = data_dir.join(EXTERNAL_STORE);
    let has_store = !matches!(store, StoreKind::Embedded) || data_dir.join("etcd").exists();
    let pending = data_dir.join(PENDING_JOIN);
    if let (false, Ok(server)) = (has_store, std::fs::read_to_string(&pending)) {
        bail!(
            "this server has not joined {server}: repeat `isopod up` with --server and --token, or remove {} to create \
             a new cluster",
            pending.display()
        );
    }
    match std::fs::read_to_string(&marker) {
        Ok(servers) if !has_store => bail!(
            "the cluster of {} is stored in an external etcd: pass --etcd-servers={servers} again, or remove {} and {} to \
             create an empty cluster",
            data_dir.display(),
            marker.display(),
            data_dir.join(node_record::FILE).display()
        ),
        _ if matches!(store, StoreKind::Embedded) => {
            refuse_lost_agent(data_dir)?;
            refuse_lost_store(data_dir)?;
            refuse_lost_keys(data_dir)
        }
        _ => refuse_lost_keys(data_dir),
    }
}

/// Fails if an agent has run in the directory, and the record of its cluster is gone.
fn refuse_lost_agent(data_dir: &Path) -> Result<()> {
    let (joined, certificate) =
        (data_dir.join("join-ca.sha256"), data_dir.join("kubelet/kubelet-client-current.pem"));
    if joined.exists() && certificate.exists() && !data_dir.join("pki").exists() {
        bail!(
            "this machine was an agent, but {} is missing: run `isopod agent --server URL --token TOKEN` or, to create a \
             new cluster, remove {}",
            data_dir.join("agent.json").display(),
            joined.display()
        );
    }
    Ok(())
}

/// Fails if a server would replace a lost key of the cluster in its store. A rejoin fetches the keys again.
fn refuse_lost_keys(data_dir: &Path) -> Result<()> {
    let record = data_dir.join(node_record::FILE);
    let has_store =
        has_external_store(data_dir) || matches!(isopod_etcd::is_member(&data_dir.join("etcd")), Ok(true));
    // An import leaves a store and a record, and some keys for the first start to create.
    let has_run = record.exists() && data_dir.join(crate::admin::KUBECONFIG_AT).exists();
    if !has_store || !has_run || crate::rejoin::path(data_dir).exists() {
        return Ok(());
    }
    let missing = isopod_pki::missing_keys(&data_dir.join("pki"));
    let Some(first) = missing.first() else { return Ok(()) };
    let more =
        if missing.len() > 1 { format!(", as are {} more keys", missing.len() - 1) } else { String::new() };
    let remedy = match isopod_membership::settings_path(data_dir).exists() {
        true => "run `isopod rejoin --server URL --token TOKEN`",
        false => "restore it from a backup, or run `isopod snapshot restore`",
    };
    bail!(
        "{} is missing{more}: {remedy}; to create new keys, which lock out existing clients and cannot decrypt existing \
         Secrets, remove {}",
        first.display(),
        record.display()
    )
}

/// Whether the directory of a server that uses no external etcd has no store.
pub fn lacks_store(data_dir: &Path) -> bool {
    !has_external_store(data_dir) && matches!(isopod_etcd::is_member(&data_dir.join("etcd")), Ok(false))
}

/// Fails if a single server has run in the directory, and its store is gone. An HA server has another remedy.
fn refuse_lost_store(data_dir: &Path) -> Result<()> {
    let (store, record) = (data_dir.join("etcd"), data_dir.join(node_record::FILE));
    let is_single = !isopod_membership::settings_path(data_dir).exists();
    // Opening the store reports one that cannot be read.
    if is_single && record.exists() && matches!(isopod_etcd::is_member(&store), Ok(false)) {
        bail!(
            "this server had a cluster, but {} has no data: mount its disk, run `isopod snapshot restore` or, to create an \
             empty cluster, remove {}",
            store.display(),
            record.display()
        );
    }
    Ok(())
}

/// Whether the server last ran on an external etcd.
pub fn has_external_store(data_dir: &Path) -> bool {
    data_dir.join(EXTERNAL_STORE).exists()
}

/// Records that a service is about to join `server`. The service gets that flag for one start only, so after a failure
/// [`check_server`] keeps its next start, as at a reboot, from creating a cluster.
pub fn record_pending_join(data_dir: &Path, server: &str) -> Result<()> {
    Ok(isopod_pki::write_private(&data_dir.join(PENDING_JOIN), server.as_bytes())?)
}

fn remove_marker(marker: &Path) -> Result<()> {
    if marker.exists() {
        std::fs::remove_file(marker).with_context(|| format!("failed to remove {}", marker.display()))?;
    }
    Ok(())
}

/// Records which store the server has started with, for [`check_server`].
pub fn record_store(data_dir: &Path, store: StoreKind<'_>) -> Result<()> {
    remove_marker(&data_dir.join(PENDING_JOIN))?;
    let marker = data_dir.join(EXTERNAL_STORE);
    match store {
        StoreKind::External(servers) => Ok(isopod_pki::write_private(&marker, servers.join(",").as_bytes())?),
        _ => remove_marker(&marker),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_run_refuses_to_replace_its_lost_store() {
        let directory = tempfile::tempdir().unwrap();
        let (data_dir, store) = (directory.path(), directory.path().join("etcd"));
        let is_refused = || {
            check_server(data_dir, StoreKind::Embedded)
                .is_err_and(|error| error.to_string().contains("had a cluster"))
        };
        assert!(!is_refused());
        node_record::NodeRecord::new("a", &[], &[]).save(data_dir).unwrap();
        assert!(is_refused());
        std::fs::create_dir_all(store.join("lost+found")).unwrap();
        assert!(is_refused());
        check_server(data_dir, StoreKind::Joined).unwrap();
        drop(isopod_etcd::open(isopod_etcd::Config::new(&store)).unwrap());
        check_server(data_dir, StoreKind::Embedded).unwrap();
    }

    #[test]
    fn a_pending_join_refuses_a_new_cluster_until_a_server_has_started() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        record_pending_join(data_dir, "https://192.0.2.1:6443").unwrap();
        let refusal = check_server(data_dir, StoreKind::Embedded).unwrap_err().to_string();
        assert!(refusal.contains("has not joined https://192.0.2.1:6443"), "{refusal}");
        check_server(data_dir, StoreKind::Joined).unwrap();
        record_store(data_dir, StoreKind::Joined).unwrap();
        check_server(data_dir, StoreKind::Embedded).unwrap();
    }
}
