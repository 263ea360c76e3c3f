//! k3s's `K3S_…` variables. They rank below everything else: the command line, the configuration file, and the flags
//! and the node name of the last start. A variable is never remembered. So one that is left over from k3s cannot change
//! a setting of an existing cluster.

use super::config_file::{NodeCommand, parse};
use crate::components::upstream::k3s::K3sFlags;
use crate::components::upstream::own;
use anyhow::{Result, anyhow};
use clap::ArgAction;
use isopod_api::boolean::parse_bool;
use isopod_cli::flags::{ParsedFlags, declarations, has_type};
use isopod_installation::node_record::NodeRecord;
use isopod_membership::Joined;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Each variable with k3s's flag for it. Of two for the same setting, the first wins.
const VARIABLES: [(&str, &str); 16] = [
    ("K3S_AGENT_TOKEN", "agent-token"),
    ("K3S_AGENT_TOKEN_FILE", "agent-token-file"),
    ("K3S_CLUSTER_INIT", "cluster-init"),
    ("K3S_DATASTORE_CAFILE", "datastore-cafile"),
    ("K3S_DATASTORE_CERTFILE", "datastore-certfile"),
    ("K3S_DATASTORE_ENDPOINT", "datastore-endpoint"),
    ("K3S_DATASTORE_KEYFILE", "datastore-keyfile"),
    ("K3S_DEBUG", "debug"),
    ("K3S_KUBECONFIG_GROUP", "write-kubeconfig-group"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_NODE_NAME", "node-name"),
    ("K3S_RESOLV_CONF", "resolv-conf"),
    ("K3S_TOKEN", "token"),
    ("K3S_TOKEN_FILE", "token-file"),
    ("K3S_URL", "server"),
];

fn of_process(name: &str) -> Option<OsString> {
    // Unit tests must not depend on the environment of whoever runs them.
    std::env::var_os(name).filter(|value| !value.is_empty() && !cfg!(test))
}

/// The configuration file of a command that has no other.
pub(super) fn config_file() -> Option<PathBuf> {
    of_process("K3S_CONFIG_FILE").map(PathBuf::from)
}

/// Adds the process's variables to flags that have everything else.
pub(crate) fn add<A: NodeCommand>(flags: ParsedFlags<A>) -> Result<ParsedFlags<A>> {
    add_from(flags, of_process)
}

fn add_from<A: NodeCommand>(
    mut flags: ParsedFlags<A>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<ParsedFlags<A>> {
    let mut set =
        VARIABLES.iter().filter_map(|(name, flag)| Some((*name, *flag, variable(name)?))).peekable();
    if set.peek().is_none() {
        return Ok(flags);
    }
    let (command, k3s) = (declarations::<A>(), K3sFlags::new());
    for (name, flag, value) in set {
        // An agent has no store, and a server with its own `--etcd-servers` does not look at k3s's.
        let is_store_decided =
            own(&command, "etcd-servers").is_none() || flags.values.0.contains_key("etcd-servers");
        if flag == "datastore-endpoint" && is_store_decided {
            continue;
        }
        let setting = match k3s.contains(flag) && own(&command, flag).is_none() {
            true => k3s
                .convert(flag, &value.to_string_lossy(), name, &mut flags.notes)?
                .map(|(flag, value)| (flag, OsString::from(value))),
            false => Some((flag, value)),
        };
        let Some((flag, mut value)) = setting else { continue };
        let Some(declared) = own(&command, flag) else { continue };
        if let Some(on) = value.to_str().and_then(parse_bool).filter(|_| has_type::<bool>(declared)) {
            value = on.to_string().into();
        }
        if let Some(values) = flags.values.0.get_mut(flag) {
            // Of `--kubelet-arg`, only the item with the same name takes precedence.
            let is_item = flag == "kubelet-arg" && matches!(declared.get_action(), ArgAction::Append);
            if is_item && !values.iter().any(|item| item.to_string_lossy().contains("resolv-conf=")) {
                values.push(value);
            }
        } else if let Some(recorded) =
            (flag == "node-name").then(|| node_name(flags.args.data_dir())).flatten()
        {
            if !value.eq_ignore_ascii_case(&recorded) {
                flags.notes.push(format!("{name} has no effect: this node is already named {recorded}"));
            }
        } else {
            flags.values.0.insert(flag.to_owned(), vec![value]);
            flags.locations.add(flag, flag, name.to_owned());
        }
    }
    match parse::<A>(&flags.values) {
        Ok(parsed) => Ok(ParsedFlags { args: parsed.args, ..flags }),
        Err(error) => Err(anyhow!(flags.locations.annotate(error.to_string()))),
    }
}

/// The name of the node that has used a data directory. An unreadable record is reported when the node starts.
fn node_name(data_dir: &Path) -> Option<String> {
    let server = NodeRecord::read(data_dir).ok().flatten().filter(|record| !record.restored);
    server.map(|record| record.node_name).or_else(|| Some(Joined::read(data_dir).ok()??.node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::command::AgentArgs;
    use crate::flags::tests::{parse, with_file};
    use isopod_installation::saved_flags::SavedFlags;

    fn added<A: NodeCommand>(flags: ParsedFlags<A>, variables: &[(&str, &str)]) -> Result<ParsedFlags<A>> {
        add_from(flags, |name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
        })
    }

    fn line<A>(flags: &ParsedFlags<A>) -> OsString {
        flags.values.arguments().join(" ".as_ref())
    }

    #[test]
    fn variables_rank_below_the_command_line_and_the_file() -> Result<()> {
        let variables = [
            ("K3S_URL", "variable"),
            ("K3S_TOKEN", "variable"),
            ("K3S_TOKEN_FILE", "/variable"),
            ("K3S_CLUSTER_INIT", "1"),
            ("K3S_DEBUG", "true"),
            ("K3S_RESOLV_CONF", "/variable"),
            ("K3S_DATASTORE_ENDPOINT", "mysql://variable"),
        ];
        let file = "server: file\nlog-level: warn\nkubelet-arg: [v=2]\netcd-servers: file";
        let server = added(with_file(file, &["--server=flag"])?, &variables)?;
        let expected = "--cluster-init=true --etcd-servers=file --kubelet-arg=v=2 \
                        --kubelet-arg=resolv-conf=/variable --log-level=warn --server=flag --token=variable";
        assert_eq!(line(&server), expected);
        assert_eq!(SavedFlags::new(&server)?.words().collect::<Vec<_>>(), ["--server=flag"]);
        let server = added(with_file("token-file: /file\nresolv-conf: /file", &[])?, &variables[1..6])?;
        let expected = "--cluster-init=true --kubelet-arg=resolv-conf=/file --log-level=debug --token=@/file";
        assert_eq!(line(&server), expected);
        let agent = added(parse::<AgentArgs>(&[""; 0]), &variables)?;
        let expected =
            "--kubelet-arg=resolv-conf=/variable --log-level=debug --server=variable --token=variable";
        assert_eq!(line(&agent), expected);
        Ok(())
    }

    #[test]
    fn an_error_names_the_variable() -> Result<()> {
        for variable in [("K3S_KUBECONFIG_MODE", "x"), ("K3S_DATASTORE_ENDPOINT", "mysql://db")] {
            let error = added(with_file("", &[])?, &[variable]).expect_err(variable.0).to_string();
            assert!(error.starts_with(variable.0), "{error}");
        }
        Ok(())
    }
}
