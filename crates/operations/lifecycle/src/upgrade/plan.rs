//! Decides which nodes to upgrade in which order, from what they have reported.

use crate::upgrade::binary::{Binary, Digest};
use crate::upgrade::order::Report;
use anyhow::{Context, Result};
use std::collections::BTreeMap;

/// A node's place in the order of an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The server that runs the command. It is first, since its failure is the easiest to look into.
    LocalServer,
    Server,
    Agent,
}

/// One node's upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeUpgrade {
    pub(super) node: String,
    pub(super) from: Digest,
    pub(super) to: Digest,
}

/// What to do with each node that does not run the new binary.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<NodeUpgrade>,
    /// Nodes that must be upgraded on their own machine, servers first, with the reason.
    pub(super) manual: Vec<(String, &'static str)>,
    /// Whether anything is left after the steps, apart from agents that have opted out.
    pub(super) is_partial: bool,
}

/// Agents must not be newer than servers, so they wait for a server that needs a manual upgrade.
pub(super) fn plan(
    nodes: &BTreeMap<String, Rank>,
    reports: &BTreeMap<String, Report>,
    binaries: &[Binary],
) -> Result<Plan> {
    let (mut plan, mut server_is_left) = (Plan::default(), false);
    for rank in [Rank::LocalServer, Rank::Server, Rank::Agent] {
        for node in nodes.iter().filter(|(_, own)| **own == rank).map(|(node, _)| node.clone()) {
            let Some(report) = reports.get(&node) else {
                plan.manual
                    .push((node, "does not respond to upgrade orders, and may run an earlier release"));
                plan.is_partial = true;
                server_is_left |= rank != Rank::Agent;
                continue;
            };
            let running = &report.running;
            let binary = binaries.iter().find(|binary| binary.architecture == running.architecture);
            if binary.is_some_and(|binary| binary.digest == running.digest) {
                continue;
            }
            if report.opted_out && rank != Rank::LocalServer {
                plan.manual.push((node, "runs with --allow-remote-upgrade=false"));
                server_is_left |= rank != Rank::Agent;
                continue;
            }
            let binary = binary.with_context(|| {
                format!("{node} needs a binary for {}: add one, or pass --skip {node}", running.architecture)
            })?;
            if rank != Rank::Agent || !server_is_left {
                plan.steps.push(NodeUpgrade {
                    node,
                    from: running.digest.clone(),
                    to: binary.digest.clone(),
                });
            }
        }
    }
    plan.is_partial |= server_is_left;
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upgrade::binary::Architecture;
    use crate::upgrade::order::OrderId;

    fn binary(digit: &str, machine: u16) -> Binary {
        let digest = Digest::parse(&digit.repeat(64)).expect("a digest");
        Binary { digest, architecture: Architecture(machine), bytes: 1 }
    }

    /// Nodes are `NAME=STATE`. `z` is the local server, and the other servers start with `s`.
    fn describe_plan(cluster: &str) -> String {
        let (mut nodes, mut reports) = (BTreeMap::new(), BTreeMap::new());
        for (name, state) in cluster.split(' ').filter_map(|node| node.split_once('=')) {
            let rank = match &name[..1] {
                "z" => Rank::LocalServer,
                "s" => Rank::Server,
                _ => Rank::Agent,
            };
            nodes.insert(name.to_owned(), rank);
            let running = match state {
                "silent" => continue,
                "new" => binary("2", 62),
                "arm" => binary("1", 183),
                _ => binary("1", 62),
            };
            let order = OrderId::random().expect("an ID");
            reports
                .insert(name.to_owned(), Report { order, running, opted_out: state == "out", failure: None });
        }
        match plan(&nodes, &reports, &[binary("2", 62)]) {
            Err(error) => error.to_string(),
            Ok(plan) => {
                let steps: Vec<String> = plan.steps.into_iter().map(|step| step.node).collect();
                let manual: Vec<String> = plan.manual.into_iter().map(|(node, _)| node).collect();
                format!("{}/{}/{}", steps.join(" "), manual.join(" "), plan.is_partial)
            }
        }
    }

    #[test]
    fn servers_are_upgraded_before_agents() {
        assert_eq!(describe_plan("a=old s1=old s2=old z=old"), "z s1 s2 a//false");
        assert_eq!(describe_plan("a=old s1=new s2=old z=new"), "s2 a//false");
    }

    #[test]
    fn agents_wait_for_manual_servers() {
        assert_eq!(describe_plan("a=out b=old z=out"), "z b/a/false");
        assert_eq!(describe_plan("a=silent b=old z=old"), "z b/a/true");
        assert_eq!(describe_plan("a=old s1=out s2=old z=old"), "z s2/s1/true");
        assert_eq!(describe_plan("a=silent b=old s=silent z=new"), "/s a/true");
    }

    #[test]
    fn every_architecture_needs_a_binary() {
        assert_eq!(describe_plan("a=arm z=old"), "a needs a binary for arm64: add one, or pass --skip a");
    }
}
