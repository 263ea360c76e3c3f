//! `isopod up`, `down` and the hints of `isopod status` on an installed machine, and what the user of sudo gets.

use super::MAIN_PID;
use super::machine::Machine;
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Lan, run_ok};
use std::process::Command;

/// A user, and a mirror of upstream's downloads with the test's kubectl. A second mirror has a wrong checksum.
const PREPARE: &str = r#"set -e
mkdir -m 755 /var/lib/ann && chown 4711 /var/lib/ann && echo 'ann:x:4711:4711::/var/lib/ann:/bin/sh' >> /etc/passwd
place=release/v1.36.9/bin/linux/$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
mkdir -p $place && mv kubectl $place && sha256sum < $place/kubectl | cut -c 1-64 > $place/kubectl.sha256
echo v1.36.9 > release/stable-1.36.txt
cp -rl release damaged && rm damaged/${place#*/}/kubectl && echo > damaged/${place#*/}/kubectl
mkdir bare && ln -s /usr/bin/* bare && rm -f bare/kubectl"#;
/// As under sudo, on a machine without kubectl.
const INSTALL: &str = "PATH=$PWD/bare SUDO_UID=4711 SUDO_USER=ann sh first/install.sh --kubectl-url";
const AS_ANN: &str = "setpriv --reuid 4711 --regid 4711 --clear-groups env HOME=/var/lib/ann";
const MAX_PODS: &str = "kubectl wait node/installed --timeout=1m --for=jsonpath={.status.capacity.pods}";

#[test]
fn the_user_of_sudo_gets_kubectl_and_commands_go_through_the_service() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let machine = Machine::boot(&lan.host()?)?;
    machine.publish("first", binary(), 0)?;
    run_ok(
        Command::new("sh").args(["-c", r#"cp "$(command -v kubectl)" ."#]).current_dir(machine.releases()),
    )?;
    machine.run(PREPARE)?;
    let empty = machine.files()?;
    let refuses = |line: &str, wanted: &str| {
        let ran = machine.try_run(line)?;
        ensure!(!ran.ok && ran.err.contains(wanted), "{line}: expected {wanted:?} in {ran:?}");
        Ok(())
    };
    let is_the_service = format!("grep \"^$({MAIN_PID} isopod) \" /var/lib/isopod/server.pid");

    // The service takes over a cluster that `isopod up` has started, with its flags.
    machine
        .run("tar -xzf first/*.tar.gz isopod && ./isopod up --no-context --max-pods 50 && ./isopod down")?;
    machine.prints(&format!("{INSTALL} $URL/damaged 2>&1"), "does not match its checksum")?;
    machine.run("test ! -e /usr/local/bin/kubectl")?;
    machine.prints(&format!("{INSTALL} $URL/release | tail -n 1"), "next: kubectl")?;
    machine.prints(&format!("{AS_ANN} /usr/local/bin/kubectl get nodes"), " Ready ")?;
    machine.run(&format!(
        "{is_the_service} && grep 'max-pods: .*50' /etc/isopod.yaml.d/up.yaml && {MAX_PODS}=50"
    ))?;

    // A flag takes effect, lasts, and causes no second restart.
    machine.prints("isopod up --registry --max-pods 7", "saved in /etc/isopod.yaml.d/up.yaml")?;
    machine
        .run(&format!("{is_the_service} && curl -fsS --retry 30 --retry-all-errors localhost:5000/v2/"))?;
    machine.run(&format!("systemctl restart isopod && {MAX_PODS}=7"))?;
    machine.prints("isopod up --registry", "already running")?;
    machine.run("echo 'max-pods: 70' >> /etc/isopod.yaml")?;
    machine.prints("isopod up 2>&1", "max-pods has no effect: a flag of `isopod up` overrides it")?;
    machine.run("sed -i '$d' /etc/isopod.yaml")?;
    // The port of the releases is in use.
    refuses("isopod up --ignore-checks --https-port 8080", "isopod.service keeps its previous flags")?;
    machine.run(&is_the_service)?;
    refuses("isopod up --config /dev/null --max-pods 8", "reads /etc/isopod.yaml instead")?;
    machine.run("echo 'kubelet-config: /gone' >> /etc/isopod.yaml.d/up.yaml")?;
    machine.run(&format!("isopod up --reset-flags && {is_the_service} && {MAX_PODS}=110"))?;

    // Another data directory would be a new, empty cluster.
    machine.run("echo 'data-dir: /var/lib/other' >> /etc/isopod.yaml && ! systemctl restart isopod")?;
    refuses("isopod up", "sets data-dir to /var/lib/other, which has no cluster")?;
    machine.run("test ! -e /var/lib/other && sed -i '$d' /etc/isopod.yaml && isopod up")?;

    machine.run("isopod down && ! systemctl is-active isopod")?;
    refuses("isopod status", "start one with `systemctl start isopod`; its log is `journalctl -u isopod`")?;
    machine.run(&format!("isopod up --max-pods 9 && {is_the_service}"))?;

    machine.run("mkdir /etc/systemd/system/isopod.service.d")?;
    machine.run(
        "printf '[Service]\\nExecStart=\\nExecStart=isopod server --max-pods 5\\n' \
         > /etc/systemd/system/isopod.service.d/a.conf && systemctl daemon-reload",
    )?;
    refuses("isopod up --max-pods 6", "--max-pods was not applied")?;

    // A failed join must not end in a new cluster.
    machine.run("SUDO_UID=4711 isopod down --purge")?;
    refuses("isopod up --server https://127.0.0.1:1 --token $TOKEN", "failed to join")?;
    machine.run("! systemctl is-active isopod | grep ^activ && test ! -e /etc/isopod.yaml.d")?;
    machine.run("! systemctl start isopod")?;
    refuses("isopod up", "has not joined https://127.0.0.1:1")?;
    machine.run("test ! -e /var/lib/isopod/etcd")?;

    machine.run("echo 'data-dir: /var/lib/other' >> /etc/isopod.yaml")?;
    refuses("isopod-uninstall --purge", "nothing was stopped or deleted: /etc/isopod.yaml sets data-dir")?;
    machine.run("sed -i '$d' /etc/isopod.yaml")?;
    machine.run("SUDO_UID=4711 isopod-uninstall --purge && ! grep name: /var/lib/ann/.kube/config")?;
    assert_eq!(machine.files()?, empty);
    Ok(())
}
