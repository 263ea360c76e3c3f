//! `isopod up --rootless` by an ordinary user, with Debian's newuidmap and pasta and without a delegated cgroup.

mod account;
mod local_clusters;

use crate::{BUSYBOX, binary, sandbox};
use account::{Account, DNS_ANSWER, UID, serve_dns};
use anyhow::{Result, ensure};
use isopod_testkit::{Host, busybox, eventually, run, run_ok, until};
use std::fs;
use std::io::{ErrorKind, Write};
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const PAGE: &str = "from a ConfigMap\n";

fn prints(what: &str, wanted: &str, mut output: impl FnMut() -> Result<String>) -> Result<()> {
    until(what, MINUTE, || {
        let output = output()?;
        ensure!(output.contains(wanted), "{output:?} lacks {wanted:?}");
        Ok(())
    })
}

fn exec(user: &Account, pod: &str, script: &str) -> Result<String> {
    user.kubectl(&["exec", pod, "--", "sh", "-c", script])
}

fn curl(from: &Host, address: &str) -> Result<String> {
    run_ok(from.command("curl").args(["-sS", "--max-time", "3", address]))
}

fn kill(user: &Account, pid_file: &str) -> Result<()> {
    let pid = user.pid(pid_file)?;
    user.run(&format!("kill -KILL {pid}"))?;
    eventually("the process exits", MINUTE, || fs::metadata(format!("/proc/{pid}")).is_err())
}

fn nothing_runs(user: &Account) -> Result<()> {
    until("the user has no process", MINUTE, || {
        let processes = user.processes()?;
        ensure!(processes.is_empty(), "{processes:#?}");
        Ok(())
    })
}

