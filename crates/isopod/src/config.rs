//! The server's configuration, validated once. Flags override the file, which overrides the defaults.

mod addresses;
mod components;
mod quota;
mod remembered;
mod tokens;

use crate::components::kubelet::config_file::KubeletFile;
use crate::components::proxy::flags::Settings as ProxySettings;
use crate::flags::component_args::{self, ControlPlaneArgs};
use crate::flags::{Overlay, ServerArgs, config_file, disable, proxy_mode};
use addresses::{by_family, nth, ranges};
use anyhow::{Context, Result, anyhow, bail, ensure};
use ipnet::IpNet;
use isopod_api::duration;
use isopod_cli::flag_file;
use isopod_cli::flags::ParsedFlags;
use isopod_cli::output::format_error;
use isopod_installation::node::hostname;
use isopod_installation::rejoin;
use isopod_installation::role::StoreKind;
use isopod_lifecycle::node_ip::{everywhere, node_addresses};
use isopod_membership::Join;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokens::ServerTokens;

pub(crate) use quota::Quota;
pub(crate) use tokens::join;

/// The configuration of `isopod server`: its flags, and the values that are computed from them.
///
/// A flag that is used as it was parsed needs no field here.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    /// The flags, merged with the configuration file and the defaults.
    pub(crate) flags: ServerArgs,
    /// The same as text, without secrets.
    pub(crate) published_flags: BTreeMap<String, String>,
    /// Those that are set and that a restore does not bring back, as `--name=value`.
    pub(crate) explicit_flags: Vec<String>,
    pub(crate) data_dir: PathBuf,
    pub(crate) bind_address: IpAddr,
    pub(crate) node_name: String,
    /// At most one per IP family.
    pub(crate) node_ips: Vec<IpAddr>,
    /// At most one per IP family.
    pub(crate) cluster_cidrs: Vec<IpNet>,
    /// At most one per IP family. The first is used for Services that request no family.
    pub(crate) service_cidrs: Vec<IpNet>,
    /// Path of the admin kubeconfig.
    pub(crate) kubeconfig: PathBuf,
    /// Whether the server also runs a node.
    pub(crate) agent: bool,
    pub(crate) etcd: Option<ExternalEtcd>,
    /// Quota of the embedded etcd; `None` selects the default (see [`Quota`]).
    pub(crate) quota_bytes: Option<u64>,
    /// Disk space that the embedded etcd holds in advance; 0 for none.
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) join: Option<Join>,
    pub(crate) tokens: ServerTokens,
    /// `None` lets kube-proxy choose.
    pub(crate) proxy_mode: Option<isopod_proxy::Mode>,
    pub(crate) overlay: Overlay,
    pub(crate) node_monitor_grace_period: Duration,
    /// The part of `--kubelet-config` that is not merged into `flags`.
    pub(crate) kubelet: KubeletFile,
    /// The same for `--kube-proxy-arg`.
    pub(crate) kube_proxy: ProxySettings,
    /// The same for the `--…-arg` flags of the other components.
    pub(crate) control_plane: ControlPlaneArgs,
    /// Warnings for settings that have no effect.
    pub(crate) notes: Vec<String>,
}

