//! What a data directory is for: a server or an agent.
//!
//! A server that finds no store creates a new cluster. Commands therefore ask for the role first, so that a forgotten
//! flag or the wrong command never turns a member of one cluster into an empty cluster of its own.

use crate::config::Config;
use anyhow::{Context, Result, bail};
use isopod_membership::Joined;
use std::path::Path;

/// File with the `--etcd-servers` of the last start, if there were any.
const EXTERNAL_STORE: &str = "etcd-servers";

/// The role of a data directory.
#[derive(Debug)]
pub(crate) enum Role {
    /// Neither a server nor an agent has used it.
    Unused,
    /// It has a control plane's CAs.
    Server,
    /// It has joined a cluster as a node.
    Agent(Box<Joined>),
}

impl Role {
    /// A directory with the files of both is a server's, since its store may hold data.
    pub(crate) fn of(data_dir: &Path) -> Result<Self> {
        if data_dir.join("pki").exists() {
            return Ok(Self::Server);
        }
        Ok(Joined::read(data_dir)?.map_or(Self::Unused, |joined| Self::Agent(Box::new(joined))))
    }
}

/// Fails if the directory is an agent's.
pub(crate) fn refuse_agent(data_dir: &Path) -> Result<()> {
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

/// Fails if a server with this configuration would create a new cluster in a directory that belongs to one.
pub(crate) fn check_server(config: &Config) -> Result<()> {
    refuse_agent(&config.data_dir)?;
    let marker = config.data_dir.join(EXTERNAL_STORE);
    let has_store = config.etcd.is_some() || config.join.is_some() || config.data_dir.join("etcd").exists();
    match std::fs::read_to_string(&marker) {
        Ok(servers) if !has_store => bail!(
            "the cluster of {} is stored in an external etcd: pass --etcd-servers={servers} again, or remove {} to \
             create an empty cluster",
            config.data_dir.display(),
            marker.display()
        ),
        _ => Ok(()),
    }
}

/// Whether the server last ran on an external etcd.
pub(crate) fn has_external_store(data_dir: &Path) -> bool {
    data_dir.join(EXTERNAL_STORE).exists()
}

/// Records which store the server has started with, for [`check_server`].
pub(crate) fn record_store(config: &Config) -> Result<()> {
    let marker = config.data_dir.join(EXTERNAL_STORE);
    match &config.etcd {
        Some(etcd) => Ok(isopod_pki::write_private(&marker, etcd.servers.join(",").as_bytes())?),
        None if marker.exists() => {
            std::fs::remove_file(&marker).with_context(|| format!("failed to remove {}", marker.display()))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;
    use crate::flags::tests::parse;

    #[test]
    fn omitting_a_recorded_external_etcd_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = |servers: &[&str]| {
            let mut line = vec![format!("--data-dir={}", dir.path().display()), "--node-name=n".to_owned()];
            line.extend(servers.iter().map(|server| format!("--etcd-servers={server}")));
            Config::load(parse(&line)).unwrap()
        };
        let (built_in, external) = (config(&[]), config(&["http://192.0.2.1:2379"]));
        check_server(&built_in).unwrap();
        record_store(&external).unwrap();
        check_server(&external).unwrap();
        let error = check_server(&built_in).unwrap_err().to_string();
        assert!(error.contains("pass --etcd-servers=http://192.0.2.1:2379 again"), "{error}");
        // A restored snapshot moves the cluster into the built-in store.
        std::fs::create_dir(dir.path().join("etcd")).unwrap();
        check_server(&built_in).unwrap();
        record_store(&built_in).unwrap();
        assert!(!dir.path().join(EXTERNAL_STORE).exists());
    }
}
