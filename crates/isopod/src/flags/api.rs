//! Flags of the API server that `isopod server` and `isopod kube-apiserver` share, under upstream's names.

use super::audit_webhook::AuditWebhookFlags;
use super::identity::IdentityFlags;
use super::requests::RequestFlags;
use super::service_accounts::ServiceAccountFlags;
use super::tls::TlsFlags;
use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_apiserver::registry::encryption::{self, Encryption};
use isopod_apiserver::{RuntimeConfig, admission, audit, limits};
use isopod_cli::flag_file;
use isopod_cli::flags::Switch;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// More concurrent requests than a process can hold, even in the smallest priority level.
const SEATS_UNLIMITED: u32 = 1 << 24;

/// Audit, encryption, admission and other API server settings.
#[derive(Args, Debug, Clone)]
pub(crate) struct ApiFlags {
    /// Path of the audit log, or - for standard output [default: <data-dir>/log/audit/audit.log for `isopod server`,
    /// none for kube-apiserver]
    #[arg(long, value_name = "FILE", help_heading = "Audit logging")]
    pub(crate) audit_log_path: Option<PathBuf>,
    /// Days to retain rotated audit log files; 0 means no limit
    #[arg(long, default_value_t = audit::log::Config::default().max_age_days, value_name = "N", help_heading = "Audit logging")]
    pub(crate) audit_log_maxage: u32,
    /// Number of rotated audit log files to retain; 0 means no limit
    #[arg(long, default_value_t = audit::log::Config::default().max_backups, value_name = "N", help_heading = "Audit logging")]
    pub(crate) audit_log_maxbackup: u32,
    /// Size in megabytes at which the audit log is rotated
    #[arg(long, default_value_t = audit::log::Config::default().max_size_mib, value_name = "N", help_heading = "Audit logging")]
    pub(crate) audit_log_maxsize: u32,
    /// Compress rotated audit log files with gzip
    #[arg(long, switch = false, help_heading = "Audit logging")]
    pub(crate) audit_log_compress: bool,
    /// Format of the audit log: json or legacy
    #[arg(long, default_value = "json", value_name = "FORMAT", help_heading = "Audit logging")]
    pub(crate) audit_log_format: String,
    /// Limit the size of the events in the audit log
    #[arg(long, switch = false, help_heading = "Audit logging")]
    pub(crate) audit_log_truncate_enabled: bool,
    /// Maximum event size if truncation is enabled; a larger event is written without its request and response bodies,
    /// or dropped if it is still too large
    #[arg(long, default_value_t = 100 << 10, value_name = "BYTES", help_heading = "Audit logging")]
    pub(crate) audit_log_truncate_max_event_size: usize,
    /// Audit policy file (audit.k8s.io/v1 Policy) [default: Metadata level for everything except the cluster's own
    /// reads and leases]
    #[arg(long, value_name = "FILE", help_heading = "Audit logging")]
    pub(crate) audit_policy_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) audit_webhook: AuditWebhookFlags,
    /// EncryptionConfiguration file (apiserver.config.k8s.io/v1) [default: <data-dir>/pki/encryption-config.yaml for
    /// `isopod server`, none for kube-apiserver]
    #[arg(long, value_name = "FILE", help_heading = "Encryption at rest")]
    pub(crate) encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when the file changes
    #[arg(long, switch = false, help_heading = "Encryption at rest")]
    pub(crate) encryption_provider_config_automatic_reload: bool,
    #[command(flatten)]
    pub(crate) identity: IdentityFlags,
    /// Admission plugins to enable, by their upstream names, in addition to the default ones, e.g. AlwaysPullImages
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Admission")]
    pub(crate) enable_admission_plugins: Vec<String>,
    /// Admission plugins to disable, by their upstream names, e.g. DenyServiceExternalIPs to allow external IPs
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Admission")]
    pub(crate) disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file (apiserver.config.k8s.io/v1), e.g. with cluster-wide Pod Security defaults
    #[arg(long, value_name = "FILE", help_heading = "Admission")]
    pub(crate) admission_control_config_file: Option<PathBuf>,
    /// How long a pod without its own toleration stays on a node that is not ready, in seconds
    #[arg(long, default_value_t = admission::TOLERATION_SECONDS, value_name = "N", help_heading = "Admission")]
    pub(crate) default_not_ready_toleration_seconds: i64,
    /// How long a pod without its own toleration stays on an unreachable node, in seconds
    #[arg(long, default_value_t = admission::TOLERATION_SECONDS, value_name = "N", help_heading = "Admission")]
    pub(crate) default_unreachable_toleration_seconds: i64,
    /// Extend the lifetime of pods' service account tokens to one year, for clients that never reload their token
    #[arg(long, switch = true, help_heading = "Authentication")]
    pub(crate) service_account_extend_token_expiration: bool,
    /// Feature gates to enable or disable, e.g. MaxUnavailableStatefulSet=true
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "API server")]
    pub(crate) feature_gates: Vec<String>,
    /// Built-in APIs to enable or disable: api/beta=true, api/alpha=true, GROUP/VERSION=true or
    /// GROUP/VERSION/RESOURCE=false [default: api/ga=true]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "API server")]
    pub(crate) runtime_config: Vec<String>,
    /// Added to --max-mutating-requests-inflight to give the total concurrency limit (seats) that API Priority and
    /// Fairness divides among priority levels
    #[arg(long, default_value_t = limits::INFLIGHT_READ_MAX, value_name = "N", help_heading = "API server")]
    pub(crate) max_requests_inflight: u32,
    /// Added to --max-requests-inflight to give the total concurrency limit; a sum of 0 means no limit
    #[arg(long, default_value_t = limits::INFLIGHT_WRITE_MAX, value_name = "N", help_heading = "API server")]
    pub(crate) max_mutating_requests_inflight: u32,
    /// TracingConfiguration file (apiserver.config.k8s.io/v1), to export OpenTelemetry traces of requests [default: no
    /// tracing]
    #[arg(long, value_name = "FILE", help_heading = "API server")]
    pub(crate) tracing_config_file: Option<PathBuf>,
    /// Serve the web console at /console/
    #[arg(long, switch = true, help_heading = "API server")]
    pub(crate) console: bool,
    #[command(flatten)]
    pub(crate) requests: RequestFlags,
    #[command(flatten)]
    pub(crate) service_accounts: ServiceAccountFlags,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    #[command(flatten)]
    sni: super::SniFlags,
}

