//! Runs every `sh` block of docs/tutorial.md, in order, and checks what the user has after each.
//!
//! There is no registry, so the tutorial's images are built from Debian's packages of the same programs, and imported.
//! The newer release is the same binary with another digest. `scripts/hosts/scenario` runs the same blocks on the host
//! profiles. The `make up` variant, in a `console` block, is not run.

use super::MAIN_PID;
use super::machine::Machine;
use crate::acme::pebble::Pebble;
use crate::acme::{SITE, YEAR_SECONDS};
use crate::images::with_libraries;
use crate::recovery::page;
use crate::{binary, sandbox};
use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Image, Lan, Packages, busybox, run_ok};
use std::path::Path;
use std::process::Command;

const TUTORIAL: &str = include_str!("../../../../../docs/tutorial.md");
/// What the tutorial asks its reader to set.
const VARIABLES: &str = "RELEASE=$URL/first NEXT_RELEASE=$URL/next DOMAIN=site.example.com EMAIL=admin@example.com; \
                         export CURL_CA_BUNDLE=$HOME/root.crt";
const ENTRY: &str = r#"{"HGETALL":{"ada":"hello"}}"#;
const REPOSITORY: &str = "--repository backups --passphrase-file passphrase";
/// It has signed the API server's certificate, but not the guestbook's.
const CLUSTER_CA: &str = "/var/lib/isopod/pki/serving-ca.crt";
/// curl's exit code for a certificate that it cannot verify.
const CURL_UNTRUSTED: i32 = 60;
const CONTAINERS: &str = "kubectl get pods -o jsonpath={..containerID}";

/// The name of each image, the program in Debian's package, and its name in the image.
const IMAGES: [(&str, &str, &str); 2] = [
    ("redis:7.4", "usr/bin/redis-check-rdb", "redis-server"),
    ("nicolas/webdis:0.1.22", "usr/bin/webdis", "webdis"),
];

/// The tutorial's reader at a machine.
struct Reader {
    machine: Machine,
    /// How many blocks have run.
    blocks: usize,
}

impl Reader {
    /// Runs the `N` blocks of a section, and returns their output.
    fn follow<const N: usize>(&mut self, heading: &str) -> Result<String> {
        let commands = page::commands::<N>("tutorial.md", heading)?.concat();
        self.blocks += N;
        self.run(heading, &commands)
    }

    /// Runs commands that must succeed without printing an error, and returns their output.
    fn run(&self, heading: &str, commands: &str) -> Result<String> {
        let run = self.machine.try_run(&format!("set -e; {VARIABLES}\n{commands}"))?;
        if !run.ok {
            let state = "kubectl get pods,pvc,events; kubectl logs -l app --prefix; journalctl --lines 30";
            bail!("{heading}\n{}{}{}", run.out, run.err, self.machine.try_run(state)?.out);
        }
        // openssl and Podman write their progress there too.
        let is_error = |line: &str| line.starts_with("curl:") || line.to_lowercase().contains("error");
        ensure!(!run.err.lines().any(is_error), "{heading} printed an error:\n{}", run.err);
        Ok(run.out)
    }

    /// Follows a section whose last command reads the guestbook.
    fn finds_the_entry(&mut self, heading: &str) -> Result<()> {
        let output = self.follow::<1>(heading)?;
        ensure!(output.trim_end().ends_with(ENTRY), "{heading}:\n{output}");
        Ok(())
    }

    fn backs_up(&mut self, heading: &str) -> Result<()> {
        let output = self.follow::<1>(heading)?;
        ensure!(output.contains("default/data-db-0: ") && output.contains("has 1 of 1 volumes"), "{output}");
        ensure!(output.trim_end().ends_with("whole"), "{output}");
        self.machine.prints(&format!("isopod backup check --read-data {REPOSITORY}"), "is intact")
    }

