//! Files of another user in a data directory.

use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, run, until};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::time::Duration;

const OTHER_UID: Option<u32> = Some(1234);

#[test]
fn a_server_refuses_addon_files_owned_by_another_user() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let (data_dir, addons) = (cluster.data_dir(), cluster.data_dir().join("addons"));
    fs::create_dir_all(&addons)?;
    for name in ["own", "planted"] {
        let namespace = format!("apiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}}}\n");
        fs::write(addons.join(format!("{name}.yaml")), namespace)?;
    }
    chown(addons.join("planted.yaml"), OTHER_UID, OTHER_UID)?;
    chown(&addons, OTHER_UID, OTHER_UID)?;
    for mode in [0o1777, 0o777] {
        fs::set_permissions(&data_dir, Permissions::from_mode(mode))?;
        let up = run(&mut cluster.isopod_command(&["up"], &["--no-context", "--disable-agent"]), None)?;
        ensure!(!up.ok && up.err.contains("addons belongs to user 1234"), "{up:?}");
        ensure!(data_dir.metadata()?.permissions().mode() & 0o7777 == mode);
    }

    chown(&addons, Some(0), Some(0))?;
    cluster.launch()?;
    cluster.wait_ready()?;
    until("the planted file is reported", Duration::from_secs(60), || {
        cluster.kubectl(&["get", "namespace", "own"])?;
        let events = cluster.kubectl(&["get", "events", "-A", "--field-selector=reason=AddonFailed"])?;
        ensure!(events.contains("planted.yaml belongs to user 1234"), "{events}");
        Ok(())
    })?;
    ensure!(!cluster.kubectl(&["get", "namespaces"])?.contains("planted"));
    Ok(())
}
