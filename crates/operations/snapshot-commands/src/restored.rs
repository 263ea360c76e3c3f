//! Prepares the next start of a server whose store was restored, and says what is left to do.

use anyhow::{Result, bail};
use isopod_installation::node_record::NodeRecord;
use isopod_installation::process::Process;
use isopod_installation::{last_start, role};
use isopod_store_snapshot::{Origin, RestoreOutcome};
use std::path::Path;

/// The server's copy of the backup schedule.
pub const BACKUP_SCHEDULE: &str = "backup-schedule.json";
/// An empty file that makes the server pause the backup schedules of the restored store.
pub const RESTORE_MARK: &str = "backup-schedules-restored";

/// What follows from restoring the CAs of before a rotation.
pub const REVIVED_CAS: &str = "kubeconfigs and certificates of the retired CAs work again, and newer ones do not; give the agents a \
    new token, and run `isopod certificate rotate-ca` again";

/// Fails unless the directory is that of a stopped server, or of none yet.
pub fn require_stopped(data_dir: &Path) -> Result<()> {
    role::refuse_agent(data_dir)?;
    if let Some(server) = Process::of(data_dir) {
        bail!(
            "the server of {} is running (pid {}): stop it first with `isopod down`, or terminate that process to \
             leave its containers running",
            data_dir.display(),
            server.pid
        );
    }
    Ok(())
}

/// Makes a plain `isopod up` start the restored cluster, and returns the lines to print.
pub fn prepare_start(data_dir: &Path, done: &RestoreOutcome, has_volumes: bool) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    lines.extend(done.aside.iter().map(|aside| {
        format!(
            "the previous store{} moved to {}",
            if aside.join("pki").exists() { " and keys were" } else { " was" },
            aside.display()
        )
    }));
    if done.keys {
        lines.push("the cluster's CAs and keys were restored from the snapshot".to_owned());
    }
    if let Some(error) = &done.damaged_keys {
        let outcome = if done.keys { "they were restored all the same" } else { "this server keeps its own" };
        lines.push(format!("warning: the snapshot's keys are damaged, and {outcome} ({error})"));
    }
    if done.replaced_cas {
        lines.push(format!("warning: this server had other CAs. If it belonged to another cluster, no action is needed. If you rotated \
             the CAs after the snapshot: {REVIVED_CAS}"));
    }
    lines.push(
        "users, tokens and roles that were removed after the snapshot are back: remove them again".to_owned(),
    );
    isopod_pki::write_private(&data_dir.join(RESTORE_MARK), b"")?;
    if let Some(path) = &done.encryption_provider_config {
        lines.push(format!(
            "the server was started with --encryption-provider-config: pass it {}",
            path.display()
        ));
    }
    // The cluster is in the embedded store now.
    last_start::edit(data_dir, |flags| {
        for name in ["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"] {
            flags.0.remove(name);
        }
    })?;
    match &done.origin {
        Some(origin) => lines.extend(adopt(data_dir, origin, has_volumes)?),
        None => NodeRecord::after_restore(data_dir)?,
    }
    if done.clustered {
        lines.push(
            "this server is now the only member of its cluster: start it, then run `isopod rejoin --server URL \
             --token TOKEN` on the others"
                .to_owned(),
        );
    }
    Ok(lines)
}

/// Takes over the snapshot's CIDRs and domain. A new machine also takes the server's name, to which its volumes are tied.
/// Returns the lines to print.
pub fn adopt(data_dir: &Path, origin: &Origin, has_volumes: bool) -> Result<Vec<String>> {
    let (own, node) = (NodeRecord::node_name(data_dir)?, &origin.node);
    NodeRecord::adopt(data_dir, own.as_ref().unwrap_or(node), &origin.settings, true)?;
    last_start::adopt_domain(data_dir, &origin.settings.cluster_domain)?;
    let mut lines = Vec::new();
    match own {
        Some(own) if own == *node => return Ok(lines),
        Some(own) => lines.push(format!("the snapshot is from server {node}; this one keeps its name {own}. If {node} is gone, delete its Node after \
             the start")),
        None if has_volumes => lines.push(format!("this server takes the name {node} from the backup")),
        None => lines.push(format!(
            "this server takes the name {node} from the snapshot; a snapshot has no volumes, so restore \
             them with `isopod backup restore --lost-volumes`, or copy them to {}",
            data_dir.join(isopod_rules::local_volumes::LOCAL_VOLUME_DIR).display()
        )),
    }
    if !origin.flags.is_empty() {
        lines.push(format!(
            "{node} had these flags; pass the flags that this machine needs: {}",
            origin.flags.join(" ")
        ));
    }
    Ok(lines)
}
