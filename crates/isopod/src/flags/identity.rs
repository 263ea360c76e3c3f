//! API server flags for external authentication (OIDC, webhook) and authorization, under upstream's names.

use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_api::{Value, duration, json};
use isopod_apiserver::authn::oidc::{self, Issuers};
use isopod_apiserver::authn::webhook::{self, TokenWebhook};
use isopod_apiserver::authz::Configuration;
use isopod_cli::flag_file;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Authentication and authorization settings.
#[derive(Args, Debug, Clone)]
pub(crate) struct IdentityFlags {
    /// AuthenticationConfiguration file (apiserver.config.k8s.io/v1) with OIDC (JWT) issuers [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Authentication")]
    pub(crate) authentication_config: Option<PathBuf>,
    /// Kubeconfig of an authentication webhook, which reviews tokens that no other authenticator accepts [default:
    /// none]
    #[arg(long, value_name = "FILE", help_heading = "Authentication")]
    pub(crate) authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReview sent to the webhook: v1 or v1beta1 [default: v1beta1]
    #[arg(long, value_name = "VERSION", help_heading = "Authentication")]
    pub(crate) authentication_token_webhook_version: Option<String>,
    /// How long to cache responses of the authentication webhook [default: 2m]
    #[arg(long, value_name = "DURATION", help_heading = "Authentication")]
    pub(crate) authentication_token_webhook_cache_ttl: Option<String>,
    /// Ordered list of authorizers: Node, RBAC, Webhook; if the list contains Webhook, only the listed authorizers are
    /// enabled; otherwise Node and RBAC are both enabled [default: Node,RBAC]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Authorization")]
    pub(crate) authorization_mode: Vec<String>,
    /// AuthorizationConfiguration file (apiserver.config.k8s.io/v1), instead of --authorization-mode [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Authorization")]
    pub(crate) authorization_config: Option<PathBuf>,
    /// Kubeconfig of the authorization webhook, for --authorization-mode=Webhook [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Authorization")]
    pub(crate) authorization_webhook_config_file: Option<PathBuf>,
    /// API version of the SubjectAccessReview sent to the webhook: v1 or v1beta1 [default: v1beta1]
    #[arg(long, value_name = "VERSION", help_heading = "Authorization")]
    pub(crate) authorization_webhook_version: Option<String>,
    /// How long to cache authorized responses of the webhook [default: 5m]
    #[arg(long, value_name = "DURATION", help_heading = "Authorization")]
    pub(crate) authorization_webhook_cache_authorized_ttl: Option<String>,
    /// How long to cache unauthorized responses of the webhook [default: 30s]
    #[arg(long, value_name = "DURATION", help_heading = "Authorization")]
    pub(crate) authorization_webhook_cache_unauthorized_ttl: Option<String>,
}

const MODES: [&str; 3] = ["Node", "RBAC", "Webhook"];

/// Parses a duration flag.
fn time(flag: &str, flag_value: Option<&str>, default: Duration) -> Result<Duration> {
    // Go accepts 0 without a unit.
    match flag_value {
        None => Ok(default),
        Some("0") => Ok(Duration::ZERO),
        Some(text) => duration::parse(text).with_context(|| format!("--{flag}")),
    }
}

/// Parses the API version of a TokenReview or SubjectAccessReview.
fn version<'a>(flag: &str, flag_value: Option<&'a str>, known: &[&str]) -> Result<&'a str> {
    let version = flag_value.unwrap_or("v1beta1");
    if !known.contains(&version) {
        bail!("--{flag}: {version:?} must be one of {}", known.join(", "));
    }
    Ok(version)
}

