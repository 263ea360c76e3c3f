//! `isopod cluster` by an ordinary user, without a delegated cgroup and without pasta.

use super::account::{Account, DNS_ANSWER, UID, serve_dns};
use super::{MINUTE, PAGE, curl, exec, nothing_runs, prints};
use crate::{BUSYBOX, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{busybox, run, until};
use std::fs;
use std::io::Write;

#[test]
fn an_ordinary_user_runs_saves_and_copies_a_cluster() -> Result<()> {
    sandbox!();
    let mut user = Account::create()?;
    let outside = user.lan.host()?;
    serve_dns(&format!("/run/netns/{}", user.host.namespace), "127.0.0.53:53")?;
    let remote = outside.listen("0.0.0.0:8099")?;
    std::thread::spawn(move || {
        remote.incoming().flatten().for_each(|mut client| drop(client.write_all(b"remote\n")));
    });
    let mounts = fs::read_to_string("/proc/self/mounts")?;

    user.run("isopod cluster create a --agents 1 --publish 8080:30080")?;
    fs::rename(busybox(BUSYBOX)?.write(&user.path(""))?, user.path("busybox.tar"))?;
    user.run("isopod image import busybox.tar")?;
    let manifest = user.path("pods.yaml");
    fs::write(&manifest, include_str!("../manifests/rootless.yaml").replace("BUSYBOX", BUSYBOX))?;
    user.kubectl(&["apply", "-f", &manifest.to_string_lossy()])?;
    prints("the published port", PAGE, || curl(&user.host, "127.0.0.1:8080"))?;
    prints("a Service by its name", PAGE, || exec(&user, "web", "get web.default 80 /"))?;
    prints("the host's resolver", DNS_ANSWER, || exec(&user, "web", "nslookup -type=a a.example."))?;
    prints("another machine", "remote", || exec(&user, "web", &format!("nc {} 8099", outside.address)))?;
    ensure!(fs::read_to_string("/proc/self/mounts")? == mounts, "a mount has reached the host");

    // The volume has a directory that only a subordinate ID can read.
    user.run("isopod cluster save a saved && isopod cluster delete a")?;
    nothing_runs(&user)?;
    user.run("isopod cluster create b --from saved")?;
    until("the pod has started on the copy of its volume", MINUTE, || {
        let starts = exec(&user, "web", "cat /data/own/starts")?;
        ensure!(starts == "started\nstarted\n", "{starts}");
        Ok(())
    })?;
    user.run("isopod cluster delete b")?;

    let finished = run(&mut user.shell("isopod cluster run -- sh -c 'id -u; exit 7'; echo $?"), None)?;
    ensure!(finished.out == format!("{UID}\n7\n"), "the command is not the user's own: {finished:?}");
    nothing_runs(&user)?;
    let left = user.run("ls -A ~/.local/share/isopod-clusters/clusters")?;
    ensure!(left.is_empty(), "{left}");

    fs::write(user.path("subuid"), "")?;
    let message = user.refusal("isopod cluster create c")?;
    ensure!(message.contains("/etc/subuid has 0 for ann"), "{message}");
    Ok(())
}
