//! The command line of each node: the flags that make it part of a local cluster, followed by the user's.

use crate::agent::command::AgentArgs;
use crate::flags::{FlagValues, ParsedFlags, ServerArgs};
use anyhow::{Context, Result, bail, ensure};
use isopod_local_cluster::{ClusterSpec, NODE_SAVED_IMAGES, NODE_SHARED_IMAGES, NodeSpec, Role};
use std::ffi::OsString;
use std::net::Ipv4Addr;

/// Where a joining node waits for its token.
pub(super) const TOKEN_FILE: &str = "/etc/isopod-join.token";

/// Flags on whose values the supervisor and these commands rely.
const RESERVED: [&str; 19] = [
    "bind-address",
    "cluster-init",
    "config",
    "container-runtime-endpoint",
    "data-dir",
    "fake-nodes",
    "https-port",
    "image-service-endpoint",
    "node-ip",
    "node-name",
    "publish",
    "rootless",
    "run-dir",
    "saved-image-store",
    "server",
    "shared-image-store",
    "token",
    "write-kubeconfig",
    "write-kubeconfig-mode",
];

/// The arguments of `isopod` for a node, which is to `join` through the server with that address if it has not yet.
pub(super) fn of_node(spec: &ClusterSpec, node: &NodeSpec, join: Option<Ipv4Addr>) -> Vec<String> {
    let mut arguments = vec![
        node.role.as_str().to_owned(),
        format!("--node-name={}", node.name),
        format!("--node-ip={}", node.ip()),
        format!("--shared-image-store={NODE_SHARED_IMAGES}"),
        format!("--saved-image-store={NODE_SAVED_IMAGES}"),
    ];
    arguments.extend(node.labels.iter().map(|(key, value)| format!("--node-labels={key}={value}")));
    if let Some(server) = join {
        arguments.extend([format!("--server=https://{server}:6443"), format!("--token=@{TOKEN_FILE}")]);
    }
    if node.role == Role::Server {
        // In k3s's spelling, which every release accepts.
        arguments.push("--etcd-disable-snapshots".to_owned());
        let mut servers = servers(spec);
        if servers.next() == Some(node) && servers.next().is_some() {
            arguments.push("--cluster-init".to_owned());
        }
        // A machine may have dozens of local clusters.
        if server_flags(spec, node).is_none_or(|flags| flags.args.etcd_disk_reserve.is_none()) {
            arguments.push("--etcd-disk-reserve=0".to_owned());
        }
        if spec.fake_nodes > 0 {
            arguments.push(format!("--fake-nodes={}", spec.fake_nodes));
        }
    }
    arguments.extend(additional(spec, node).cloned());
    arguments
}

/// The servers, oldest first.
pub(super) fn servers(spec: &ClusterSpec) -> impl Iterator<Item = &NodeSpec> {
    spec.nodes.iter().filter(|node| node.role == Role::Server)
}

/// The user's flags for a server, parsed. `None` for an agent.
pub(super) fn server_flags(spec: &ClusterSpec, node: &NodeSpec) -> Option<ParsedFlags<ServerArgs>> {
    let arguments = additional(spec, node).map(OsString::from);
    (node.role == Role::Server).then(|| ParsedFlags::parse(arguments).ok()).flatten()
}

/// Fails for flags that a node would refuse, or that would take it out of the cluster.
pub(super) fn check(spec: &ClusterSpec) -> Result<()> {
    let count_max = isopod_fake_nodes::COUNT_MAX;
    ensure!(spec.fake_nodes <= count_max, "--fake-nodes: a cluster has at most {count_max}");
    check_flags(Role::Server, &spec.server_args).context("--server-arg")?;
    check_flags(Role::Agent, &spec.agent_args).context("--agent-arg")?;
    let check = |node: &NodeSpec| check_flags(node.role, &node.args).context(format!("node {}", node.name));
    spec.nodes.iter().try_for_each(check)
}

fn additional<'a>(spec: &'a ClusterSpec, node: &'a NodeSpec) -> impl Iterator<Item = &'a String> {
    let of_role = if node.role == Role::Server { &spec.server_args } else { &spec.agent_args };
    of_role.iter().chain(&node.args)
}

fn check_flags(role: Role, arguments: &[String]) -> Result<()> {
    if arguments.is_empty() {
        return Ok(());
    }
    let arguments = arguments.iter().map(OsString::from);
    let FlagValues(values) = match role {
        Role::Server => ParsedFlags::<ServerArgs>::parse(arguments)?.values,
        Role::Agent => ParsedFlags::<AgentArgs>::parse(arguments)?.values,
    };
    match RESERVED.iter().find(|flag| values.contains_key(**flag)) {
        Some(flag) => bail!("--{flag} cannot be passed to a node of a local cluster"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    fn spec(roles: &[Role]) -> ClusterSpec {
        let node =
            |(index, role): (u8, &Role)| NodeSpec::new(format!("n{index}").parse().unwrap(), *role, index);
        ClusterSpec { nodes: (1..).zip(roles).map(node).collect(), ..ClusterSpec::default() }
    }

    #[test]
    fn only_the_first_of_several_servers_gets_cluster_init() {
        let inits = |roles: &[Role]| {
            let spec = ClusterSpec { fake_nodes: 3, ..spec(roles) };
            let lines = spec.nodes.iter().map(|node| of_node(&spec, node, None));
            let inits = lines.map(|line| {
                Cli::try_parse_from(["isopod"].into_iter().chain(line.iter().map(String::as_str))).unwrap();
                line.contains(&"--cluster-init".to_owned())
            });
            inits.collect::<Vec<_>>()
        };
        assert_eq!(inits(&[Role::Server, Role::Agent]), [false, false]);
        assert_eq!(inits(&[Role::Agent, Role::Server, Role::Server]), [false, true, false]);
    }

    #[test]
    fn reserved_and_unknown_server_and_agent_args_are_refused() {
        for (server, agent, want) in [
            ("--ingress=false --max-pods 5", "--max-pods=5", None),
            ("--data-dir /x", "", Some("--server-arg: --data-dir cannot be passed")),
            ("", "--node-name=x", Some("--agent-arg: --node-name cannot be passed")),
            ("", "--ingress=false", Some("--agent-arg: unexpected argument '--ingress'")),
        ] {
            let [server_args, agent_args] =
                [server, agent].map(|line| line.split_whitespace().map(str::to_owned).collect());
            let error = check(&ClusterSpec { server_args, agent_args, ..spec(&[Role::Server]) }).err();
            let error = error.map(|error| format!("{error:#}"));
            assert_eq!(error.as_deref().map(|error| &error[..want.map_or(0, str::len)]), want, "{error:?}");
        }
    }
}
