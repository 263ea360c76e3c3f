//! Stages the mistakes of a folder on one cluster, checks each answer and fix, and reports all that fail.

use super::mistake::{self, Mistake};
use super::{MINUTE, Step, WhyOutput, admin, ask, kubeconfig, registry, sh};
use crate::{BUSYBOX, cluster, cluster_with, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, busybox, until};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Mistakes that are staged together. With up to three pods each, they stay below a node's 110.
const BATCH: usize = 32;
/// Mistakes that are polled at a time. More would take the CPU from the cluster.
const WORKERS: usize = 6;
/// The time for an answer of which the batch's minute has left less.
const PATIENCE_MIN: Duration = Duration::from_secs(10);

#[test]
fn mistakes_in_workloads_are_explained_and_fixed() -> Result<()> {
    sandbox!();
    run("workloads", &mut cluster()?)
}

#[test]
fn mistakes_in_the_network_are_explained_and_fixed() -> Result<()> {
    sandbox!();
    let mut cluster = cluster()?;
    cluster.apply(&crate::gateway_definitions())?;
    until("there is a class", MINUTE, || cluster.kubectl(&["get", "gatewayclass", "isopod"]))?;
    run("network", &mut cluster)
}

#[test]
fn mistakes_behind_ready_pods_are_explained_and_fixed() -> Result<()> {
    sandbox!();
    run("ready", &mut cluster()?)
}

#[test]
fn what_is_under_way_or_turned_off_is_no_problem() -> Result<()> {
    sandbox!();
    run("waiting", &mut cluster()?)
}

#[test]
fn mistakes_among_several_nodes_are_explained_and_fixed() -> Result<()> {
    sandbox!();
    let pool = "--load-balancer-pool=192.168.77.100-192.168.77.110,192.0.2.10/32";
    let mut cluster = cluster_with(&["--fake-nodes=1", "--disable=local-storage", pool])?;
    let (host, image) = (cluster.lan.host()?, busybox(BUSYBOX)?.write(cluster.directory.path())?);
    let _agent = Agent::join(&cluster, host, "agent", &image)?;
    run("nodes", &mut cluster)
}

fn run(folder: &str, cluster: &mut Cluster) -> Result<()> {
    let words = [
        ("NODE_NAME", "node-1".to_owned()),
        ("NODE_IP", cluster.host.address.to_string()),
        ("OTHER_HOST", cluster.lan.host()?.namespace),
    ];
    let (mistakes, invalid) = mistake::read(folder, &words)?;
    let (total, failures) = (mistakes.len() + invalid.len(), Mutex::new(invalid));
    let cluster = &*cluster;
    registry::serve(cluster)?;
    for batch in mistakes.chunks(mistakes.len().div_ceil(mistakes.len().div_ceil(BATCH).max(1)).max(1)) {
        let namespaces: Vec<&str> = batch.iter().map(|mistake| mistake.namespace.as_str()).collect();
        let manifest =
            |name: &&str| format!("---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}\n");
        cluster.apply(&namespaces.iter().map(manifest).collect::<String>())?;
        let cases = batch.iter().map(|mistake| Case::new(cluster, mistake)).collect::<Result<_>>()?;
        let applied = passing(cases, &failures, Case::apply);
        let staged = passing(applied, &failures, Case::run_commands);
        let deadline = Instant::now() + MINUTE;
        passing(staged, &failures, |case| case.check(deadline));
        cluster.kubectl(&[&["delete", "namespace", "--wait=false"], &namespaces[..]].concat())?;
    }
    let mut failures = failures.into_inner();
    failures.sort();
    let titles: Vec<&str> = failures.iter().filter_map(|failure| failure.lines().next()).collect();
    ensure!(
        failures.is_empty(),
        "{}\n\n{} of {total} mistakes fail:\n{}",
        failures.join("\n\n"),
        titles.len(),
        titles.join("\n")
    );
    Ok(())
}

/// Runs a phase for all cases, and returns those that pass it.
fn passing<'a>(
    cases: Vec<Case<'a>>,
    failures: &Mutex<Vec<String>>,
    phase: impl Fn(&Case<'a>) -> Result<()> + Sync,
) -> Vec<Case<'a>> {
    let (queue, passed) = (Mutex::new(cases.into_iter()), Mutex::new(Vec::new()));
    let work = || {
        for case in std::iter::from_fn(|| queue.lock().next()) {
            match phase(&case).map_err(|error| case.report(&error)) {
                Ok(()) => passed.lock().push(case),
                Err(report) => failures.lock().push(report),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(work);
        }
    });
    passed.into_inner()
}

struct Case<'a> {
    cluster: &'a Cluster,
    mistake: &'a Mistake,
    /// Its context has the mistake's namespace.
    kubeconfig: PathBuf,
}

impl<'a> Case<'a> {
    fn new(cluster: &'a Cluster, mistake: &'a Mistake) -> Result<Self> {
        let kubeconfig = kubeconfig(cluster, &mistake.namespace, |config| {
            config["contexts"][0]["context"]["namespace"] = mistake.namespace.as_str().into();
        })?;
        Ok(Self { cluster, mistake, kubeconfig })
    }

    fn sh(&self, script: &str) -> Result<String> {
        sh(self.cluster, &self.kubeconfig, script, None)
    }