/// The connection settings of an external etcd.
#[derive(Debug, Clone)]
pub(crate) struct ExternalEtcd {
    pub(crate) servers: Vec<String>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl Config {
    /// Reads the flags and the configuration file. An error names the flag or field that caused it.
    pub(crate) fn load(flags: ParsedFlags<ServerArgs>) -> Result<Self> {
        let mut flags = config_file::merge(flags)?;
        if let Some(file) = flags.merged_file.as_deref().filter(|_| flags.locations.has("data-dir")) {
            isopod_installation::service::refuse_new_data_dir(file, &flags.args.directories.data_dir)?;
        }
        let mut notes = std::mem::take(&mut flags.notes);
        let control_plane = component_args::expand_server(&mut flags, &mut notes)?;
        let kube_proxy = component_args::expand_node(&mut flags, &mut notes)?;
        crate::import::settings::recall(&mut flags)?;
        let mut kubelet = KubeletFile::merge(&mut flags)?;
        notes.append(&mut kubelet.notes);
        remembered::recall(&mut flags)?;
        let published = flags.published();
        let ParsedFlags { mut args, locations, values, .. } = flags;
        let explicit = published.iter().filter(|(name, _)| {
            values.0.contains_key(*name) && !crate::last_start::NOT_REMEMBERED.contains(&name.as_str())
        });
        let explicit_flags = explicit.map(|(name, value)| format!("--{name}={value}")).collect();
        for component in &args.disable {
            notes.extend(disable(component, &mut args.ingress, &mut args.controllers));
        }
        Self::new(args, published, kubelet, kube_proxy, control_plane, notes)
            .map(|config| Self { explicit_flags, ..config })
            .map_err(|error| anyhow!(locations.annotate(format_error(&error))))
    }

    fn new(
        mut flags: ServerArgs,
        published_flags: BTreeMap<String, String>,
        kubelet: KubeletFile,
        kube_proxy: ProxySettings,
        control_plane: ControlPlaneArgs,
        mut notes: Vec<String>,
    ) -> Result<Self> {
        let data_dir = flags.directories.data_dir.clone();
        let node_name = flags.node_name.clone().map_or_else(hostname, Ok)?;
        let etcd = (!flags.etcd_servers.is_empty()).then(|| ExternalEtcd {
            servers: flags.etcd_servers.clone(),
            ca: flags.etcd_cafile.clone(),
            cert: flags.etcd_certfile.clone(),
            key: flags.etcd_keyfile.clone(),
        });
        let cluster_cidrs = ranges("cluster-cidr", &flags.cluster_cidr)?;
        let service_cidrs = ranges("service-cluster-ip-range", &flags.service_cluster_ip_range)?;
        let configured_ips = by_family("node-ip", &flags.node_ip, "an address", IpAddr::is_ipv6)?;
        let mut node_ips = flags.network.node_ips(configured_ips, &cluster_cidrs)?;
        if node_ips.is_empty() {
            node_ips = node_addresses(&cluster_cidrs);
        }
        // The first node IP is the endpoint of the `kubernetes` Service, so it must have the first Service CIDR's IP
        // family.
        node_ips.sort_by_key(|ip| ip.is_ipv6() != service_cidrs[0].addr().is_ipv6());
        if flags.cluster_dns.len() > 1 {
            notes.push(
                "--cluster-dns: only the last address of the first Service CIDR's IP family is used".into(),
            );
        }
        let tokens = ServerTokens::new(flags.token.as_deref(), flags.agent_token.as_deref())?;
        flags.snapshots.shared_token = tokens.shared_text().map(Into::into);
        notes.extend(flags.snapshots.notes());
        let config = Config {
            bind_address: flags.bind_address.unwrap_or_else(|| everywhere(&node_ips)),
            node_ips,
            cluster_cidrs,
            service_cidrs,
            kubeconfig: flags.kubeconfig.path(&data_dir)?,
            agent: !flags.disable_agent,
            etcd,
            disk_reserve_bytes: quota::disk_reserve(flags.etcd_disk_reserve.as_deref())
                .context("--etcd-disk-reserve")?,
            quota_bytes: match &flags.quota_backend_bytes {
                Some(text) => quota::parse(text).context("--quota-backend-bytes")?,
                None => None,
            },
            join: rejoin::target_of_server(&data_dir)?.or(tokens.join(flags.server.clone())?),
            tokens,
            proxy_mode: proxy_mode(flags.network.proxy_mode.as_deref())?,
            overlay: flags.network.overlay()?,
            node_monitor_grace_period: duration::parse(&flags.node_monitor_grace_period)
                .context("--node-monitor-grace-period")?,
            node_name,
            data_dir,
            published_flags,
            explicit_flags: Vec::new(),
            kubelet,
            kube_proxy,
            control_plane,
            notes,
            flags,
        };
        config.validate()?;
        Ok(config)
    }

    fn validate(&self) -> Result<()> {
        isopod_controller_manager::check_controllers(&self.flags.controllers).context("--controllers")?;
        let faults = isopod_api::names::is_dns1123_subdomain(&self.node_name);
        if !faults.is_empty() {
            bail!("--node-name {:?}: {}", self.node_name, faults.join("; "));
        }
        let faults = isopod_api::names::is_dns1123_subdomain(&self.flags.cluster_domain);
        if !faults.is_empty() {
            bail!("--cluster-domain {:?}: {}", self.flags.cluster_domain, faults.join("; "));
        }
        for services in &self.service_cidrs {
            if let Some(pods) =
                self.cluster_cidrs.iter().find(|p| p.contains(services) || services.contains(*p))
            {
                bail!("--cluster-cidr {pods} and --service-cluster-ip-range {services} overlap");
            }
            let ipv6 = services.addr().is_ipv6();
            if !self.cluster_cidrs.iter().any(|pods| pods.addr().is_ipv6() == ipv6) {
                bail!("--service-cluster-ip-range {services} has an IP family that is not in --cluster-cidr");
            }
            let bits = services.max_prefix_len() - services.prefix_len();
            if bits < 4 {
                bail!("--service-cluster-ip-range {services} is too small: at least 16 addresses are needed");
            }
            let bits_max = if ipv6 { 64 } else { 20 };
            if bits > bits_max {
                bail!("--service-cluster-ip-range {services} is too large: at most 2^{bits_max} addresses");
            }
        }
        let (dns, services) = (self.dns_service_ip(), self.service_cidrs[0]);
        ensure!(
            services.contains(&dns) && dns > self.kubernetes_service_ip(),
            "--cluster-dns {dns} must be an address in {services} after {}",
            self.kubernetes_service_ip()
        );
        if self.flags.https_port == self.flags.network.kubelet_port {
            bail!("--https-port and --kubelet-port are both {}", self.flags.https_port);
        }
        if self.flags.etcd_disk_reserve.is_some() && self.disk_reserve_bytes > 0 && self.etcd.is_some() {
            bail!("--etcd-disk-reserve applies to the embedded etcd, which --etcd-servers replaces");
        }
        if self.quota_bytes.is_some() && self.etcd.is_some() {
            bail!(
                "--quota-backend-bytes applies to the embedded etcd: with --etcd-servers, set it on the external etcd"
            );
        }
        // Snapshots, restores and the reserve of a full store know the keys.
        ensure!(
            self.etcd.is_some()
                || self.control_plane.api_server.settings.etcd_prefix.trim_matches('/') == "registry",
            "--kube-apiserver-arg etcd-prefix requires --etcd-servers: the embedded etcd uses /registry"
        );
        self.flags.acme.check(self.flags.ingress)?;
        self.check_load_balancer_pool()?;
        let is_loopback = self.registry().is_some_and(isopod_registry::Address::is_loopback);
        ensure!(
            self.flags.registry_host.is_none() || is_loopback,
            "--registry-host requires a loopback --registry"
        );
        self.flags.node.check()?;
        self.flags.rootless.check()?;
        self.flags.network.ingress.trusted_proxies()?;
        self.flags.node.registration.check_admissible()?;
        if self.flags.snapshots.schedule(&self.data_dir)?.is_some() && self.etcd.is_some() {
            bail!("--snapshot-schedule requires the embedded etcd and cannot be used with --etcd-servers");
        }
        Ok(())
    }

    /// Validates the settings and files of the components, so that errors are reported before anything starts.
    pub(crate) fn check_files(&self) -> Result<()> {
        self.service_account_keys()?;
        self.flags.acme.ca_pem()?;
        self.flags.alerts.webhook()?;
        self.configure_api(&mut self.new_api())?;
        self.check_components()
    }

    /// The content of each `--service-account-key-file`.
    pub(crate) fn service_account_keys(&self) -> Result<Vec<String>> {
        let files = self.flags.service_account_key_file.iter();
        files.map(|path| flag_file::text("service-account-key-file", path)).collect()
    }

    /// Applies the flags to the API server's configuration.
    pub(crate) fn configure_api(&self, api: &mut isopod_apiserver::Config) -> Result<()> {
        let settings = &self.control_plane.api_server.settings;
        api.node_ports = self.flags.service_node_port_range.clone();
        settings.apply(api).map_err(|error| component_args::error_of("kube-apiserver", &error))?;
        let own = api.authentication.service_accounts.as_ref().map(|tokens| tokens.issuers());
        if let Some(issuers) = self.flags.oidc.issuers(&own.unwrap_or_default())? {
            let has_file = self.flags.api.identity.authentication_config.is_some();
            ensure!(!has_file, "--oidc-issuer-url and --authentication-config are mutually exclusive");
            api.authentication.issuers = Some(Arc::new(issuers));
        }
        self.flags.api.apply(api, Some(&self.audit_log()))?;
        self.fit_audit_log(api);
        if !self.flags.anonymous_auth {
            let has_rules = api.authentication.anonymous.replace(Vec::new()).is_some();
            ensure!(
                !has_rules,
                "--anonymous-auth cannot be used if --authentication-config configures anonymous access"
            );
        }
        Ok(())
    }

    /// Makes the audit log's files smaller on a small disk, unless a flag chooses their place, size or number.
    fn fit_audit_log(&self, api: &mut isopod_apiserver::Config) {
        let names = ["--audit-log-path=", "--audit-log-maxsize=", "--audit-log-maxbackup="];
        let is_chosen =
            self.explicit_flags.iter().any(|flag| names.iter().any(|name| flag.starts_with(name)));
        if let Some(log) = api.audit.as_mut().and_then(|audit| audit.log.as_mut()).filter(|_| !is_chosen) {
            let budget = isopod_installation::log_budget::Budget::of_audit_log(&self.data_dir);
            log.max_size_mib = budget.file_mib(log.max_size_mib, log.max_backups);
        }
    }

    /// The default path of the audit log.
    fn audit_log(&self) -> PathBuf {
        self.data_dir.join("log/audit/audit.log")
    }

    /// Where the cluster is stored.
    pub(crate) fn store_kind(&self) -> StoreKind<'_> {
        match (&self.etcd, &self.join) {
            (Some(etcd), _) => StoreKind::External(&etcd.servers),
            (None, Some(_)) => StoreKind::Joined,
            (None, None) => StoreKind::Embedded,
        }
    }

