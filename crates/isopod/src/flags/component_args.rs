//! k3s's `--kube-apiserver-arg` and its siblings, which pass a flag to one component.
//!
//! The embedded components have no command lines, so each such flag becomes the server's or agent's flag for the same
//! setting. Any other is handled as by the standalone component, or refused. A flag never reaches another component
//! that has one of the same name: the scheduler's `bind-address` is not the API server's.

use super::config_file::{self, NodeCommand};
use super::{ApiFlags, ProxyFlags, ServerArgs};
use crate::components::apiserver::oidc_flags::OidcFlags;
use crate::components::upstream;
use anyhow::{Result, anyhow, ensure};
use clap::{Arg, Args};
use isopod_cli::flags::{ParsedFlags, declarations};

/// How the flags of one component map to those of the command.
struct Component {
    /// The standalone component.
    name: &'static str,
    /// The flags that have the same name in the command.
    shared: Vec<String>,
    /// The component's name of a flag, and the command's.
    renamed: &'static [(&'static str, &'static str)],
    /// Flags that k3s users set so that Prometheus can scrape the component.
    metrics: &'static [&'static str],
}

fn names<A: Args>() -> Vec<String> {
    declarations::<A>().get_arguments().filter_map(Arg::get_long).map(str::to_owned).collect()
}

impl Component {
    fn new(name: &'static str, shared: &[&str]) -> Self {
        Self { name, shared: shared.iter().map(ToString::to_string).collect(), renamed: &[], metrics: &[] }
    }

    fn with(mut self, shared: Vec<String>) -> Self {
        self.shared.extend(shared);
        self
    }

    fn own_flag<'a>(&self, name: &'a str) -> Option<&'a str> {
        let renamed = self.renamed.iter().find(|(theirs, _)| *theirs == name).map(|(_, ours)| *ours);
        renamed.or(self.shared.iter().any(|shared| shared == name).then_some(name))
    }
}

/// The name and value in `NAME=VALUE`. As in k3s, leading dashes are optional, and a name alone means true.
pub(crate) fn split(argument: &str) -> (&str, &str) {
    let argument = argument.trim_start_matches('-');
    argument.split_once('=').unwrap_or((argument, "true"))
}

/// The error for a flag that the embedded `component` does not have.
pub(crate) fn unknown(component: &str, name: &str) -> anyhow::Error {
    anyhow!(
        "--{component}-arg: the embedded {component} has no flag {name:?}; `isopod {component} --help` lists those of \
         the standalone component"
    )
}

/// Adds the flags for kube-proxy to those of a server or agent.
pub(crate) fn expand_node<A: NodeCommand>(flags: &mut ParsedFlags<A>, notes: &mut Vec<String>) -> Result<()> {
    let proxy =
        Component { metrics: &["metrics-bind-address"], ..Component::new("kube-proxy", &["proxy-mode"]) };
    let arguments = flags.args.components().kube_proxy_arg.clone();
    expand(flags, &proxy.with(names::<ProxyFlags>()), &arguments, notes)
}

/// Adds the flags for the control plane and kube-proxy to those of a server.
pub(crate) fn expand_server(flags: &mut ParsedFlags<ServerArgs>, notes: &mut Vec<String>) -> Result<()> {
    let api_server = Component::new(
        "kube-apiserver",
        &[
            "anonymous-auth",
            "bind-address",
            "etcd-cafile",
            "etcd-certfile",
            "etcd-keyfile",
            "etcd-servers",
            "service-account-key-file",
            "service-cluster-ip-range",
            "service-node-port-range",
        ],
    );
    let api_server = Component { renamed: &[("secure-port", "https-port")], ..api_server };
    let controllers = Component::new(
        "kube-controller-manager",
        &[
            "cluster-cidr",
            "controllers",
            "feature-gates",
            "node-monitor-grace-period",
            "terminated-pod-gc-threshold",
        ],
    );
    let scheduler = Component::new("kube-scheduler", &["feature-gates"]);
    let etcd = Component::new("etcd", &["quota-backend-bytes"]);
    let given = flags.args.clone();
    for (component, arguments) in [
        (api_server.with(names::<ApiFlags>()).with(names::<OidcFlags>()), &given.kube_apiserver_arg),
        (Component { metrics: &["bind-address"], ..controllers }, &given.kube_controller_manager_arg),
        (Component { metrics: &["bind-address"], ..scheduler }, &given.kube_scheduler_arg),
        (Component { metrics: &["listen-metrics-urls"], ..etcd }, &given.etcd_arg),
    ] {
        expand(flags, &component, arguments, notes)?;
    }
    expand_node(flags, notes)
}

