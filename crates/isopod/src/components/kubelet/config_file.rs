//! `--kubelet-config` and `--kubelet-arg`: a `KubeletConfiguration` and flags for the kubelet within `isopod server` and `isopod agent`.
//!
//! The file is translated to flags as for `isopod kubelet`. Those that the command has too are merged into its own,
//! which take precedence. The others are kept in a [`KubeletFile`]. Every field that has no effect yields a warning.

use super::tuning::Tuning;
use crate::components::upstream::{self, arguments};
use crate::flags::config_file::{self, NodeCommand};
use crate::flags::{NodeFlags, TlsFlags};
use anyhow::{Result, anyhow};
use clap::{Arg, Args, Command};
use isopod_cli::flags::{FlagValues, ParsedFlags, declarations};
use isopod_cli::output::format_error;
use isopod_client::{Clock, SystemClock};
use isopod_pki::tls::{ClientTrust, ServingCertificate};
use isopod_pki::{Identity, Leaf, TlsOptions};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const FLAG: &str = "kubelet-config";
/// Flags of the kubelet, and their names in a server or agent.
const RENAMED: [(&str, &str); 2] = [("port", "kubelet-port"), ("hostname-override", "node-name")];
/// The flags whose files are converted to other flags.
const FILES: [&str; 2] = ["config", "config-dir"];
/// A server has these flags for the API server too, which the file must not affect.
const TLS: [&str; 2] = ["tls-min-version", "tls-cipher-suites"];

/// The settings for which a server or agent has no flag, or none for the kubelet alone.
#[derive(Args, Debug, Clone)]
struct KubeletOnlyFlags {
    #[arg(long)]
    address: Option<IpAddr>,
    #[arg(long, value_delimiter = ',')]
    cluster_dns: Vec<IpAddr>,
    #[arg(long)]
    cluster_domain: Option<String>,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    tuning: Tuning,
}

/// What `--kubelet-config` sets besides the command's own flags. The default changes nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct KubeletFile {
    pub(crate) address: Option<IpAddr>,
    /// Replaces the cluster DNS Service as the pods' nameserver, unless it is empty.
    pub(crate) cluster_dns: Vec<IpAddr>,
    /// The domain, and the location of its field. It must be the cluster's.
    pub(crate) cluster_domain: Option<(String, String)>,
    pub(crate) tls: Option<TlsOptions>,
    pub(crate) tuning: Tuning,
    /// Warnings for fields that have no effect.
    pub(crate) notes: Vec<String>,
}

/// The flags to which the file's fields may translate.
fn kubelet_command() -> Command {
    let text = |name: &'static str| Arg::new(name).long(name);
    NodeFlags::augment_args(KubeletOnlyFlags::augment_args(Command::new("kubelet")))
        .args([
            text("config"),
            text("config-dir"),
            text("hostname-override"),
            text("node-ip"),
            text("pod-manifest-path"),
            text("port").value_parser(clap::value_parser!(u16)),
        ])
        .args(upstream::embedded_flags("kubelet").into_iter().map(text))
}

/// The name that a flag of the kubelet has in a server or agent.
fn renamed(name: &str) -> &str {
    RENAMED.iter().find(|(own, _)| *own == name).map_or(name, |(_, flag)| *flag)
}

/// The file's fields and the `--kubelet-arg`s as flags of `isopod kubelet`.
fn translate(path: Option<&OsString>, kubelet_args: &[String]) -> Result<upstream::TranslatedArguments> {
    let mut line: Vec<OsString> = vec!["kubelet".into()];
    line.extend(path.into_iter().flat_map(|path| ["--config".into(), path.clone()]));
    let kubelet_args = arguments::words(kubelet_args);
    line.extend(kubelet_args.iter().cloned());
    let mut translated = upstream::translate(&kubelet_command(), line, 1).map_err(|error| {
        let text = format_error(&error);
        match text.strip_prefix("--config") {
            Some(rest) => anyhow!("--{FLAG}{rest}"),
            None => anyhow!(text),
        }
    })?;
    for (name, _) in kubelet_args.iter().filter_map(|word| word.to_str()).map(arguments::split) {
        translated.locations.add(name, name, format!("--kubelet-arg {name}"));
    }
    Ok(translated)
}

/// Fails for the settings that the kubelet would refuse, before anything starts.
fn validate(tuning: &Tuning) -> Result<()> {
    let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let identity = Identity::server("node", ["node".to_owned()], [loopback]);
    let leaf = Leaf::self_signed(&identity, Duration::from_secs(3600), SystemClock.now())?;
    let clients = Arc::new(ClientTrust::new(&leaf.certificate_pem)?);
    let tls = isopod_kubelet::Tls { serving: ServingCertificate::awaited(), clients };
    let mut config = isopod_kubelet::Config::new("node", loopback, PathBuf::new(), tls);
    tuning.apply(&mut config)?;
    Ok(config.validate()?)
}