    /// Writes a second entry, which a restore of the volume from the tutorial's backup must undo.
    fn restores_the_entry(&self) -> Result<()> {
        let commands = format!(
            "curl -K curl.conf https://guestbook.example.com/HSET/guestbook/bob/late
            kubectl scale statefulset db --replicas=0
            kubectl wait --for=delete pod/db-0 --timeout=2m
            isopod backup restore latest --claim default/data-db-0 {REPOSITORY}
            kubectl scale statefulset db --replicas=1
            curl -K curl.conf https://guestbook.example.com/HGETALL/guestbook"
        );
        let output = self.run("the restore", &commands)?;
        ensure!(output.starts_with(r#"{"HSET":1}"#) && output.trim_end().ends_with(ENTRY), "{output}");
        Ok(())
    }

    /// `isopod why` must print what the page shows, and its fix must be the one that the reader runs.
    fn fixes_a_fault(&mut self, heading: &str) -> Result<()> {
        let [mistake, question, repair] = page::commands::<3>("tutorial.md", heading)?;
        self.blocks += 3;
        self.run(heading, &mistake)?;
        let answer = self.machine.try_run(&question)?;
        assert_eq!(answer.code, Some(1), "{answer:?}");
        ensure!(TUTORIAL.contains(&format!("```text\n{}```", answer.out)), "the page lacks {answer:?}");
        let (_, fix) = answer.out.split_once("fix: ").context("the answer has no fix")?;
        ensure!(repair.starts_with(fix), "the page does not run {fix}");
        let output = self.run(heading, &repair)?;
        ensure!(output.contains("listens on port 7379") && output.trim_end().ends_with(ENTRY), "{output}");
        Ok(())
    }

    /// The URL must lead to the console, with a token that can read the guestbook's Deployment.
    fn opens_the_console(&mut self, heading: &str) -> Result<()> {
        let url = self.follow::<1>(heading)?;
        let (console, token) = url.trim().split_once("#token=").context("the URL has no token")?;
        assert_eq!(console, "https://127.0.0.1:6443/console/");
        let get = format!("curl -fsS --cacert {CLUSTER_CA}");
        self.machine.prints(&format!("{get} {console}"), "<script")?;
        let deployments = "https://127.0.0.1:6443/apis/apps/v1/namespaces/default/deployments";
        self.machine.prints(&format!("{get} -H 'Authorization: Bearer {token}' {deployments}"), "guestbook")
    }
}

/// Gives the machine what the tutorial requires, and the two releases.
fn prepare(machine: &Machine) -> Result<()> {
    machine.publish("first", binary(), 0)?;
    machine.publish("next", binary(), 8)?;
    let copy = r#"cp "$(command -v kubectl)" /etc/ssl/openssl.cnf ."#;
    run_ok(Command::new("sh").args(["-c", copy]).current_dir(machine.releases()))?;
    machine.run("mv kubectl /usr/local/bin && mkdir /etc/ssl && mv openssl.cnf /etc/ssl").map(drop)
}

fn import_images(machine: &Machine) -> Result<()> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    let packages = Packages::unpack(&cache, "tutorial", &["redis-tools", "webdis"])?;
    for (name, source, program) in IMAGES {
        ensure!(TUTORIAL.contains(&format!("image: {name}\n")), "the tutorial does not use {name}");
        let image =
            Image::new(name).copy(&packages.root().join(source), &format!("/usr/local/bin/{program}"))?;
        let mut image = with_libraries(image, packages.root(), &[source])?;
        image.env = vec!["PATH=/usr/local/bin".into()];
        machine.run(&format!("isopod image import {}", image.write(&machine.releases())?.display()))?;
    }
    Ok(())
}

/// Gives the machine Podman with the base image, a domain, and pebble in place of Let's Encrypt.
fn prepare_publishing(machine: &Machine, pebble: &Pebble, address: std::net::Ipv4Addr) -> Result<()> {
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools");
    let base = busybox("docker.io/library/busybox:1.37")?.write(&machine.releases())?;
    let settings =
        pebble.flags(14000).map(|flag| flag.trim_start_matches('-').replacen('=', ": ", 1)).join("\n");
    machine.run(&format!(
        r#"set -e; mkdir /etc/containers /etc/isopod.yaml.d
        echo '{settings}' > /etc/isopod.yaml.d/pebble.yaml
        echo '{address} {SITE}' >> /etc/hosts
        echo '{{"default": [{{"type": "insecureAcceptAnything"}}]}}' > /etc/containers/policy.json
        printf '#!/bin/sh\nexec env %s "$@"\n' 'CONTAINERS_HELPER_BINARY_DIR="{tools}"/podman/usr/lib/podman \
            "{tools}"/podman/usr/bin/podman --storage-driver=vfs --cgroup-manager=cgroupfs \
            --events-backend=none --conmon="{tools}"/podman/usr/bin/conmon --runtime="{tools}"/runc/usr/sbin/runc' > /usr/local/bin/podman
        chmod +x /usr/local/bin/podman
        podman load -i {}"#,
        base.display()
    ))?;
    Ok(())
}

#[test]
fn entry_written_over_https_survives_a_pod_deletion_and_an_upgrade() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let host = lan.host()?;
    let mut reader = Reader { machine: Machine::boot(&host)?, blocks: 0 };
    prepare(&reader.machine)?;