impl ApiFlags {
    /// Applies the flags. `audit_log` is the default path of the audit log; without it or the flag, none is written.
    pub(crate) fn apply(
        &self,
        config: &mut isopod_apiserver::Config,
        audit_log: Option<&Path>,
    ) -> Result<()> {
        let (log, webhook) = (self.audit_log_path.as_deref().or(audit_log), self.audit_webhook.config()?);
        if log.is_some() || webhook.is_some() {
            config.audit = Some(audit::Config { webhook, ..self.audit(log)? });
        }
        self.requests.apply(config)?;
        self.service_accounts.check()?;
        self.tls.parse()?;
        config.named_certificates = self.sni.certificates()?;
        if let Some(path) = &self.encryption_provider_config {
            let parsed = encryption::parse(&flag_file::text("encryption-provider-config", path)?);
            let parsed =
                parsed.with_context(|| format!("--encryption-provider-config: {}", path.display()))?;
            config.encryption = Some(Arc::new(self.follow(parsed, path)));
        }
        self.identity.apply(config)?;
        config.seats = match self.max_requests_inflight.saturating_add(self.max_mutating_requests_inflight) {
            0 => SEATS_UNLIMITED,
            sum => sum.min(SEATS_UNLIMITED),
        };
        config.console = self.console;
        if let Some(path) = &self.tracing_config_file {
            let parsed = isopod_component_server::traces::Config::parse(&flag_file::bytes(
                "tracing-config-file",
                path,
            )?);
            config.tracing =
                Some(parsed.with_context(|| format!("--tracing-config-file: {}", path.display()))?);
        }
        self.apply_admission(&mut config.admission)?;
        config.authentication.strict_token_expiration = !self.service_account_extend_token_expiration;
        config.runtime_config = RuntimeConfig::parse(&self.runtime_config).context("--runtime-config")?;
        Ok(())
    }

    /// Enables automatic reloading of the encryption configuration, if the flag asks for it.
    pub(crate) fn follow(&self, encryption: Encryption, file: &Path) -> Encryption {
        if self.encryption_provider_config_automatic_reload { encryption.following(file) } else { encryption }
    }

    fn apply_admission(&self, config: &mut admission::Config) -> Result<()> {
        config.enabled.clone_from(&self.enable_admission_plugins);
        config.disabled.clone_from(&self.disable_admission_plugins);
        // Without a close name, the list of plugins stays, since `--help` does not have it.
        config.validate().map_err(|error| {
            let message = error.to_string();
            let typo = message.split_once("; known plugins: ").and_then(|(fault, known)| {
                let name = fault.split('"').nth(1)?;
                Some(fault.to_owned() + &isopod_cli::suggestion::did_you_mean(name, known.split(", "))?)
            });
            typo.map_or_else(|| error.into(), anyhow::Error::msg)
        })?;
        config.settings.not_ready_toleration_seconds = self.default_not_ready_toleration_seconds;
        config.settings.unreachable_toleration_seconds = self.default_unreachable_toleration_seconds;
        if let Some(path) = &self.admission_control_config_file {
            config.read_file(path).context("--admission-control-config-file")?;
        }
        Ok(config.check_complete()?)
    }