    /// The input for checking and following the node IPs.
    pub(crate) fn addresses(&self) -> isopod_lifecycle::node_ip::Server {
        isopod_lifecycle::node_ip::Server {
            data_dir: self.data_dir.clone(),
            node_ips: self.node_ips.clone(),
            has_explicit_node_ips: !self.flags.node_ip.is_empty()
                || self.flags.network.node_interface.is_some(),
            bind_address: self.bind_address,
            cluster_cidrs: self.cluster_cidrs.clone(),
            service_cidrs: self.service_cidrs.clone(),
            has_node: self.agent,
            has_built_in_network: self.flags.node.has_built_in_network(&self.flags.directories.run_dir),
            is_clustered: self.is_clustered(),
        }
    }

    /// Whether this server is, or is about to become, part of an HA cluster.
    pub(crate) fn is_clustered(&self) -> bool {
        self.flags.cluster_init
            || self.join.is_some()
            || isopod_membership::settings_path(&self.data_dir).exists()
    }

    /// The address of this server's registry, if it has one.
    pub(crate) fn registry(&self) -> Option<&isopod_registry::Address> {
        self.flags.registry.as_ref()?.0.as_ref()
    }

    /// The node's first address.
    pub(crate) fn node_ip(&self) -> IpAddr {
        self.node_ips[0]
    }

