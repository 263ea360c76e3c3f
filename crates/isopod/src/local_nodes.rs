//! Parses the flags that `isopod cluster` passes to the nodes of a local cluster.

use crate::agent::command::AgentArgs;
use crate::flags::ServerArgs;
use anyhow::Result;
use clap::CommandFactory;
use isopod_cli::flags::ParsedFlags;
use isopod_local_cluster::Role;
use isopod_local_commands::cluster::arguments::NodeFlags;
use std::ffi::OsString;

/// Parses the arguments of a server or an agent.
pub(crate) fn parse_flags(role: Role, arguments: &[String]) -> Result<NodeFlags> {
    // As on the node, k3s's flags are converted first.
    let cli = crate::cli::Cli::command();
    let command = cli.find_subcommand(role.as_str()).expect("a role is a command");
    let arguments =
        crate::components::upstream::translate(command, arguments.iter().map(OsString::from).collect(), 0)?
            .arguments;
    Ok(match role {
        Role::Server => {
            let ParsedFlags { args, values, .. } = ParsedFlags::<ServerArgs>::parse(arguments)?;
            NodeFlags {
                values,
                has_node: !args.disable_agent,
                has_default_controllers: args.controllers == ["*"],
            }
        }
        Role::Agent => {
            let values = ParsedFlags::<AgentArgs>::parse(arguments)?.values;
            NodeFlags { values, has_node: true, has_default_controllers: false }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;
    use isopod_local_cluster::{ClusterSpec, NodeSpec};
    use isopod_local_commands::cluster::arguments::{check, of_node};

    fn spec(roles: &[Role]) -> ClusterSpec {
        let node =
            |(index, role): (u8, &Role)| NodeSpec::new(format!("n{index}").parse().unwrap(), *role, index);
        ClusterSpec { nodes: (1..).zip(roles).map(node).collect(), ..ClusterSpec::default() }
    }

    #[test]
    fn only_the_first_of_several_servers_gets_cluster_init() {
        let inits = |roles: &[Role]| {
            let spec = ClusterSpec { fake_nodes: 3, ..spec(roles) };
            let lines = spec.nodes.iter().map(|node| of_node(&spec, node, None, parse_flags));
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
            let error =
                check(&ClusterSpec { server_args, agent_args, ..spec(&[Role::Server]) }, parse_flags).err();
            let error = error.map(|error| format!("{error:#}"));
            assert_eq!(error.as_deref().map(|error| &error[..want.map_or(0, str::len)]), want, "{error:?}");
        }
    }
}
