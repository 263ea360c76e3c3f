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

mod compat {
    use crate::{binary, sandbox};
    use anyhow::{Result, ensure};
    use isopod_testkit::{run_ok, until};
    use std::net::TcpListener;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    /// Makes `$2` a root with the glibc and `getent` of the sysroot `$1`, RHEL 9's `nsswitch.conf`, and the module in `$0`
    /// under the name that this file has. `$3` is the binary, and `$4` the port of an API server.
    const MAKE_ROOT: &str = r#"cd "$2" && mkdir -p usr/bin etc lib64 proc dev && ln -s lib64 lib
cp "$1"/lib64/*.so.? lib64 && cp "$1/usr/bin/getent" usr/bin && cp "$3" isopod
echo 'hosts: files dns myhostname' > etc/nsswitch.conf
cc -shared -fPIC -DADDRESS='"127.0.0.1"' -DLOADERS='"/loaders"' -o lib64/libnss_myhostname.so.2 \
    -D_nss_site_gethostbyname2_r=_nss_myhostname_gethostbyname2_r "$0"
echo "{clusters: [{name: a, cluster: {server: 'http://guest:$4'}}], users: [{name: a, user: {}}],
    contexts: [{name: a, context: {cluster: a, user: a}}], current-context: a}" > kubeconfig"#;
    const RUN: &str = r#"mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev"
exec chroot "$0" /isopod kube-scheduler --kubeconfig /kubeconfig --secure-port 0"#;

    #[test]
    fn a_name_of_an_nss_module_resolves_with_the_glibc_of_rhel_9_and_10() -> Result<()> {
        sandbox!();
        for version in ["2.34", "2.39"] {
            let (root, server) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
            server.set_nonblocking(true)?;
            let package = env!("CARGO_MANIFEST_DIR");
            let sysroot =
                format!("{package}/../../target/tools/glibc-{version}/x86_64-conda-linux-gnu/sysroot");
            let mut make = Command::new("sh");
            make.args(["-ec", MAKE_ROOT, &format!("{package}/tests/e2e/nss_module.c"), &sysroot]);
            run_ok(make.arg(root.path()).arg(binary()).arg(server.local_addr()?.port().to_string()))?;

            let mut scheduler = Command::new("unshare");
            scheduler.args(["--mount", "sh", "-ec", RUN]).arg(root.path()).stdin(Stdio::null());
            let mut scheduler = scheduler.spawn()?;
            let connected =
                until("a connection to `guest`", Duration::from_secs(60), || Ok(server.accept()?));
            let exit = scheduler.try_wait()?;
            scheduler.kill().and_then(|()| scheduler.wait())?;
            ensure!(connected.is_ok(), "glibc {version}: no connection; exit status {exit:?}");
            let loaders = std::fs::read_to_string(root.path().join("loaders"))?;
            ensure!(loaders.contains("getent") && !loaders.contains("isopod"), "glibc {version}: {loaders}");
        }
        Ok(())
    }
}