    /// The address of the `kubernetes` Service: the first of the range.
    pub(crate) fn kubernetes_service_ip(&self) -> IpAddr {
        nth(&self.service_cidrs[0], 1)
    }

    /// The address of cluster DNS: by default the tenth of the range.
    pub(crate) fn dns_service_ip(&self) -> IpAddr {
        let (configured_ips, range) = (&self.flags.cluster_dns, &self.service_cidrs[0]);
        let of_family = configured_ips.iter().rfind(|ip| ip.is_ipv6() == range.addr().is_ipv6());
        of_family.or(configured_ips.last()).copied().unwrap_or_else(|| nth(range, 10))
    }

    /// The URL under which this machine reaches the API server.
    pub(crate) fn local_url(&self) -> String {
        let host = if self.bind_address.is_unspecified() {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            self.bind_address
        };
        format!("https://{}", std::net::SocketAddr::new(host, self.flags.https_port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::{parse, with_file};
    use isopod_cli::output::list;

    fn args(text: &str) -> ParsedFlags<ServerArgs> {
        with_file(text, &[]).expect("valid")
    }

    #[test]
    fn file_settings_combine_with_defaults() {
        let config =
            Config::load(args("node-name: n1\nnode-ip: 10.0.0.1\ndisable-agent: true")).expect("valid");
        assert_eq!(config.kubernetes_service_ip().to_string(), "10.43.0.1");
        assert_eq!(config.dns_service_ip().to_string(), "10.43.0.10");
        assert_eq!(config.local_url(), "https://127.0.0.1:6443");
        assert!(!config.agent);
        assert_eq!(config.kubeconfig, PathBuf::from("/var/lib/isopod/admin.kubeconfig"));
    }

    #[test]
    fn registry_is_an_address_or_a_switch() {
        let address = |flags| Config::load(flags).expect("valid").registry().map(ToString::to_string);
        for (text, want) in
            [("true", Some("localhost:5000")), ("false", None), ("a.example:443", Some("a.example:443"))]
        {
            assert_eq!(address(args(&format!("node-name: n\nregistry: {text}"))).as_deref(), want);
        }
        assert_eq!(address(parse(&["--registry", "--node-name=n"])).as_deref(), Some("localhost:5000"));
    }

    #[test]
    fn the_quota_is_bytes_or_a_quantity() {
        for (text, want) in [("4Gi", Some(4 << 30)), ("8589934592", Some(8 << 30)), ("0", None)] {
            let text = format!("node-name: n\nnode-ip: 10.0.0.1\nquota-backend-bytes: {text}");
            assert_eq!(Config::load(args(&text)).expect("valid").quota_bytes, want, "{text}");
        }
    }

    #[test]
    fn the_first_service_cidr_sets_the_primary_family_in_dual_stack() {
        let ranges =
            "cluster-cidr: 10.42.0.0/16,fd42::/48\nservice-cluster-ip-range: fd43::/108,10.43.0.0/16";
        let text = format!("node-name: n1\nnode-ip: 10.0.0.1,fd00::1\n{ranges}");
        let config = Config::load(args(&text)).expect("valid");
        assert_eq!(
            (config.kubernetes_service_ip(), config.node_ip()),
            ("fd43::1".parse().unwrap(), "fd00::1".parse().unwrap())
        );
        assert_eq!(
            (config.bind_address, config.local_url()),
            ("::".parse().unwrap(), "https://127.0.0.1:6443".into())
        );
    }

    /// Lists can be comma-separated, repeated flags or YAML lists. The last value of each IP family wins.
    #[test]
    fn dual_stack_lists_keep_the_last_value_of_each_family() {
        let dual = "10.42.0.0/16 fd42::/48";
        for (line, want) in [
            (&["--cluster-cidr=10.42.0.0/16", "--cluster-cidr=fd42::/48"][..], dual),
            (&["--cluster-cidr=10.42.0.0/16,fd42::/48"], dual),
            (
                &["--cluster-cidr=10.1.0.0/16", "--cluster-cidr=fd42::/48", "--cluster-cidr=10.42.0.0/16"],
                dual,
            ),
            (&["--cluster-cidr=10.1.0.0/16", "--cluster-cidr=10.2.0.0/16"], "10.2.0.0/16"),
            (&[], "10.42.0.0/16"),
        ] {
            let flags = parse(&[line, &["--node-name=n"]].concat());
            let ranges = Config::load(flags).expect("valid").cluster_cidrs;
            assert_eq!(ranges.iter().map(IpNet::to_string).collect::<Vec<_>>().join(" "), want, "{line:?}");
        }
        for text in ["10.0.0.1,fd00::1", "[10.0.0.1, \"fd00::1\"]", "\n- 10.0.0.1\n- fd00::1"] {
            let config = Config::load(args(&format!("node-name: n\nnode-ip: {text}"))).expect(text);
            assert_eq!(list(&config.node_ips), "10.0.0.1,fd00::1", "{text}");
        }
    }

    #[test]
    fn validation_errors_name_the_flag() {
        for (text, want) in [
            ("node-name: A_b", "--node-name"),
            ("cluster-cidr: 10.43.0.0/24", "overlap"),
            ("cluster-cidr: nonsense", "--cluster-cidr"),
            ("cluster-cidr: 10.42.0.0/16,10.44.0.0/16", "one IPv4 and one IPv6 value"),
            ("service-cluster-ip-range: fd43::/108", "an IP family that is not in --cluster-cidr"),
            ("cluster-cidr: fd42::/48,10.42.0.0/16\nservice-cluster-ip-range: fd43::/48", "too large"),
            ("node-ip: 10.0.0.1,10.0.0.2", "--node-ip"),
            ("cluster-cidr: [10.42.0.0/16, 10.44.0.0/16]", "one IPv4 and one IPv6 value"),
            ("service-cluster-ip-range: 10.43.0.0/30", "too small"),
            ("load-balancer-pool: 10.43.0.0/28", "overlaps 10.43.0.0/16"),
            ("load-balancer-pool: 192.0.2.0/28\napi-vip: 192.0.2.9", "overlaps 192.0.2.9"),
            ("load-balancer-pool: 192.0.2.0/28\ndisable: servicelb", "requires the load balancer controller"),
            ("acme-email: nobody", "is not one email address"),
            ("acme-email: a@b.example\ningress: false", "requires the ingress controller"),
            ("acme-directory: https://ca.example", "requires --acme-email"),
            ("https-port: 10250", "--https-port"),
            ("quota-backend-bytes: 2GB", "--quota-backend-bytes: \"2GB\" is not a size"),
            ("quota-backend-bytes: 2048", "less than the minimum of 32Mi"),
            ("etcd-disk-reserve: 1Mi", "neither 0 nor between 16Mi and 1Gi"),
            ("etcd-disk-reserve: 64Mi\netcd-servers: [http://127.0.0.1:1]", "applies to the embedded etcd"),
            ("quota-backend-bytes: -1Gi", "less than the minimum"),
            ("quota-backend-bytes: 1Gi\netcd-servers: [http://127.0.0.1:1]", "applies to the embedded etcd"),
        ] {
            // Without locations the message names the flag rather than the file.
            let mut flags = ParsedFlags { locations: Default::default(), ..args(text) };
            flags.args.node_name.get_or_insert_with(|| "n".into());
            let error = Config::load(flags).expect_err(text);
            assert!(format!("{error:#}").contains(want), "{text}: {error:#}");
        }
    }
}