impl IdentityFlags {
    /// Applies the flags.
    pub(super) fn apply(&self, config: &mut isopod_apiserver::Config) -> Result<()> {
        if let Some(path) = &self.authentication_config {
            let own = config.authentication.service_accounts.as_ref();
            let own = own.map(|tokens| tokens.issuers()).unwrap_or_default();
            let text = flag_file::text("authentication-config", path)?;
            let issuers = Issuers::from_file(path, text.as_bytes(), &own, &config.egress);
            let issuers = issuers.with_context(|| format!("--authentication-config: {}", path.display()))?;
            config.authentication.issuers = Some(Arc::new(issuers));
            config.authentication.anonymous = oidc::anonymous_paths(text.as_bytes());
        }
        if let Some(path) = &self.authentication_token_webhook_config_file {
            config.authentication.webhook = Some(self.token_webhook(path)?);
        }
        config.authorization.configuration = self.authorization()?.map(Arc::new);
        Ok(())
    }

    /// The authorizer chain, if it differs from Node and RBAC.
    fn authorization(&self) -> Result<Option<Configuration>> {
        if let Some(path) = &self.authorization_config {
            let others = [
                ("authorization-mode", !self.authorization_mode.is_empty()),
                ("authorization-webhook-config-file", self.authorization_webhook_config_file.is_some()),
                ("authorization-webhook-version", self.authorization_webhook_version.is_some()),
                (
                    "authorization-webhook-cache-authorized-ttl",
                    self.authorization_webhook_cache_authorized_ttl.is_some(),
                ),
                (
                    "authorization-webhook-cache-unauthorized-ttl",
                    self.authorization_webhook_cache_unauthorized_ttl.is_some(),
                ),
            ];
            if let Some((other, _)) = others.iter().find(|(_, is_set)| *is_set) {
                bail!("--authorization-config and --{other} are mutually exclusive");
            }
            let text = flag_file::text("authorization-config", path)?;
            let read = Configuration::from_file(path, text.as_bytes());
            return read.map(Some).with_context(|| format!("--authorization-config: {}", path.display()));
        }
        let modes = &self.authorization_mode;
        if let Some(unknown) = modes.iter().find(|mode| !MODES.contains(&mode.as_str())) {
            bail!("--authorization-mode: {unknown:?} is not supported, only {}", MODES.join(", "));
        }
        match (modes.iter().any(|mode| mode == "Webhook"), &self.authorization_webhook_config_file) {
            (false, None) => Ok(None),
            (false, Some(_)) => {
                bail!("--authorization-webhook-config-file needs Webhook in --authorization-mode")
            }
            (true, None) => bail!("--authorization-mode: Webhook needs --authorization-webhook-config-file"),
            (true, Some(path)) => {
                let configuration = Configuration::new(&self.as_configuration(path)?);
                configuration.map(Some).context("--authorization-webhook-config-file")
            }
        }
    }

