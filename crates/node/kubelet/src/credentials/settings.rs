//! Parses and validates upstream's `CredentialProviderConfig`.
//!
//! Errors begin with the field path, like upstream's validation errors, so that the line can be located.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_api::{duration, names, yaml};
use serde::Deserialize;

use super::error::{ProviderConfigError, ProviderFieldError};

/// API versions of the configuration, which have the same fields.
const VERSIONS: [&str; 3] =
    ["kubelet.config.k8s.io/v1", "kubelet.config.k8s.io/v1beta1", "kubelet.config.k8s.io/v1alpha1"];
/// API versions of the plugin protocol.
const PROTOCOLS: [&str; 3] =
    [PROTOCOL, "credentialprovider.kubelet.k8s.io/v1beta1", "credentialprovider.kubelet.k8s.io/v1alpha1"];
/// The only protocol version with service account tokens.
const PROTOCOL: &str = "credentialprovider.kubelet.k8s.io/v1";

/// The timeout of a plugin run, as upstream.
const EXEC_TIMEOUT: Duration = Duration::from_secs(60);

/// Configuration of image credential provider plugins.
#[derive(Clone)]
pub struct CredentialProviders {
    /// Directory of the plugin binaries.
    pub directory: PathBuf,
    /// Timeout of one plugin run.
    pub time_limit: Duration,
    pub(super) providers: Vec<Provider>,
}

impl Default for CredentialProviders {
    fn default() -> Self {
        Self { directory: PathBuf::new(), time_limit: EXEC_TIMEOUT, providers: Vec::new() }
    }
}

impl std::fmt::Debug for CredentialProviders {
    /// Omits the plugins' environment, which may contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<&str> = self.providers.iter().map(|provider| provider.name.as_str()).collect();
        f.debug_struct("CredentialProviders")
            .field("directory", &self.directory)
            .field("providers", &names)
            .finish()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    providers: Vec<Provider>,
}

/// The configuration of one plugin.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Provider {
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) match_images: Vec<String>,
    /// The cache duration of responses that specify none.
    pub(super) default_cache_duration: Option<String>,
    #[serde(default)]
    pub(super) api_version: String,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) env: Vec<Variable>,
    pub(super) token_attributes: Option<TokenAttributes>,
}

impl Provider {
    /// The parsed `defaultCacheDuration`.
    pub(super) fn lifetime(&self) -> Duration {
        // Validated when the provider was added.
        self.default_cache_duration.as_deref().and_then(|text| duration::parse(text).ok()).unwrap_or_default()
    }
}

/// A variable of a plugin's environment.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: String,
}

/// Which service account information is passed to a plugin.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct TokenAttributes {
    #[serde(default)]
    pub(super) service_account_token_audience: String,
    #[serde(default)]
    pub(super) cache_type: String,
    /// Whether the plugin is skipped for pods without a service account.
    pub(super) require_service_account: Option<bool>,
    #[serde(default)]
    pub(super) required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    pub(super) optional_service_account_annotation_keys: Vec<String>,
}

impl TokenAttributes {
    /// Whether responses are cached per token rather than per service account.
    pub(super) fn is_for_token(&self) -> bool {
        self.cache_type == "Token"
    }
}

impl CredentialProviders {
    /// An empty configuration for plugin binaries in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, ..Self::default() }
    }

    /// Adds the providers of a `CredentialProviderConfig`, given as text.
    ///
    /// # Errors
    /// The configuration is invalid. The message names the line or field.
    pub fn add(&mut self, text: &str) -> Result<(), ProviderConfigError> {
        let file: File = yaml::from_slice(text.as_bytes())?;
        if file.kind != "CredentialProviderConfig" {
            return Err(ProviderConfigError::WrongKind(file.kind));
        }
        if !VERSIONS.contains(&file.api_version.as_str()) {
            return Err(ProviderConfigError::UnsupportedVersion {
                version: file.api_version,
                supported: &VERSIONS,
            });
        }
        if file.providers.is_empty() {
            return Err(ProviderConfigError::NoProviders);
        }
        for (index, provider) in file.providers.into_iter().enumerate() {
            let invalid = |error| ProviderConfigError::Provider { index, error };
            check(&provider, &self.directory).map_err(invalid)?;
            if self.providers.iter().any(|other| other.name == provider.name) {
                return Err(invalid(ProviderFieldError::Duplicate {
                    field: "name".into(),
                    value: provider.name,
                }));
            }
            self.providers.push(provider);
        }
        Ok(())
    }
}

