//! What nodes use of their host: its registries, and the directories that they share with it.

use super::{LIMIT, Machine};
use crate::sandbox;
use anyhow::{Result, ensure};
use isopod_testkit::{busybox, run_ok, until};
use std::path::Path;
use std::process::{Child, Stdio};

/// Debian's docker-registry.
struct Registry(Child);

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn nodes_pull_from_the_hosts_localhost_which_pods_cannot_reach() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '127.0.0.1:5055'}}\n",
        machine.path("registry").display()
    );
    std::fs::write(machine.path("registry.yml"), config)?;
    let mut serve = machine.command("docker-registry");
    serve.args(["serve", "registry.yml"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _registry = Registry(serve.spawn()?);
    let archive = busybox("pushed:1")?.write(machine.home.path())?;
    until("the image is pushed", LIMIT, || {
        let mut push = machine.command("skopeo");
        push.args(["--insecure-policy", "copy", "--dest-tls-verify=false"]);
        run_ok(push.arg(format!("docker-archive:{}", archive.display())).arg("docker://127.0.0.1:5055/box:1"))
    })?;

    machine.cluster("create a")?;
    let pod =
        r#"run box --image=localhost:5055/box:1 --restart=Never --overrides={"spec":{"hostNetwork":true}}"#;
    machine.kubectl("a", &format!("{pod} --command -- nc 127.0.0.1 5055"))?;
    until("the pod's connection is refused", LIMIT, || {
        let log = machine.kubectl("a", "logs box")?;
        ensure!(log.contains("refused"), "{log}");
        Ok(())
    })
}

#[test]
fn files_are_mounted_at_new_paths_in_read_only_directories() -> Result<()> {
    sandbox!();
    let machine = Machine::new()?;
    std::fs::write(machine.path("ca"), "company\n")?;
    let [ca, nested] = ["/etc/ssl/certs/isopod-test.pem", "/usr/share/isopod-test/ca.crt"];
    machine.cluster(&format!("create a --mount ca:{ca}:ro --mount ca:{nested}"))?;
    let read = machine.cluster(&format!("node exec a server-1 -- cat {ca} {nested}"))?;
    ensure!(read.matches("company").count() == 2, "{read}");
    machine.refuses("node exec a server-1 -- touch /usr/share/isopod-test/other", "Read-only file system")?;
    ensure!(!Path::new(ca).exists() && !Path::new("/usr/share/isopod-test").exists());
    Ok(())
}