impl KubeletFile {
    /// Reads the file that `flags` name, if any, and adds to them the fields that they have and do not set.
    pub(crate) fn merge<A: NodeCommand>(flags: &mut ParsedFlags<A>) -> Result<Self> {
        let path = flags.values.0.get(FLAG).and_then(|paths| paths.last());
        let kubelet_args = &flags.args.components().kubelet_arg;
        if path.is_none() && kubelet_args.is_empty() {
            return Ok(Self::default());
        }
        let upstream::TranslatedArguments { arguments, mut notes, mut locations } =
            translate(path, kubelet_args)?;
        let command = kubelet_command();
        let (kubelet_only, decided) =
            (declarations::<KubeletOnlyFlags>(), upstream::embedded_flags("kubelet"));
        let (mut own, mut shared) = (FlagValues::default(), flags.values.clone());
        let fields = arguments.iter().filter_map(|word| word.to_str()?.strip_prefix("--")?.split_once('='));
        for (upstream_name, value) in fields.filter(|(name, _)| !FILES.contains(name)) {
            let name = upstream::own(&command, upstream_name).and_then(Arg::get_long);
            let name = name.ok_or_else(|| arguments::misspelt(&command, upstream_name))?;
            let (flag, is_own) = (renamed(name), upstream::own(&kubelet_only, name).is_some());
            let field = locations.annotate(format!("--{upstream_name}"));
            if decided.contains(&name) {
                upstream::check_embedded("kubelet", name, value, &field, &mut notes)?;
                locations.remove(name);
            } else if name == "node-ip" && value.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
                // It names no address, but the IP family that comes first.
                notes.push(format!(
                    "{field} has no effect: the first Service CIDR decides the primary IP family"
                ));
                locations.remove(name);
            } else if flags.values.0.contains_key(flag) && (!is_own || TLS.contains(&name)) {
                notes.push(format!("{field} has no effect: --{flag} takes precedence"));
                locations.remove(name);
            } else {
                let values = if is_own { &mut own } else { &mut shared };
                values.0.entry(flag.to_owned()).or_default().push(value.into());
            }
        }
        let cluster_domain = locations.annotate("--cluster-domain".to_owned());
        let annotate = |error: anyhow::Error| anyhow!(locations.annotate(format_error(&error)));
        let file = Self::new(own, &flags.values, cluster_domain).map_err(annotate)?;
        flags.args = config_file::parse::<A>(&shared).map_err(annotate)?.args;
        flags.values = shared;
        // The command's own flag of this name is not from the file.
        locations.remove("cluster-domain");
        flags.locations.extend(locations);
        Ok(Self { notes, ..file })
    }

    fn new(mut own: FlagValues, shared_flags: &FlagValues, domain_location: String) -> Result<Self> {
        let has_tls = TLS.iter().any(|name| own.0.contains_key(*name));
        own.0.extend(
            TLS.iter().filter_map(|name| Some(((*name).to_owned(), shared_flags.0.get(*name)?.clone()))),
        );
        let flags = ParsedFlags::<KubeletOnlyFlags>::parse(own.arguments())?.args;
        validate(&flags.tuning)?;
        Ok(Self {
            address: flags.address,
            cluster_dns: flags.cluster_dns,
            cluster_domain: flags.cluster_domain.map(|domain| (domain, domain_location)),
            tls: has_tls.then(|| flags.tls.options()).transpose()?,
            tuning: flags.tuning,
            notes: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::ServerArgs;
    use crate::flags::tests::parse;
    use std::collections::BTreeSet;
    use std::path::Path;

    /// The merged flags, the rest of the file, and its notes without the file's name.
    fn merge(fields: &str, line: &[&str]) -> Result<(ServerArgs, KubeletFile)> {
        let file = tempfile::NamedTempFile::new()?;
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        std::fs::write(&file, format!("{head}{fields}"))?;
        let flag = format!("--{FLAG}={}", file.path().display());
        let mut flags = parse::<ServerArgs>(&[line, &[&flag]].concat());
        let mut rest = KubeletFile::merge(&mut flags)?;
        let name = format!("{}: ", file.path().display());
        rest.notes.iter_mut().for_each(|note| *note = note.replace(&name, ""));
        Ok((flags.args, rest))
    }

    #[test]
    fn fields_become_flags_or_kubelet_settings() -> Result<()> {
        let fields = "maxPods: 7\nport: 10260\nregisterWithTaints: [{key: a, effect: NoSchedule}]\n\
                      clusterDNS: [169.254.20.10]\ntlsMinVersion: VersionTLS13\npodPidsLimit: 99\n\
                      containerRuntimeEndpoint: unix:///run/c.sock\nrotateCertificates: true\n";
        let (flags, file) = merge(fields, &[])?;
        assert_eq!((flags.node.registration.max_pods, flags.network.kubelet_port), (7, 10260));
        assert_eq!(flags.node.registration.taints()?.len(), 1);
        assert!(flags.node.runtime.external(Path::new("/run")).is_some());
        assert_eq!(file.cluster_dns, ["169.254.20.10".parse::<IpAddr>()?]);
        assert!(file.tls.is_some() && file.notes.is_empty(), "{file:?}");
        assert!(!format!("{:?}", flags.api.tls).contains("TLS13"), "the API server is not affected");
        let tuning = format!("{:?}", file.tuning);
        assert!(tuning.contains("pod_max_pids: Some(99)") && tuning.contains("healthz_port: Some(10248)"));
        Ok(())
    }

    #[test]
    fn every_field_without_effect_is_reported() -> Result<()> {
        let fields = "maxPods: 7\ntlsCertFile: /crt\nnope: 1\nreadOnlyPort: 10255\n";
        let (flags, file) = merge(fields, &["--max-pods=8"])?;
        assert_eq!(flags.node.registration.max_pods, 8);
        let want = [
            "line 5: nope has no effect: unknown field",
            "line 6: readOnlyPort has no effect: clients always need a certificate or token",
            "line 3: maxPods has no effect: --max-pods takes precedence",
            "line 4: tlsCertFile has no effect: isopod issues and renews the kubelet's certificates",
        ];
        assert_eq!(file.notes, want);
        Ok(())
    }

    #[test]
    fn the_fields_of_a_static_pod_url_become_flags() -> Result<()> {
        let fields =
            "staticPodURL: https://a/b\nhttpCheckFrequency: 5s\nstaticPodURLHeader: {Accept: ['x,y', z]}\n";
        let (_, file) = merge(fields, &[])?;
        let tuning = format!("{:?}", file.tuning).replace(['"', '\\'], "");
        let want = "manifest_url: Some(https://a/b), manifest_url_header: [{Accept:[x,y,z]}], http_check_frequency: Some(5s)";
        assert!(tuning.contains(want) && file.notes.is_empty(), "{tuning}");
        let flags = parse::<ServerArgs>(&["--kubelet-arg=manifest-url-header=Authorization:secret"]);
        assert_eq!(flags.published()["kubelet-arg"], "CLASSIFIED");
        Ok(())
    }

    #[test]
    fn errors_name_the_line() {
        for (fields, want) in [
            ("kubeReserved: {cpu: x}", ": line 3: kubeReserved: "),
            ("containerLogMaxFiles: 1", ": line 3: containerLogMaxFiles must be at least 2"),
            ("containerLogMonitorInterval: 2s", ": line 3: containerLogMonitorInterval must be at least 3s"),
            ("memoryThrottlingFactor: 1.5", ": line 3: memoryThrottlingFactor must be greater than 0"),
            ("staticPodURL: ftp://a", ": line 3: staticPodURL must be an http:// or https:// URL"),
            ("runOnce: true", ": line 3: runOnce: \"true\" is not supported"),
            ("port: many", ": line 3: port: "),
        ] {
            let error = merge(fields, &[]).expect_err(fields).to_string();
            assert!(error.contains(want), "{error}");
        }
        let error = KubeletFile::merge(&mut parse::<ServerArgs>(&["--kubelet-config=/dev/zero"]));
        assert_eq!(
            error.expect_err("endless").to_string(),
            "--kubelet-config: /dev/zero is larger than 4 MiB"
        );
    }

    /// A new flag of the standalone kubelet belongs in `Tuning` or `NodeFlags`, unless a server must decide it.
    #[test]
    fn every_flag_of_the_standalone_kubelet_has_a_destination_in_servers_and_agents() {
        let names = |command: Command| -> BTreeSet<String> {
            command.get_arguments().filter_map(Arg::get_long).map(str::to_owned).collect()
        };
        let standalone = names(declarations::<crate::components::kubelet::Flags>());
        assert_eq!(names(kubelet_command()), standalone);
        let (own, decided) = (names(declarations::<KubeletOnlyFlags>()), upstream::embedded_flags("kubelet"));
        let commands =
            [declarations::<ServerArgs>(), declarations::<crate::agent::command::AgentArgs>()].map(names);
        for name in standalone.iter().map(String::as_str).filter(|name| !FILES.contains(name)) {
            let is_shared = commands.iter().all(|command| command.contains(renamed(name)));
            assert!(is_shared || own.contains(name) || decided.contains(&name), "--{name}");
        }
    }
}