fn invalid(field: &str, value: &str, detail: &str) -> ProviderFieldError {
    ProviderFieldError::Invalid {
        field: field.to_owned(),
        value: value.to_owned(),
        detail: detail.to_owned(),
    }
}

/// Validates one provider, and checks that its binary is in `directory`.
fn check(provider: &Provider, directory: &Path) -> Result<(), ProviderFieldError> {
    let name = &provider.name;
    if name.is_empty() || name.contains(['/', ' ']) || [".", ".."].contains(&name.as_str()) {
        return Err(invalid("name", name, "must be the file name of the plugin binary"));
    }
    if !PROTOCOLS.contains(&provider.api_version.as_str()) {
        let value = provider.api_version.clone();
        return Err(ProviderFieldError::Unsupported { field: "apiVersion", value, supported: &PROTOCOLS });
    }
    if provider.match_images.is_empty() {
        return Err(ProviderFieldError::NoMatchImages);
    }
    for (n, image) in provider.match_images.iter().enumerate() {
        if image.is_empty() || image.contains("://") || image.contains(char::is_whitespace) {
            return Err(invalid(&format!("matchImages[{n}]"), image, "must be HOST[:PORT][/PATH]"));
        }
    }
    let cache_duration = provider.default_cache_duration.as_deref();
    let cache_duration = cache_duration.ok_or(ProviderFieldError::Required("defaultCacheDuration"))?;
    duration::parse(cache_duration).map_err(ProviderFieldError::InvalidCacheDuration)?;
    if let Some(attributes) = &provider.token_attributes {
        check_token(attributes, &provider.api_version)?;
    }
    let path = directory.join(name);
    let is_program = |found: std::fs::Metadata| found.is_file() && found.permissions().mode() & 0o111 != 0;
    match std::fs::metadata(&path).map(is_program) {
        Ok(true) => Ok(()),
        Ok(false) => Err(ProviderFieldError::NotExecutable(path)),
        Err(error) => Err(ProviderFieldError::Inaccessible { path, error }),
    }
}

