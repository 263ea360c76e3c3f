//! The flags of the service account token issuer, under upstream's names.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_api::duration;
use isopod_apiserver::authn::{ExternalSigner, ServiceAccountTokens};
use std::sync::Arc;
use std::time::Duration;

/// Upstream's bounds for `--service-account-max-token-expiration`, in seconds.
const EXPIRATION_SECONDS: std::ops::RangeInclusive<u64> = 3600..=1 << 32;

/// What signs and verifies service account tokens.
pub(crate) enum TokenKeys {
    /// A private key, and more keys that verify, in PEM.
    Files {
        signing: String,
        verifying: Vec<String>,
    },
    Signer(Arc<ExternalSigner>),
}

/// The issuer, audiences and lifetime of service account tokens.
#[derive(Args, Debug, Clone)]
pub(crate) struct ServiceAccountFlags {
    /// Issuers of service account tokens; new tokens name the first issuer, and tokens from any listed issuer are
    /// accepted; required for kube-apiserver [default: https://kubernetes.default.svc.<cluster-domain>, which `isopod
    /// server` always accepts]
    #[arg(long, value_delimiter = ',', value_name = "URL", help_heading = "Authentication")]
    service_account_issuer: Vec<String>,
    /// Token audiences that the API server accepts; `isopod server` adds its default issuer [default: the values of
    /// --service-account-issuer]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "Authentication")]
    api_audiences: Vec<String>,
    /// HTTPS URL of the public keys in the OIDC discovery document [default: /openid/v1/jwks under the issuer for
    /// `isopod server`, at the external address for kube-apiserver]
    #[arg(long, value_name = "URL", help_heading = "Authentication")]
    service_account_jwks_uri: Option<String>,
    /// Maximum lifetime of a requested service account token, at least 1h; 0 means no limit
    #[arg(long, default_value = "0s", value_parser = duration::parse)]
    #[arg(value_name = "DURATION", help_heading = "Authentication")]
    service_account_max_token_expiration: Duration,
    /// Unix socket of an external signer of service account tokens, as a path or @NAME; replaces all key files
    #[arg(long, value_name = "SOCKET", help_heading = "Authentication")]
    service_account_signing_endpoint: Option<String>,
}

impl ServiceAccountFlags {
    /// Checks the flags without reading any key.
    pub(super) fn check(&self) -> Result<()> {
        for (at, issuer) in self.service_account_issuer.iter().enumerate() {
            ensure!(!issuer.is_empty(), "--service-account-issuer must not be empty");
            let is_repeated = self.service_account_issuer[..at].contains(issuer);
            ensure!(!is_repeated, "--service-account-issuer: {issuer:?} is already specified");
        }
        if let Some(uri) = self.jwks_uri() {
            ensure!(
                uri.starts_with("https://"),
                "--service-account-jwks-uri: {uri:?} is not an https:// URL"
            );
        }
        let seconds = self.service_account_max_token_expiration.as_secs();
        ensure!(
            self.service_account_max_token_expiration.is_zero() || EXPIRATION_SECONDS.contains(&seconds),
            "--service-account-max-token-expiration must be between 1 hour and 2^32 seconds"
        );
        if let Some(name) = self.signing_endpoint().and_then(|endpoint| endpoint.strip_prefix('@')) {
            let is_word = |word: &str| {
                !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'))
            };
            ensure!(
                name.split('.').all(is_word),
                "--service-account-signing-endpoint: {name:?} is not a valid name of an abstract socket"
            );
        }
        Ok(())
    }

    /// Fails if there are both key files and an external signer.
    pub(crate) fn check_key_source(&self, has_key_files: bool) -> Result<()> {
        ensure!(
            !has_key_files || self.signing_endpoint().is_none(),
            "--service-account-signing-endpoint cannot be used with --service-account-signing-key-file or \
             --service-account-key-file"
        );
        Ok(())
    }