fn expand<A: NodeCommand>(
    flags: &mut ParsedFlags<A>,
    component: &Component,
    arguments: &[String],
    notes: &mut Vec<String>,
) -> Result<()> {
    if arguments.is_empty() {
        return Ok(());
    }
    let (command, mut values) = (declarations::<A>(), flags.values.clone());
    for (name, value) in arguments.iter().map(|argument| split(argument)) {
        let named = format!("--{}-arg {name}", component.name);
        let Some(flag) = component.own_flag(name) else {
            if component.metrics.contains(&name) {
                notes.push(format!("{named} has no effect: use --metrics-targets"));
            } else {
                ensure!(
                    upstream::check_flag(component.name, name, value, &named, notes)?,
                    unknown(component.name, name)
                );
            }
            continue;
        };
        let is_list = command
            .get_arguments()
            .any(|own| own.get_long() == Some(flag) && own.get_value_delimiter().is_some());
        if !flags.values.0.contains_key(flag) {
            flags.locations.add(flag, flag, named);
        } else if !is_list {
            notes.push(format!("{named} has no effect: --{flag} takes precedence"));
            continue;
        }
        values.0.entry(flag.to_owned()).or_default().push(value.into());
    }
    let parsed = config_file::parse::<A>(&values)
        .map_err(|error| anyhow!(flags.locations.annotate(error.to_string())))?;
    (flags.args, flags.values) = (parsed.args, parsed.values);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::flags::tests::parse;

    fn load(line: &str) -> Result<Config, String> {
        let line: Vec<&str> = line.split_whitespace().chain(["--node-name=n"]).collect();
        Config::load(parse(&line)).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn each_flag_reaches_only_its_component() {
        let config = load(
            "--kube-apiserver-arg service-node-port-range=80-90 --kube-apiserver-arg --secure-port=7443 \
             --kube-apiserver-arg profiling=false --kube-apiserver-arg=enable-admission-plugins=AlwaysPullImages \
             --enable-admission-plugins=NamespaceExists --kube-scheduler-arg bind-address=192.0.2.1 \
             --kube-controller-manager-arg terminated-pod-gc-threshold=9 --terminated-pod-gc-threshold=8 \
             --kube-proxy-arg proxy-mode=userspace --etcd-arg quota-backend-bytes=4294967296",
        );
        let Config { flags, notes, proxy_mode, quota_bytes, .. } = config.expect("valid");
        assert_eq!(
            (flags.service_node_port_range, flags.https_port, flags.bind_address),
            (80..=90, 7443, None)
        );
        assert_eq!(flags.api.enable_admission_plugins, ["NamespaceExists", "AlwaysPullImages"]);
        assert_eq!((proxy_mode, quota_bytes), (Some(isopod_proxy::Mode::Userspace), Some(4 << 30)));
        let want = [
            "--kube-controller-manager-arg terminated-pod-gc-threshold has no effect: --terminated-pod-gc-threshold \
             takes precedence",
            "--kube-scheduler-arg bind-address has no effect: use --metrics-targets",
        ];
        assert_eq!(notes, want);
    }

    #[test]
    fn errors_name_the_component_and_its_flag() {
        for (line, want) in [
            (
                "--kube-apiserver-arg max-pods=7",
                "--kube-apiserver-arg: the embedded kube-apiserver has no flag \"max-pods\"",
            ),
            (
                "--kube-apiserver-arg token-auth-file=/t",
                "--kube-apiserver-arg token-auth-file: \"/t\" is not supported",
            ),
            ("--kube-apiserver-arg audit-log-maxage=x", "--kube-apiserver-arg audit-log-maxage: "),
            ("--kubelet-arg root-dir=/k", "--kubelet-arg: the embedded kubelet has no flag \"root-dir\""),
            ("--kubelet-arg max-pods=x", "--kubelet-arg max-pods: "),
        ] {
            let error = load(line).expect_err(line);
            assert!(error.starts_with(want), "{error}");
        }
    }
}
