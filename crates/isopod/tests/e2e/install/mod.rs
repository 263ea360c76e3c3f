//! `install.sh` on a machine with the real systemd, which downloads from a server on its loopback interface.

mod bad_input;
mod compat;
mod machine;
mod proxy;
mod restart;
mod service;
mod tutorial;

use crate::{binary, control_plane, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::Lan;
use machine::Machine;
use std::time::{Duration, Instant};

const MAIN_PID: &str = "systemctl show --property MainPID --value";
/// The brackets keep the pattern from matching the shell.
const CONTAINERS: &str = "pgrep -f 'demo-serve[r]'";

/// Leaves the settings of a package that was removed, but not purged.
const REMOVED_PACKAGE: &str = r"mkdir -p deb/DEBIAN deb/etc && chmod 755 deb/DEBIAN
install -m 600 /dev/null deb/etc/isopod.yaml && echo /etc/isopod.yaml > deb/DEBIAN/conffiles
printf '%s\n' 'Package: isopod' 'Version: 1' 'Architecture: all' 'Maintainer: a' 'Description: a' > deb/DEBIAN/control
dpkg-deb --build deb && dpkg --install deb.deb && dpkg --remove isopod";

#[test]
fn the_script_installs_upgrades_and_uninstalls_a_server() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let machine = Machine::boot(&lan.host()?)?;
    machine.publish("first", binary(), 0)?;
    machine.publish("next", binary(), 8)?;
    machine.publish_stand_in("broken", "return 3")?;
    machine.run("mkdir /var/lib/dpkg && touch /var/lib/dpkg/status")?;
    let (empty, main_pid) = (machine.files()?, format!("{MAIN_PID} isopod"));
    machine.run(REMOVED_PACKAGE)?;

    let began = Instant::now();
    machine.prints("curl -fsS $URL/first/install.sh | sh -s -- --base-url $URL/first", "node is Ready")?;
    println!("downloaded, installed and Ready in {:?}", began.elapsed());
    machine.prints("systemctl is-enabled isopod && stat -c %a /etc/isopod.yaml", "enabled\n600\n")?;
    machine.run("echo 'max-pods: 99' >> /etc/isopod.yaml && dpkg --purge isopod && isopod demo")?;
    let (installed, pid, containers) = (machine.files()?, machine.run(&main_pid)?, machine.run(CONTAINERS)?);
    let is_undisturbed = || -> Result<()> {
        assert_eq!((machine.files()?, machine.run(CONTAINERS)?), (installed.clone(), containers.clone()));
        machine.run("systemctl is-active isopod").map(drop)
    };

    machine.run("echo 'acme-emial: a@example.com' >> /etc/isopod.yaml")?;
    machine.prints("isopod status 2>&1 || true", "unknown field `acme-emial`; did you mean `acme-email`?")?;
    machine.run("sed -i /acme-emial/d /etc/isopod.yaml")?;

    // From the script's own directory.
    machine.prints("sh first/install.sh", "is up to date")?;
    machine.fails("sh broken/install.sh", "failed to upgrade: the binary exited (exit status: 3)")?;
    machine.fails("ISOPOD_TOKEN=$TOKEN sh first/install.sh --server https://127.0.0.1:1", "is a server")?;
    assert_eq!(machine.run(&main_pid)?, pid);
    is_undisturbed()?;

    // Without a running process there is no trial.
    machine.run("systemctl stop isopod")?;
    machine.fails("sh broken/install.sh", "isopod.service failed to start")?;
    machine.run("systemctl start isopod")?;
    is_undisturbed()?;

    let pid = machine.run(&main_pid)?;
    machine.prints("ISOPOD_BASE_URL=$PWD/next sh < first/install.sh", "upgrading isopod.service")?;
    machine.run(&format!("tar -xzOf next/*.tar.gz isopod | cmp - /proc/{}/exe", pid.trim()))?;
    machine.run(&format!("cmp /usr/local/bin/isopod /proc/{}/exe", pid.trim()))?;
    is_undisturbed()?;

    machine.prints("systemctl is-enabled isopod-clusters && systemctl start isopod-clusters", "enabled\n")?;
    machine.run("systemctl disable isopod-clusters && sh next/install.sh")?;
    machine.run("! systemctl is-enabled isopod-clusters && isopod cluster create --no-context")?;

    machine.run("isopod up --max-pods 98")?;
    machine
        .run("isopod-uninstall && test -d /var/lib/isopod/etcd && grep -x 'max-pods: 99' /etc/isopod.yaml")?;
    machine.run("! pgrep isopod && ! systemctl cat isopod && test ! -e /usr/local/bin/isopod")?;
    assert_eq!(machine.run("dpkg-divert --list")?, "");
    machine.prints("sh first/install.sh --uninstall --purge", "removed /var/lib/isopod")?;
    assert_eq!(machine.files()?, empty);
    Ok(())
}

