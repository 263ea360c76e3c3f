//! The step of `action.yml`, run with the variables and files that a GitHub runner provides.

use crate::release::{shell, source};
use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Finished, Host, Lan, run, run_ok};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The files of the release of this action, below the web server's root.
const RELEASE: &str = "web/example/isopod/releases/download/v1.0.0";

/// A job on a runner whose GitHub is a web server on its own loopback interface.
struct Job {
    host: Host,
    directory: TempDir,
}

impl Job {
    fn new(host: Host) -> Result<Self> {
        let job = Self { host, directory: tempfile::tempdir()? };
        // Compressing the real binary takes too long, so the archive has a script that runs it.
        fs::write(job.path("isopod"), format!("#!/bin/sh\nexec '{}' \"$@\"\n", binary().display()))?;
        job.shell(&format!(
            "chmod +x isopod; mkdir -p {RELEASE} temp; touch env output path
             for arch in amd64 arm64; do tar -czf {RELEASE}/isopod-linux-$arch.tar.gz isopod; done
             cd {RELEASE}; sha256sum *.gz > SHA256SUMS"
        ))?;
        // It ends with the sandbox.
        let mut server = job.host.command("busybox");
        ensure!(server.args(["httpd", "-p", "127.0.0.1:80", "-h"]).arg(job.path("web")).status()?.success());
        Ok(job)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn shell(&self, script: &str) -> Result<String> {
        shell(self.directory.path(), script)
    }

    /// A step, which has the variables that earlier steps have set.
    fn step(&self, script: &str) -> Result<Command> {
        let mut command = self.host.command("sh");
        command.args(["-ec", script]).current_dir(self.directory.path()).env_clear();
        let added = fs::read_to_string(self.path("path"))?.replace('\n', ":");
        command.env("PATH", added + &std::env::var("PATH")?).env("GITHUB_SERVER_URL", "http://127.0.0.1");
        for (variable, name) in [
            ("GITHUB_ENV", "env"),
            ("GITHUB_OUTPUT", "output"),
            ("GITHUB_PATH", "path"),
            ("RUNNER_TEMP", "temp"),
            ("HOME", "home"),
            ("ISOPOD_CLUSTERS_DIR", "state"),
        ] {
            command.env(variable, self.path(name));
        }
        command.envs(fs::read_to_string(self.path("env"))?.lines().filter_map(|line| line.split_once('=')));
        Ok(command)
    }

    fn run(&self, script: &str) -> Result<String> {
        run_ok(&mut self.step(script)?)
    }

    /// Runs the action with some inputs; the others have their defaults.
    fn uses(&self, with: &[(&str, &str)]) -> Result<Finished> {
        let action: serde_json::Value =
            isopod_api::yaml::from_slice(&fs::read(source().join("action.yml"))?)?;
        let mut context = BTreeMap::from([
            ("github.action_repository".to_owned(), "example/isopod"),
            ("github.action_ref".to_owned(), "v1.0.0"),
        ]);
        for (name, input) in action["inputs"].as_object().context("inputs")? {
            context.insert(format!("inputs.{name}"), input["default"].as_str().context("a default")?);
        }
        for (name, value) in with {
            context.insert(format!("inputs.{name}"), value).context("no such input")?;
        }
        let step = &action["runs"]["steps"][0];
        let mut command = self.step(step["run"].as_str().context("a script")?)?;
        for (variable, expression) in step["env"].as_object().context("variables")? {
            let name = expression.as_str().unwrap_or_default().trim_matches(['$', '{', '}', ' ']);
            command.env(variable, context.get(name).context("an unknown expression")?);
        }
        run(command.env("GITHUB_ACTION_PATH", source()), None)
    }

    fn succeeds(&self, with: &[(&str, &str)]) -> Result<()> {
        let finished = self.uses(with)?;
        ensure!(finished.ok, "{with:?}: {finished:?}");
        Ok(())
    }

    fn fails(&self, with: &[(&str, &str)], message: &str) -> Result<()> {
        let finished = self.uses(with)?;
        let said = [finished.out, finished.err].concat();
        ensure!(!finished.ok && said.contains(message), "{with:?}: {said}");
        Ok(())
    }
}

#[test]
fn the_action_installs_a_release_and_starts_clusters() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let job = Job::new(lan.host()?)?;
    job.succeeds(&[("args", "--agents 1\n--node-label ci=yes")])?;
    assert_eq!(job.run("kubectl get nodes -l ci=yes -o name")?, "node/agent-1\nnode/server-1\n");
    assert_eq!(job.run("echo kubeconfig=$KUBECONFIG")?, fs::read_to_string(job.path("output"))?);
    assert_eq!(job.run("stat -c %a $KUBECONFIG")?, "600\n");
    // A name in use is refused, and its cluster stays.
    job.fails(&[], "exists")?;

    job.run(
        "kubectl create configmap prepared
         isopod cluster save ci prepared; $ISOPOD cluster export prepared cached; isopod cluster delete ci",
    )?;
    job.succeeds(&[("name", "copy"), ("snapshot", "cached"), ("binary", "isopod")])?;
    job.run("kubectl get configmap prepared; isopod cluster delete copy")?;
    assert_eq!(job.shell("ls state/snapshots")?, "prepared\n");
    Ok(())
}

#[test]
fn the_action_refuses_bad_input_and_a_damaged_release() -> Result<()> {
    sandbox!();
    let mut lan = Lan::new()?;
    let job = Job::new(lan.host()?)?;
    job.fails(&[("rootless", "yes")], "::error::the input rootless must be true or false")?;
    job.fails(&[("create", "false"), ("args", "--agents=1")], "need a cluster")?;
    job.fails(&[("binary", "isopod"), ("base-url", RELEASE)], "only one of")?;
    job.fails(
        &[("base-url", "http://127.0.0.1/absent")],
        "failed to get http://127.0.0.1/absent/SHA256SUMS",
    )?;
    job.shell(&format!("cp -r {RELEASE} damaged; truncate -s -1 damaged/*.gz"))?;
    job.fails(&[("base-url", "damaged")], "does not match its checksum")?;
    assert_eq!(job.shell("cat env path output; find temp -type f")?, "");

    job.succeeds(&[("create", "false"), ("base-url", RELEASE)])?;
    job.run("isopod --version; test -z \"$KUBECONFIG\"; test ! -e state")?;
    Ok(())
}