    /// Waits for the external signer, if there is one.
    pub(crate) async fn connect_signer(&self) -> Result<Option<TokenKeys>> {
        let Some(endpoint) = self.signing_endpoint() else { return Ok(None) };
        self.check()?;
        tracing::info!(endpoint, "waiting for the external token signer");
        let signer = ExternalSigner::connect(endpoint).await;
        Ok(Some(TokenKeys::Signer(signer.context("--service-account-signing-endpoint")?)))
    }

    fn signing_endpoint(&self) -> Option<&str> {
        self.service_account_signing_endpoint.as_deref().filter(|endpoint| !endpoint.is_empty())
    }

    /// The token issuer with these keys. `built_in` is the default issuer. It stays a valid issuer and audience
    /// whatever the flags say, since running pods hold tokens that name it.
    pub(crate) fn tokens(&self, built_in: Option<&str>, keys: TokenKeys) -> Result<ServiceAccountTokens> {
        self.check()?;
        let with_built_in = |names: &[String]| -> Vec<String> {
            let missing = built_in.map(str::to_owned).filter(|name| !names.contains(name));
            names.iter().cloned().chain(missing).collect()
        };
        let issuers = with_built_in(&self.service_account_issuer);
        let (issuer, former) = issuers.split_first().context("--service-account-issuer is required")?;
        let audiences =
            with_built_in(if self.api_audiences.is_empty() { &issuers } else { &self.api_audiences });
        let seconds = i64::try_from(self.service_account_max_token_expiration.as_secs())?;
        let tokens = match keys {
            TokenKeys::Files { signing, verifying } => {
                ServiceAccountTokens::new(issuer, &audiences, &signing, &verifying)
                    .context("failed to load the service account keys")?
            }
            TokenKeys::Signer(signer) => {
                let supported = signer.token_seconds_max();
                ensure!(
                    seconds <= supported,
                    "--service-account-max-token-expiration is {seconds}s, but the external signer supports at most \
                     {supported}s"
                );
                ServiceAccountTokens::with_signer(issuer, &audiences, signer)
            }
        };
        let mut tokens = tokens.also_of(former);
        tokens.jwks_uri = self.jwks_uri().map(str::to_owned);
        if seconds != 0 {
            tokens.max_seconds = seconds;
        }
        Ok(tokens)
    }

    fn jwks_uri(&self) -> Option<&str> {
        self.service_account_jwks_uri.as_deref().filter(|uri| !uri.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::parse;
    use isopod_pki::{Identity, Leaf};

    fn describe_issuer(built_in: Option<&str>, line: &str) -> String {
        let identity = Identity::client("any", None);
        let leaf =
            Leaf::self_signed(&identity, Duration::from_secs(60), "2026-05-01T00:00:00Z".parse().unwrap())
                .unwrap();
        let flags = parse::<ServiceAccountFlags>(&line.split_whitespace().collect::<Vec<_>>()).args;
        match flags
            .tokens(built_in, TokenKeys::Files { signing: leaf.key_pem.clone(), verifying: Vec::new() })
        {
            Ok(tokens) => format!("{} {:?} {}", tokens.issuer(), tokens.audiences(), tokens.max_seconds),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_built_in_issuer_stays_valid_and_invalid_flags_are_named() {
        for (built_in, line, want) in [
            (Some("own"), "", r#"own ["own"]"#),
            (Some("own"), "--service-account-issuer=new", r#"new ["new", "own"]"#),
            (Some("own"), "--service-account-issuer=own,new --api-audiences=api", r#"own ["api", "own"]"#),
            (None, "--service-account-issuer=a --service-account-max-token-expiration=2h", r#"a ["a"] 7200"#),
            (None, "", "--service-account-issuer is required"),
            (None, "--service-account-issuer=a,a", "--service-account-issuer: \"a\" is already specified"),
            (Some("own"), "--service-account-signing-endpoint=@a..b", "--service-account-signing-endpoint: "),
            (Some("own"), "--service-account-jwks-uri=http://a", "--service-account-jwks-uri: "),
            (
                Some("own"),
                "--service-account-max-token-expiration=1m",
                "--service-account-max-token-expiration must",
            ),
        ] {
            let description = describe_issuer(built_in, line);
            assert!(description.starts_with(want), "{line}: {description}");
        }
    }
}