    fn audit(&self, log: Option<&Path>) -> Result<audit::Config> {
        let policy = match &self.audit_policy_file {
            Some(path) => audit::parse_policy(&flag_file::text("audit-policy-file", path)?)
                .with_context(|| format!("--audit-policy-file: {}", path.display()))?,
            None => Default::default(),
        };
        let format = match self.audit_log_format.as_str() {
            "json" => audit::log::Format::Json,
            "legacy" => audit::log::Format::Legacy,
            other => bail!("--audit-log-format: {other:?} must be json or legacy"),
        };
        let event_bytes_max =
            self.audit_log_truncate_enabled.then_some(self.audit_log_truncate_max_event_size);
        if event_bytes_max == Some(0) {
            bail!("--audit-log-truncate-max-event-size must be positive");
        }
        Ok(audit::Config {
            policy,
            webhook: None,
            log: log.map(|path| audit::log::Config {
                path: path.to_owned(),
                max_age_days: self.audit_log_maxage,
                max_backups: self.audit_log_maxbackup,
                max_size_mib: self.audit_log_maxsize,
                compress: self.audit_log_compress,
                format,
                event_bytes_max,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;

    fn defaults() -> ApiFlags {
        parse::<ApiFlags>(&[""; 0]).args
    }

    fn applied(flags: &[&str]) -> anyhow::Result<isopod_apiserver::Config> {
        let mut config = isopod_apiserver::Config::new([127, 0, 0, 1].into(), 6443, "10.0.0.0/24".parse()?);
        parse::<ApiFlags>(flags).args.apply(&mut config, None).map(|()| config)
    }

    #[test]
    fn serving_flags_reach_the_configuration() {
        let kubeconfig = tempfile::NamedTempFile::new().expect("a file");
        let text = "current-context: c\ncontexts: [{name: c, context: {cluster: a}}]\n\
                    clusters: [{name: a, cluster: {server: 'https://hook.example', insecure-skip-tls-verify: true}}]\n";
        std::fs::write(&kubeconfig, text).expect("written");
        let webhook = format!("--audit-webhook-config-file={}", kubeconfig.path().display());
        let flags = [
            webhook.as_str(),
            "--shutdown-delay-duration=5s",
            "--request-timeout=2m",
            "--min-request-timeout=9",
        ];
        let config = applied(&flags).expect("valid");
        let times = [config.shutdown_delay, config.request_timeout, config.watch_timeout_min];
        assert_eq!(times.map(|time| time.as_secs()), [5, 120, 9]);
        for (mutating, seats) in [("0", SEATS_UNLIMITED), ("7", 7)] {
            let limits = ["--max-requests-inflight=0", "--max-mutating-requests-inflight", mutating];
            assert_eq!(applied(&limits).expect("valid").seats, seats);
        }
        assert!(config.audit.is_some_and(|audit| audit.log.is_none() && audit.webhook.is_some()));
        for flag in [
            "--audit-webhook-mode=blocking-strict",
            "--audit-webhook-batch-max-size=0",
            "--goaway-chance=0.5",
            "--strict-transport-security-directives=always",
            "--tls-min-version=1.3",
            "--tls-cipher-suites=AES",
        ] {
            let error = applied(&[webhook.as_str(), flag]).expect_err(flag).to_string();
            assert!(error.starts_with(flag.split('=').next().expect("a name")), "{error}");
        }
    }

    #[test]
    fn an_unanchored_cors_pattern_is_left_out_and_the_server_starts() {
        let has_cors = |flag| applied(&[flag]).expect("valid").cors.is_some();
        assert!(!has_cors("--cors-allowed-origins=.*"));
        assert!(has_cors("--cors-allowed-origins=.*,^https://a$"));
    }

    #[test]
    fn audit_and_admission_errors_name_the_flag() {
        let mut config = isopod_apiserver::Config::new(
            [127, 0, 0, 1].into(),
            6443,
            "10.0.0.0/24".parse().expect("a range"),
        );
        let path = Path::new("-");
        defaults().apply(&mut config, None).expect("fine");
        assert!(config.audit.is_none());
        let flags = ApiFlags { audit_log_format: "xml".into(), ..defaults() };
        let error = flags.apply(&mut config, Some(path)).expect_err("no such format");
        assert!(error.to_string().contains("--audit-log-format"), "{error}");
        let flags = ApiFlags { audit_policy_file: Some("/nonexistent".into()), ..defaults() };
        let error = flags.apply(&mut config, Some(path)).expect_err("no such file");
        assert!(error.to_string().contains("--audit-policy-file"), "{error}");
        let plugins = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        let off = ["DenyServiceExternalIPs"];
        let flags = ApiFlags { disable_admission_plugins: plugins(&off), ..defaults() };
        flags.apply(&mut config, None).expect("a known plugin");
        assert_eq!(config.admission.disabled, off);
        let flags = ApiFlags { enable_admission_plugins: plugins(&off), ..flags };
        let error = flags.apply(&mut config, None).expect_err("on and off");
        assert!(error.to_string().contains("both contain DenyServiceExternalIPs"), "{error}");
        let flags = ApiFlags { disable_admission_plugins: plugins(&["PodSecurityPolicy"]), ..defaults() };
        let error = flags.apply(&mut config, None).expect_err("unknown");
        assert!(error.to_string().contains("--disable-admission-plugins"), "{error}");
        let flags = ApiFlags { enable_admission_plugins: plugins(&["PodSecurty"]), ..defaults() };
        let error = flags.apply(&mut config, None).expect_err("a typo").to_string();
        assert!(error.ends_with("\"PodSecurty\"; did you mean `PodSecurity`?"), "{error}");
    }
}