    /// The flags as an `AuthorizationConfiguration`, as upstream reads them.
    fn as_configuration(&self, kubeconfig: &Path) -> Result<Value> {
        let flag_value = self.authorization_webhook_version.as_deref();
        let version = version("authorization-webhook-version", flag_value, &webhook::VERSIONS)?;
        let ages = [
            (
                "authorization-webhook-cache-authorized-ttl",
                &self.authorization_webhook_cache_authorized_ttl,
                300,
            ),
            (
                "authorization-webhook-cache-unauthorized-ttl",
                &self.authorization_webhook_cache_unauthorized_ttl,
                30,
            ),
        ];
        let [allowed, other] = ages.map(|(flag, flag_value, default)| {
            time(flag, flag_value.as_deref(), Duration::from_secs(default))
        });
        let (allowed, other) = (allowed?, other?);
        let kubeconfig = std::path::absolute(kubeconfig)?.display().to_string();
        let webhook = json!({
            "timeout": "30s",
            "authorizedTTL": format!("{}ms", allowed.as_millis()),
            "cacheAuthorizedRequests": !allowed.is_zero(),
            "unauthorizedTTL": format!("{}ms", other.as_millis()),
            "cacheUnauthorizedRequests": !other.is_zero(),
            "subjectAccessReviewVersion": version,
            "failurePolicy": "NoOpinion",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
        });
        let authorizer = |mode: &String| match mode.as_str() {
            "Webhook" => json!({"type": mode, "name": "default", "webhook": webhook}),
            _ => json!({"type": mode, "name": mode.to_lowercase()}),
        };
        Ok(json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthorizationConfiguration",
            "authorizers": self.authorization_mode.iter().map(authorizer).collect::<Vec<_>>(),
        }))
    }

    fn token_webhook(&self, path: &Path) -> Result<Arc<TokenWebhook>> {
        let flag_value = self.authentication_token_webhook_version.as_deref();
        let version = version("authentication-token-webhook-version", flag_value, &webhook::VERSIONS)?;
        let flag_value = self.authentication_token_webhook_cache_ttl.as_deref();
        let age_max = time("authentication-token-webhook-cache-ttl", flag_value, Duration::from_secs(120))?;
        TokenWebhook::new(path, version, age_max).context("--authentication-token-webhook-config-file")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        flags: IdentityFlags,
    }

    /// Describes the resulting configuration; `FILE` stands for a valid kubeconfig.
    fn describe_config(flags: &[&str]) -> String {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("kubeconfig");
        let cluster = "{server: 'https://hook.example', insecure-skip-tls-verify: true}";
        let text = format!(
            "current-context: c\ncontexts: [{{name: c, context: {{cluster: a}}}}]\nclusters: [{{name: a, cluster: {cluster}}}]\n"
        );
        std::fs::write(&path, text).expect("written");
        let words = flags.iter().map(|flag| flag.replace("FILE", &path.display().to_string()));
        let flags = CommandLine::parse_from(std::iter::once("x".to_owned()).chain(words)).flags;
        let mut config = isopod_apiserver::Config::new(
            [127, 0, 0, 1].into(),
            6443,
            "10.0.0.0/24".parse().expect("a range"),
        );
        match flags.apply(&mut config) {
            Ok(()) => {
                let knows_tokens = config.authentication.webhook.is_some();
                format!("{knows_tokens} {:?}", config.authorization.configuration)
            }
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn authentication_and_authorization_webhook_flags_are_validated() {
        let (tokens, rights) =
            ("--authentication-token-webhook-config-file=FILE", "--authorization-webhook-config-file=FILE");
        for (flags, want) in [
            (&[][..], "false None"),
            (&[tokens, "--authentication-token-webhook-cache-ttl=0"], "true None"),
            (&["--authorization-mode=RBAC"], "false None"),
            (
                &["--authorization-mode=Node,Webhook,RBAC", rights],
                r#"false Some(["Node", "default", "RBAC"])"#,
            ),
            (
                &[tokens, "--authentication-token-webhook-version=v2"],
                "--authentication-token-webhook-version: \"v2\" must be one of v1, v1beta1",
            ),
            (
                &[tokens, "--authentication-token-webhook-cache-ttl=long"],
                "--authentication-token-webhook-cache-ttl: \"long\" is not a duration such as 50s or 1m30s",
            ),
            (
                &["--authentication-token-webhook-config-file=/none"],
                "--authentication-token-webhook-config-file: failed to read kubeconfig /none: No such file or directory (os error 2)",
            ),
            (
                &["--authorization-mode=AlwaysAllow"],
                "--authorization-mode: \"AlwaysAllow\" is not supported, only Node, RBAC, Webhook",
            ),
            (
                &["--authorization-mode=Webhook"],
                "--authorization-mode: Webhook needs --authorization-webhook-config-file",
            ),
            (&[rights], "--authorization-webhook-config-file needs Webhook in --authorization-mode"),
            (
                &["--authorization-config=/a", "--authorization-mode=RBAC"],
                "--authorization-config and --authorization-mode are mutually exclusive",
            ),
        ] {
            assert_eq!(describe_config(flags), want);
        }
    }
}
