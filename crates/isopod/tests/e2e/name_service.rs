//! A host whose `nsswitch.conf` names a module: its names resolve, and only `getent` loads it.

use crate::{BUSYBOX, binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Agent, Cluster, ClusterOptions, busybox, run_ok, until};
use std::process::Command;
use std::time::Duration;

/// `$1` is the directory for the module, and `$2` the address of its hosts. No nameserver answers.
const INSTALL_MODULE: &str = r#"cd "$1" && mkdir lib
cc -shared -fPIC -DADDRESS="\"$2\"" -DLOADERS="\"$1/loaders\"" -o lib/libnss_site.so.2 "$0"
mount -t overlay -o lowerdir="$1/lib:/usr/lib" overlay /usr/lib
printf '%s: site files\n' passwd group > nsswitch.conf
echo 'hosts: files site [NOTFOUND=return] dns' >> nsswitch.conf
echo 'nameserver 127.0.0.1' > resolv.conf
for file in nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done"#;

#[test]
fn names_of_an_nss_module_resolve_without_loading_it() -> Result<()> {
    sandbox!();
    let options = ClusterOptions { flags: vec!["--tls-san=server.local,guest".into()] };
    let mut cluster = Cluster::prepare(binary(), &options)?;
    let (module, directory) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/nss_module.c"), tempfile::tempdir()?);
    let mut install = Command::new("sh");
    run_ok(
        install
            .args(["-ec", INSTALL_MODULE, module])
            .arg(directory.path())
            .arg(cluster.host.address.to_string()),
    )?;
    cluster.launch()?;
    cluster.wait_ready()?;

    let (image, token) =
        (busybox(BUSYBOX)?.write(directory.path())?, cluster.isopod(&["token"], &["create", "--node"])?);
    for (name, server) in [("by-mdns", "server.local"), ("by-module", "guest")] {
        let host = cluster.lan.host()?;
        let mut agent = Agent::new(&cluster, host, name, &image)?;
        agent.launch(&[
            &format!("--server=https://{server}:6443"),
            "--token",
            token.trim(),
            "--node-name",
            name,
        ])?;
        until(name, Duration::from_secs(60), || cluster.kubectl(&["get", "node", name]))?;
    }

    let overrides = r#"--overrides={"spec": {"nodeName": "node-1"}}"#;
    cluster.kubectl(&["run", "web", "--image=absent.local/web:1", overrides])?;
    until("the pull says why the name is unknown", Duration::from_secs(120), || {
        let events = cluster.kubectl(&["get", "events"])?;
        ensure!(events.contains("a .local name needs mDNS"), "{events}");
        Ok(())
    })?;
    let loaders = std::fs::read_to_string(directory.path().join("loaders"))?;
    ensure!(loaders.contains("getent") && !loaders.contains("isopod"), "{loaders}");
    Ok(())
}