    reader.follow::<1>("Step 1: Install isopod")?;
    import_images(&reader.machine)?;
    reader.follow::<1>("Step 2: Run the database")?;
    reader.follow::<1>("Step 3: Run the application")?;
    reader.follow::<2>("Step 4: Serve the application over HTTPS")?;
    reader.finds_the_entry("Step 5: Write an entry")?;

    let once = "grep -v ^retry curl.conf | curl -S -K - https://guestbook.example.com";
    let forbidden = reader.machine.try_run(&format!("{once}/FLUSHALL"))?;
    ensure!(!forbidden.ok && forbidden.err.contains("403"), "{forbidden:?}");
    let untrusted = reader.machine.try_run(&format!("{once}/HGETALL/guestbook --cacert {CLUSTER_CA}"))?;
    assert_eq!(untrusted.code, Some(CURL_UNTRUSTED), "{untrusted:?}");

    let pod = "kubectl get pod db-0 -o jsonpath={.metadata.uid}";
    let deleted = reader.machine.run(pod)?;
    reader.finds_the_entry("Step 6: Delete the database pod")?;
    assert_ne!(reader.machine.run(pod)?, deleted);

    reader.backs_up("Step 7: Back up the cluster")?;
    reader.fixes_a_fault("Step 8: Find and fix a fault")?;
    reader.opens_the_console("Step 9: Open the web console")?;

    let containers = reader.machine.run(CONTAINERS)?;
    assert_eq!(containers.split(' ').count(), 2, "{containers}");
    reader.finds_the_entry("Step 10: Upgrade isopod")?;
    reader.machine.run(&format!("tar -xzOf next/*.tar.gz isopod | cmp - /proc/$({MAIN_PID} isopod)/exe"))?;
    assert_eq!(reader.machine.run(CONTAINERS)?, containers);

    let pebble = Pebble::new(lan.host()?, &reader.machine.releases())?;
    let _ca = pebble.start(host.address, YEAR_SECONDS)?;
    prepare_publishing(&reader.machine, &pebble, host.address)?;
    let output = reader.follow::<2>("Step 11: Publish an image of your own")?;
    ensure!(output.ends_with("Hello from my own image\n"), "{output}");

    // These depend on the machine that runs the test: its cgroup version, and how full its disk is.
    let selector = "type=Warning,reason!=CgroupV1,reason!=FreeDiskSpaceFailed,reason!=ImageGCFailed";
    let warnings = reader.machine.run(&format!("kubectl get events -A --field-selector '{selector}'"))?;
    ensure!(warnings.trim().is_empty(), "the tutorial left Warning events:\n{warnings}");

    reader.restores_the_entry()?;
    reader.follow::<1>("Step 12: Clean up")?;
    reader.machine.run("test ! -e /var/lib/isopod && test ! -e /usr/local/bin/isopod")?;
    assert_eq!(reader.blocks, TUTORIAL.matches("```sh\n").count(), "a block of the tutorial did not run");
    Ok(())
}
