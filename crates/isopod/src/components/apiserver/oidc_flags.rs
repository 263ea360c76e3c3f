//! Upstream's `--oidc-*` flags: shorthand for an `AuthenticationConfiguration` with one issuer.

use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_api::{Value, json};
use isopod_apiserver::authn::oidc::{ALGORITHMS, Issuers};
use isopod_cli::tls_files::TlsFile;
use isopod_pki::CaBundle;
use std::path::PathBuf;

/// The flags.
#[derive(Args, Debug, Clone)]
pub(crate) struct OidcFlags {
    /// URL of a single OIDC issuer, instead of --authentication-config
    #[arg(long, value_name = "URL", help_heading = "OIDC")]
    oidc_issuer_url: Option<String>,
    /// Client ID that tokens must have as their audience
    #[arg(long, value_name = "ID", help_heading = "OIDC")]
    oidc_client_id: Option<String>,
    /// CA bundle that verifies the issuer's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = "OIDC")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim to use as the user name
    #[arg(long, default_value = "sub", value_name = "CLAIM", help_heading = "OIDC")]
    oidc_username_claim: String,
    /// Prefix for user names, or - for none [default: the issuer URL followed by #; none for the email claim]
    #[arg(long, allow_hyphen_values = true, value_name = "PREFIX", help_heading = "OIDC")]
    oidc_username_prefix: Option<String>,
    /// Claim to use as the user's groups
    #[arg(long, value_name = "CLAIM", help_heading = "OIDC")]
    oidc_groups_claim: Option<String>,
    /// Prefix for group names
    #[arg(long, default_value = "", value_name = "PREFIX", help_heading = "OIDC")]
    oidc_groups_prefix: String,
    /// Claims that tokens must have, as CLAIM=VALUE, e.g. hd=example.com
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "OIDC")]
    oidc_required_claim: Vec<String>,
    /// Accepted signing algorithms
    #[arg(long, value_delimiter = ',', default_value = "RS256", value_name = "LIST", help_heading = "OIDC")]
    oidc_signing_algs: Vec<String>,
}

impl OidcFlags {
    /// The configured OIDC issuer, if any. `own` are the issuers of service account tokens.
    pub(crate) fn issuers(&self, own: &[String]) -> Result<Option<Issuers>> {
        let (url, client) = match (&self.oidc_issuer_url, &self.oidc_client_id) {
            (Some(url), Some(client)) => (url, client),
            (None, None) => return Ok(None),
            _ => bail!(
                "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set"
            ),
        };
        if let Some(unknown) = self.oidc_signing_algs.iter().find(|a| !ALGORITHMS.contains(&a.as_str())) {
            bail!("--oidc-signing-algs: {unknown:?} must be one of {}", ALGORITHMS.join(", "));
        }
        let ca = self.oidc_ca_file.as_deref().filter(|path| !crate::components::is_empty(path));
        let ca = ca.map(|path| TlsFile::new("oidc-ca-file", path).bundle()).transpose()?;
        let configuration = self.configuration(url, client, ca.as_ref())?;
        let issuers = match &ca {
            Some(ca) => Issuers::with_ca(&configuration, ca, own, &self.oidc_signing_algs),
            None => Issuers::new(&configuration, own, &self.oidc_signing_algs),
        };
        Ok(Some(issuers.context("--oidc-issuer-url")?))
    }

    fn configuration(&self, url: &str, client: &str, ca: Option<&CaBundle>) -> Result<Value> {
        let prefix = match self.oidc_username_prefix.as_deref() {
            Some("-") => String::new(),
            Some(prefix) if !prefix.is_empty() => prefix.to_owned(),
            _ if self.oidc_username_claim == "email" => String::new(),
            _ => format!("{url}#"),
        };
        let mut issuer = json!({"url": url, "audiences": [client]});
        if let Some(ca) = ca {
            issuer["certificateAuthority"] = json!(ca.pem().to_string());
        }
        let mut mappings = json!({"username": {"claim": self.oidc_username_claim, "prefix": prefix}});
        if let Some(claim) = &self.oidc_groups_claim {
            mappings["groups"] = json!({"claim": claim, "prefix": self.oidc_groups_prefix});
        }
        let rule = |pair: &String| {
            let (claim, value) = pair.split_once('=').with_context(|| {
                format!("--oidc-required-claim: {pair:?} is not a claim with a value, such as hd=example.com")
            })?;
            Ok(json!({"claim": claim, "requiredValue": value}))
        };
        let rules = self.oidc_required_claim.iter().map(rule).collect::<Result<Vec<Value>>>()?;
        Ok(json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthenticationConfiguration",
            "jwt": [{"issuer": issuer, "claimMappings": mappings, "claimValidationRules": rules}],
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        flags: OidcFlags,
    }

    fn flags(more: &[&str]) -> OidcFlags {
        let words = ["x", "--oidc-issuer-url=https://a", "--oidc-client-id=b"];
        CommandLine::parse_from(words.iter().chain(more)).flags
    }

    #[test]
    fn oidc_flags_convert_to_an_authentication_configuration() {
        let jwt =
            |more: &[&str]| flags(more).configuration("https://a", "b", None).expect("fine")["jwt"][0].take();
        let short = jwt(&[]);
        assert_eq!(short["issuer"], json!({"url": "https://a", "audiences": ["b"]}));
        assert_eq!(short["claimMappings"], json!({"username": {"claim": "sub", "prefix": "https://a#"}}));
        let long = jwt(&[
            "--oidc-username-claim=email",
            "--oidc-groups-claim=g",
            "--oidc-groups-prefix=p:",
            "--oidc-required-claim=hd=x,a=b",
        ]);
        let groups = json!({"claim": "g", "prefix": "p:"});
        assert_eq!(long["claimMappings"]["username"]["prefix"], "");
        assert_eq!(long["claimMappings"]["groups"], groups);
        assert_eq!(long["claimValidationRules"][1], json!({"claim": "a", "requiredValue": "b"}));
        assert_eq!(jwt(&["--oidc-username-prefix=-"])["claimMappings"]["username"]["prefix"], "");
    }

    #[test]
    fn validation_errors_name_the_flag() {
        assert!(flags(&[]).issuers(&[]).expect("fine").is_some());
        let error_of = |flags: OidcFlags, own: &str| {
            format!("{:#}", flags.issuers(&[own.to_owned()]).expect_err("a fault"))
        };
        assert!(
            error_of(flags(&["--oidc-signing-algs=none"]), "").starts_with("--oidc-signing-algs: \"none\"")
        );
        assert!(
            error_of(flags(&["--oidc-required-claim=hd"]), "").starts_with("--oidc-required-claim: \"hd\"")
        );
        assert!(error_of(flags(&[]), "https://a").starts_with("--oidc-issuer-url: "));
        let alone = CommandLine::parse_from(["x", "--oidc-client-id=b"]).flags;
        assert!(error_of(alone, "").contains("must be specified together"));
    }
}