#[test]
fn an_ordinary_user_runs_a_cluster() -> Result<()> {
    sandbox!();
    let mut user = Account::create()?;
    let outside = user.lan.host()?;
    serve_dns(&format!("/run/netns/{}", user.host.namespace), "127.0.0.53:53")?;
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let config = "publish: [8080:80, 0.0.0.0:30080:30080, 5300/udp]";
    user.run(&format!("mkdir -p ~/.config/isopod; echo '{config}' > ~/.config/isopod/isopod.yaml"))?;

    let started = user.run("isopod up --rootless")?;
    ensure!(started.contains("not enforced") && started.contains("pod traffic checked"), "{started}");
    ensure!(user.path("run/isopod/cri.sock").exists(), "the run directory is not in XDG_RUNTIME_DIR");
    fs::rename(busybox(BUSYBOX)?.write(&user.path(""))?, user.path("busybox.tar"))?;
    user.run("isopod image import busybox.tar")?;
    let manifest = user.path("pods.yaml");
    fs::write(&manifest, include_str!("../manifests/rootless.yaml").replace("BUSYBOX", BUSYBOX))?;
    until("the manifest applies", MINUTE, || user.kubectl(&["apply", "-f", &manifest.to_string_lossy()]))?;
    user.kubectl(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=60s"])?;

    prints("logs", "1234", || user.kubectl(&["logs", "web"]))?;
    prints("a Service by its name", PAGE, || exec(&user, "web", "get web.default 80 /"))?;
    for pod in ["web", "on-node"] {
        prints("a name from the host's resolver", DNS_ANSWER, || {
            exec(&user, pod, "nslookup -type=a a.example.")
        })?;
    }
    published_ports(&user, &outside)?;
    only_other_machines_are_reached(&user, &outside)?;
    ensure!(fs::read_to_string("/proc/self/mounts")? == mounts, "a mount has reached the host");
    for line in ["isopod status --timeout-seconds 30", "isopod check", "isopod snapshot save"] {
        user.run(line)?;
    }
    let by_root = run(Command::new(binary()).args(["down", "--data-dir"]).arg(user.data_dir()), None)?;
    ensure!(by_root.err.contains("run this command as its owner"), "{by_root:?}");

    restart(&user)?;
    // The files of subordinate IDs are handled without a running cluster too.
    user.run("isopod down")?;
    nothing_runs(&user)?;
    ensure!(user.run("isopod image list")?.contains(BUSYBOX));
    user.run("isopod up --ignore-checks")?;
    prints("the volume after a stop", "started\nstarted\n", || exec(&user, "web", "cat /data/own/starts"))?;
    // Without these two, the containers are in namespaces that no command can enter.
    kill(&user, "server.pid")?;
    kill(&user, "rootless/holder.pid")?;
    user.run("isopod down --purge")?;
    nothing_runs(&user)?;
    ensure!(!user.data_dir().exists() && !user.path("run/isopod").exists(), "a directory is left");
    Ok(())
}

fn published_ports(user: &Account, outside: &Host) -> Result<()> {
    let host = user.host.address;
    prints("the Ingress", PAGE, || curl(&user.host, "127.0.0.1:8080"))?;
    prints("the NodePort", PAGE, || curl(outside, &format!("{host}:30080")))?;
    serve_dns(&format!("/proc/{}/ns/net", user.pid("server.pid")?), "10.41.0.100:5300")?;
    prints("a UDP port", DNS_ANSWER, || {
        run_ok(user.host.command("dig").args(["-p5300", "@127.0.0.1", "a.example"]))
    })?;
    let listening = run_ok(user.host.command("ss").arg("-Hltn"))?;
    let mut listening: Vec<&str> =
        listening.lines().filter_map(|line| line.split_whitespace().nth(3)).collect();
    listening.sort_unstable();
    ensure!(listening == ["0.0.0.0:30080", "127.0.0.1:6443", "127.0.0.1:8080"], "{listening:?}");
    Ok(())
}

/// pasta's defaults would lead the node's loopback address and its gateway to the host's loopback.
fn only_other_machines_are_reached(user: &Account, outside: &Host) -> Result<()> {
    let (local, remote) = (user.host.listen("127.0.0.1:8099")?, outside.listen("0.0.0.0:8099")?);
    std::thread::spawn(move || {
        for mut client in remote.incoming().flatten() {
            let _ = client.write_all(b"remote\n");
        }
    });
    // Under load, pasta may never pass on the server's FIN if the client has sent its own first.
    let connect = format!("timeout 2 nc {} 8099; true", outside.address);
    prints("another machine", "remote", || exec(user, "web", &connect))?;
    exec(user, "on-node", "for ip in 127.0.0.1 10.41.0.2 10.41.0.3; do timeout 1 nc $ip 8099 & done; wait")?;
    local.set_nonblocking(true)?;
    let accepted = local.accept();
    ensure!(accepted.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "{accepted:?}");
    Ok(())
}

/// Containers and their ports outlive the server. Its next start replaces pasta and the published ports.
fn restart(user: &Account) -> Result<()> {
    kill(user, "server.pid")?;
    ensure!(curl(&user.host, "127.0.0.1:30080")? == PAGE);
    kill(user, "rootless/pasta.pid")?;
    user.run("env -u XDG_RUNTIME_DIR isopod up --publish 8081:80")?;
    prints("the new port", PAGE, || curl(&user.host, "127.0.0.1:8081"))?;
    ensure!(curl(&user.host, "127.0.0.1:8080").is_err(), "the old port is still published");
    let starts = until("exec", MINUTE, || exec(user, "web", "cat /data/own/starts"))?;
    ensure!(starts == "started\n", "{starts}");
    prints("the host's resolver", DNS_ANSWER, || exec(user, "web", "nslookup -type=a b.example."))
}

#[test]
fn a_missing_requirement_is_named_and_nothing_is_left() -> Result<()> {
    sandbox!();
    let user = Account::create()?;
    let refuses = |line: &str, wanted: &str| -> Result<()> {
        let message = user.refusal(line)?;
        ensure!(message.contains(wanted), "{line}: {message}");
        ensure!(fs::read_dir(user.path("home"))?.count() == 0, "{line} has left files");
        nothing_runs(&user)
    };
    let checked = user.run("isopod check --rootless")?;
    ensure!(checked.contains("ok       pasta") && checked.contains("not enforced"), "{checked}");

    let up = "isopod up --rootless";
    refuses(&format!("PATH=. {up}"), "needs the program newuidmap: apt-get install uidmap")?;
    for program in ["newuidmap", "newgidmap"] {
        std::os::unix::fs::symlink(format!("/usr/bin/{program}"), user.path(program))?;
    }
    refuses(&format!("PATH=. {up}"), "needs the program pasta: apt-get install passt")?;
    // The limit is that of the new user namespace, not the machine's.
    let banned = format!("echo 0 > /proc/sys/user/max_user_namespaces; exec {up}");
    let banned = format!("unshare --user --map-user={UID} --map-group={UID} --keep-caps sh -c '{banned}'");
    refuses(&banned, "user.max_user_namespaces is 0; as root, run")?;
    refuses(&format!("{up} --node-ip 192.0.2.1"), "--node-ip cannot be used with --rootless")?;
    refuses(&format!("{up} --publish 80"), "choose a host port from 1024 up")?;
    refuses(&format!("{up} --node-name A_b"), "--node-name")?;
    refuses("isopod server --disable-agent --data-dir ~/d --publish 80", "--publish requires --rootless")?;
    let taken = user.host.listen("127.0.0.1:6443")?;
    refuses(up, "failed to publish 127.0.0.1:6443")?;
    drop(taken);
    fs::write(user.path("subgid"), "ann:165536:10\n")?;
    refuses(up, "/etc/subgid has 10 for ann")?;
    fs::write(user.path("subuid"), "bob:100000:65536\n")?;
    refuses(up, "/etc/subuid has 0 for ann: as root, run `usermod --add-subuids 165546-231081 ")?;

    let by_root = run(user.host.command(&binary().to_string_lossy()).args(["up", "--rootless"]), None)?;
    ensure!(by_root.err.contains("run it without sudo"), "{by_root:?}");
    Ok(())
}
