//! The recovery procedures of the manual, run with the commands on its pages.
//!
//! Each cluster has an agent, and a StatefulSet with known data on every node. After each procedure a new pod must start on
//! every node and find that data, and `isopod status` must be healthy.

mod backups;
mod high_availability;
mod machine;
pub(crate) mod page;
mod postgres;
mod single_server;

use crate::BUSYBOX;
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use machine::Machine;
use std::time::{Duration, Instant};

/// Leases last 15 s, a failed mount is retried after up to two minutes, and the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(180);
const STATUS: &str = "isopod status --timeout-seconds 20";
const IMPORT: &str = "isopod image import \"$IMAGE\"";
const PODS: &str = "kubectl get pods -l app=db -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} \
                    {.metadata.uid}{\"\\n\"}{end}'";

/// Joins a machine as an agent.
fn join_agent(agent: &Machine, server: &Machine) -> Result<()> {
    let token = server.last_line("isopod token create --node")?;
    agent.run(&format!(
        "{IMPORT}; setsid isopod agent --server {} --token {token} >> /var/lib/isopod/server.log 2>&1 < /dev/null &",
        server.url()
    ))?;
    until("the agent is healthy", TIMEOUT, || agent.run(STATUS)).map(drop)
}

/// What the pods of the StatefulSet have in their volumes.
struct Database {
    /// The node of each pod, and the checksum, owner and mode of its file.
    replicas: Vec<(String, String)>,
}

impl Database {
    const READ: &str = "sha256sum /data/rows && stat -c \"%u %g %a\" /data/rows";

    /// Writes random data on each of so many nodes.
    fn fill(server: &Machine, nodes: usize) -> Result<Self> {
        let manifest =
            include_str!("database.yaml").replace("BUSYBOX", BUSYBOX).replace("REPLICAS", &nodes.to_string());
        server.run(&format!("kubectl apply -f - <<'END'\n{manifest}END"))?;
        let write = "head -c 300000 /dev/urandom > /data/rows && chown 70:71 /data/rows && chmod 640 /data/rows && sync";
        let mut replicas = Vec::new();
        for number in 0..nodes {
            let exec = format!("kubectl exec db-{number} -- sh -c '{write} && {}'", Self::READ);
            let content = until("the pod writes", TIMEOUT, || server.run(&exec))?;
            replicas.push((
                server.run(&format!("kubectl get pod db-{number} -o jsonpath={{.spec.nodeName}}"))?,
                content,
            ));
        }
        until("the volumes record their directories", TIMEOUT, || {
            let objects = server.run("kubectl get pv,pvc -o yaml")?;
            ensure!(objects.matches("isopod.io/directory: Created").count() == nodes, "{objects}");
            ensure!(!objects.contains("DirectoryCreated"), "{objects}");
            Ok(())
        })?;
        Ok(Self { replicas })
    }

    /// The claim on a node.
    fn claim_on(&self, node: &str) -> Result<String> {
        let number = self.replicas.iter().position(|(own, _)| own == node).context("the node has no pod")?;
        Ok(format!("default/data-db-{number}"))
    }

    /// Replaces all pods, and compares what the new ones read. The first machine is a server.
    fn verify(&self, after: &str, machines: &[&Machine]) -> Result<()> {
        let (server, begin) = (machines[0], Instant::now());
        let verified = (|| {
            let old = until("the API server answers", TIMEOUT, || server.run(PODS))?;
            until("the pods are deleted", TIMEOUT, || {
                server.run("kubectl delete pods -l app=db --wait=false")
            })?;
            for (number, (node, content)) in self.replicas.iter().enumerate() {
                let found = until(&format!("a new pod runs on {node}"), TIMEOUT, || {
                    let pods = server.run(PODS)?;
                    let pod = pods.lines().find(|line| line.starts_with(&format!("db-{number} {node} ")));
                    ensure!(pod.is_some_and(|pod| !old.contains(pod)), "{pods}");
                    server.run(&format!("kubectl exec db-{number} -- sh -c '{} || echo lost'", Self::READ))
                })?;
                ensure!(found == *content, "the volume on {node} had {content}, and has {found}");
            }
            machines
                .iter()
                .try_for_each(|machine| until("healthy", TIMEOUT, || machine.run(STATUS)).map(drop))
        })();
        println!("{after}: verified in {:.1?}", begin.elapsed());
        verified.with_context(|| {
            let objects = server.try_run("kubectl --request-timeout=5s get nodes,pods,events -o wide");
            let logs: String = machines.iter().map(|machine| machine.log_tail()).collect();
            format!("after {after}\n{}{logs}", objects.map(|objects| objects.out).unwrap_or_default())
        })
    }
}

/// Runs a procedure whose last command is `isopod up`, and imports the image before that, as the manual asks.
fn run_with_image(machine: &Machine, commands: &str) -> Result<String> {
    let (before, after) = commands.rsplit_once("isopod up").context("the procedure does not start isopod")?;
    machine.run(&format!("{before}{IMPORT}\nisopod up{after}"))
}