    fn ask(&self, line: &str) -> Result<WhyOutput> {
        ask(self.cluster, &format!("-n {} {line}", self.mistake.namespace))
    }

    /// A pod is refused until its namespace has the default ServiceAccount, and a custom resource until its CRD is
    /// established.
    fn apply(&self) -> Result<()> {
        let apply = || sh(self.cluster, &self.kubeconfig, "kubectl apply -f -", Some(&self.mistake.manifest));
        until("the manifest is applied", MINUTE, apply).map(drop)
    }

    fn run_commands(&self) -> Result<()> {
        self.mistake
            .then
            .iter()
            .try_for_each(|command| until("`then`", MINUTE, || self.sh(command)).map(drop))
    }

    fn check(&self, deadline: Instant) -> Result<()> {
        let Mistake { ask, verdict, cause, is_listed, has_fix, answers, .. } = self.mistake;
        let patience = || deadline.saturating_duration_since(Instant::now()).max(PATIENCE_MIN);
        if self.mistake.is_harmless() {
            return self.check_harmless();
        }
        let fix = until("the cause is named", patience(), || {
            let answer = self.ask(ask)?;
            let step =
                self.expected_step(&answer).map_err(|error| anyhow::anyhow!("{error}\n{}", answer.json))?;
            Ok(step.fix.join("\n"))
        })?;
        if *is_listed && verdict != "waiting" {
            until("the cause is listed", patience(), || {
                let answer = self.ask("")?;
                ensure!(answer.has_cause(cause), "no {cause}\n{}", answer.json);
                Ok(())
            })?;
        }
        if !has_fix {
            return Ok(());
        }
        // In another namespace's context, since a fix must name its own.
        admin(self.cluster, &fix).context("the fix fails")?;
        until("the fix removes the problem", MINUTE, || {
            let answer = self.ask(ask)?;
            // Names under example.com never resolve.
            let is_settled = |step: &Step| match step.verdict.as_str() {
                "waiting" => step.message.contains(".example.com"),
                verdict => verdict != "problem" && step.cause != *cause,
            };
            ensure!(answer.steps.iter().all(is_settled), "after {fix}\n{}", answer.json);
            Ok(())
        })?;
        answers.iter().try_for_each(|url| self.request(url))
    }

    /// The request comes last, when the policies of the manifest have long been in force.
    fn check_harmless(&self) -> Result<()> {
        let Mistake { ask, shows, answers, .. } = self.mistake;
        until("an Ok step explains why it works", MINUTE, || {
            let (answer, list) = (self.ask(ask)?, self.ask("")?);
            let explains =
                |step: &Step| step.verdict == "ok" && shows.iter().all(|text| step.message.contains(text));
            ensure!(answer.steps.iter().any(explains), "no step shows {shows:?}\n{}", answer.json);
            ensure!(
                answer.problems().chain(list.problems()).next().is_none(),
                "{}{}",
                answer.json,
                list.json
            );
            Ok(())
        })?;
        answers.iter().try_for_each(|url| self.request(url))
    }

    fn expected_step<'b>(&self, answer: &'b WhyOutput) -> Result<&'b Step> {
        let Mistake { verdict, cause, shows, has_fix, .. } = self.mistake;
        let other = answer.problems().find(|step| step.cause != *cause);
        ensure!(other.is_none(), "{} in place of {cause}", other.map_or("", |step| &step.cause));
        let mut steps =
            answer.steps.iter().filter(|step| (&step.verdict, &step.cause) == (verdict, cause)).peekable();
        ensure!(steps.peek().is_some(), "no {verdict} {cause}");
        let has_texts = |step: &&Step| {
            let texts = || [&step.message, &step.hint].into_iter().chain(&step.details);
            shows.iter().all(|wanted| texts().any(|text| text.contains(wanted)))
        };
        let step = steps.find(has_texts).with_context(|| format!("no step shows {shows:?}"))?;
        match has_fix {
            true => ensure!(!step.fix.is_empty(), "the step has no fix"),
            false => {
                ensure!(
                    step.fix.is_empty() && (!step.hint.is_empty() || verdict == "waiting"),
                    "the step must have a hint and no fix"
                )
            }
        }
        Ok(step)
    }

    fn request(&self, url: &str) -> Result<()> {
        let is_public = url.split(['/', ':']).nth(3).is_some_and(|host| host.ends_with(".example.com"));
        // A policy may admit only the pod that was asked about.
        let asking = self.mistake.ask.split_whitespace().skip_while(|word| *word != "--from").nth(1);
        let script = if is_public {
            let node = self.cluster.host.address;
            format!("curl -fsSk --max-time 3 --resolve '*:80:{node}' --resolve '*:443:{node}' '{url}'")
        } else {
            if asking.is_none() {
                self.sh(&format!("kubectl run requester --image={BUSYBOX} --command -- sleep 600"))?;
            }
            format!("kubectl exec {} -- timeout 5 wget -qO- '{url}'", asking.unwrap_or("requester"))
        };
        until("the URL answers", MINUTE / 2, || self.sh(&script)).map(drop)
    }

    fn report(&self, error: &anyhow::Error) -> String {
        let state = self.sh("kubectl get pods -o wide 2>&1; kubectl events 2>&1 | tail -n 20");
        let state = state.unwrap_or_else(|error| error.to_string());
        format!("=== {}: {error:#}\n{state}", self.mistake.namespace)
    }
}