fn check_token(attributes: &TokenAttributes, version: &str) -> Result<(), ProviderFieldError> {
    if version != PROTOCOL {
        return Err(ProviderFieldError::TokenAttributesUnsupported(PROTOCOL));
    }
    if attributes.service_account_token_audience.is_empty() {
        return Err(ProviderFieldError::Required("tokenAttributes.serviceAccountTokenAudience"));
    }
    let supported = &["ServiceAccount", "Token"];
    if !supported.contains(&attributes.cache_type.as_str()) {
        let value = attributes.cache_type.clone();
        return Err(ProviderFieldError::Unsupported { field: "tokenAttributes.cacheType", value, supported });
    }
    let required = &attributes.required_service_account_annotation_keys;
    match attributes.require_service_account {
        None => return Err(ProviderFieldError::Required("tokenAttributes.requireServiceAccount")),
        Some(false) if !required.is_empty() => {
            return Err(ProviderFieldError::AnnotationsWithoutServiceAccount);
        }
        Some(_) => {}
    }
    let optional = &attributes.optional_service_account_annotation_keys;
    let mut seen = BTreeSet::new();
    for (list, keys) in [("required", required), ("optional", optional)] {
        for (n, key) in keys.iter().enumerate() {
            let field = format!("tokenAttributes.{list}ServiceAccountAnnotationKeys[{n}]");
            let faults = names::is_qualified_name(&key.to_lowercase());
            if !faults.is_empty() {
                return Err(invalid(&field, key, &faults.join("; ")));
            }
            if !seen.insert(key) {
                return Err(ProviderFieldError::Duplicate { field, value: key.clone() });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n";
    const VALID_PROVIDER: &str = "- name: ecr\n  matchImages: ['*.dkr.ecr.*.amazonaws.com', r.example:5000/team]\n  \
        defaultCacheDuration: 12h\n  apiVersion: credentialprovider.kubelet.k8s.io/v1\n";
    const TOKEN: &str = "  tokenAttributes:\n    serviceAccountTokenAudience: a\n    cacheType: Token\n    \
        requireServiceAccount: true\n    requiredServiceAccountAnnotationKeys: [example.com/Role]\n";

    fn read(texts: &[String]) -> Result<CredentialProviders, ProviderConfigError> {
        let directory = tempfile::tempdir().unwrap();
        for (name, mode) in [("ecr", 0o755), ("text", 0o644)] {
            std::fs::write(directory.path().join(name), "").unwrap();
            std::fs::set_permissions(directory.path().join(name), PermissionsExt::from_mode(mode)).unwrap();
        }
        let mut all = CredentialProviders::new(directory.path().to_owned());
        texts.iter().try_for_each(|text| all.add(text))?;
        Ok(all)
    }

    #[test]
    fn upstream_provider_config_parses_and_debug_output_hides_secrets() {
        let all = read(&[format!(
            "{HEAD}{VALID_PROVIDER}  args: [get]\n  env: [{{name: A, value: s3cret}}]\n{TOKEN}"
        )])
        .unwrap();
        let provider = &all.providers[0];
        assert_eq!(provider.lifetime(), Duration::from_secs(12 * 3600));
        assert!(provider.token_attributes.as_ref().is_some_and(TokenAttributes::is_for_token));
        assert!(!format!("{all:?}").contains("s3cret"), "{all:?}");
    }

    #[test]
    fn provider_config_errors_name_the_line_or_field() {
        let without = |line: &str| {
            VALID_PROVIDER.lines().filter(|l| !l.contains(line)).map(|l| format!("{l}\n")).collect::<String>()
        };
        let with = |from: &str, to: &str| format!("{VALID_PROVIDER}{TOKEN}").replace(from, to);
        for (providers, want) in [
            (String::new(), "providers: Required value"),
            (without("matchImages"), "providers[0].matchImages: Required value"),
            (without("defaultCache"), "providers[0].defaultCacheDuration: Required value"),
            (
                VALID_PROVIDER.replace("12h", "soon"),
                "providers[0].defaultCacheDuration: Invalid value: \"soon\"",
            ),
            (VALID_PROVIDER.replace("kubelet.k8s.io/v1", "x"), "providers[0].apiVersion: Unsupported value"),
            (VALID_PROVIDER.replace("ecr\n", "a/b\n"), "providers[0].name: Invalid value: \"a/b\""),
            (VALID_PROVIDER.replace("ecr\n", "text\n"), "providers[0].name: "),
            (VALID_PROVIDER.replace("ecr\n", "none\n"), "providers[0].name: "),
            (format!("{VALID_PROVIDER}{VALID_PROVIDER}"), "providers[1].name: Duplicate value: \"ecr\""),
            (format!("{VALID_PROVIDER}  nope: 1\n"), "line 8: "),
            (with("Token\n", "Pod\n"), "providers[0].tokenAttributes.cacheType: Unsupported value: \"Pod\""),
            (
                with("Account: true", "Account: false"),
                "providers[0].tokenAttributes.requiredServiceAccountAnnotationKeys",
            ),
            (
                with("example.com/Role", "a b"),
                "providers[0].tokenAttributes.requiredServiceAccountAnnotationKeys[0]",
            ),
            (with("io/v1\n", "io/v1beta1\n"), "providers[0].tokenAttributes: Forbidden"),
        ] {
            let error = read(&[format!("{HEAD}{providers}")]).unwrap_err().to_string();
            assert!(error.starts_with(want), "{want}: {error}");
        }
        let file = format!("{HEAD}{VALID_PROVIDER}");
        assert!(read(&[file.clone(), file]).unwrap_err().to_string().contains("Duplicate value"));
        assert!(read(&["kind: Pod".to_owned()]).unwrap_err().to_string().starts_with("kind: "));
    }
}