#[test]
fn an_agent_joins_and_keeps_no_token() -> Result<()> {
    sandbox!();
    let mut cluster = control_plane()?;
    let machine = Machine::boot(&cluster.lan.host()?)?;
    machine.publish("first", binary(), 0)?;
    let (empty, main_pid) = (machine.files()?, format!("{MAIN_PID} isopod-agent"));
    let token = cluster.isopod(&["token"], &["create", "--node"])?;
    let (authority, secret) = (&token[..64], token.trim().rsplit('.').next().unwrap_or_default());
    let server = format!("https://{}:6443", cluster.host.address);
    std::fs::write(machine.releases().join("token"), &token)?;
    std::fs::write(machine.releases().join("secret"), secret)?;
    std::fs::write(machine.releases().join("expired"), format!("{authority}.abcdef.0123456789abcdef"))?;

    let join = format!("sh first/install.sh --server {server} --token-file");
    machine.fails(&format!("{join} expired"), "the token is unknown to the cluster or has expired")?;
    assert_eq!(machine.files()?, empty);

    // As PowerShell saves it.
    let saved: Vec<u8> =
        format!("\u{feff}{}\r\n", token.trim()).encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(machine.releases().join("token.txt"), saved)?;
    machine.prints(&format!("{join} token.txt"), "is installed as isopod-agent.service")?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "node/installed", "--timeout=0"])?;
    let pid = machine.run(&main_pid)?;
    let again = format!("ISOPOD_SERVER={server} ISOPOD_TOKEN=$(cat token) sh first/install.sh");
    machine.prints(&again, "is up to date as isopod-agent.service")?;
    assert_eq!(machine.run(&main_pid)?, pid);
    let places = "/etc /run /usr/local /proc/[0-9]*/cmdline /proc/[0-9]*/environ";
    let found =
        machine.run(&format!("grep -rlsF -f secret {places}; journalctl | grep -F -f secret; true"))?;
    ensure!(found.is_empty(), "the token is in {found}");
    machine.run("systemctl restart isopod-agent")?;

    // A rejoin starts the service, and not a process of its own.
    machine.run("systemctl stop isopod-agent")?;
    cluster.kubectl(&["delete", "node/installed"])?;
    machine.prints(
        &format!("isopod rejoin --server {server} --token @token"),
        "isopod-agent.service restarted",
    )?;
    isopod_testkit::until("the service holds the data directory", Duration::from_secs(60), || {
        machine.run(&format!("grep \"^$({main_pid}) \" /var/lib/isopod/server.pid"))
    })?;
    machine.run("! grep -rlsF -f secret /var/lib/isopod")?;

    let volume = "/var/lib/isopod/kubelet/local-volumes/pvc-1";
    machine.run(&format!("mkdir -p {volume} && echo rows > {volume}/data"))?;
    for uninstaller in ["isopod-uninstall --purge", "sh -s -- --uninstall --purge < first/install.sh"] {
        let declined = machine.try_run(&format!("echo n | script -qec '{uninstaller}' /dev/null"))?;
        ensure!(!declined.ok && declined.out.contains("KiB  pvc-1"), "{declined:?}");
        machine.run(&format!("systemctl is-active isopod-agent && grep rows {volume}/data"))?;
    }

    machine.prints("isopod-uninstall --purge", "removed /var/lib/isopod")?;
    assert_eq!(machine.files()?, empty);
    Ok(())
}
