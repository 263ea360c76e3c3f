//! Finds S3 credentials where the AWS SDKs do, and in their order: variables, a web identity, the shared files, a
//! container's endpoint and the instance role.
//!
//! Unlike in the SDKs, the instance metadata service has no default address. Elsewhere than on EC2, a request to it would
//! wait for a timeout, or reach another cloud's service.

use anyhow::{Context, Result, bail, ensure};
use isopod_cli::flag_file;
use isopod_store_snapshot::s3::profiles::{self, KeysFile, entry, has_profile, keys};
use isopod_store_snapshot::s3::{Credentials, Identity, Role};
use std::path::{Path, PathBuf};

pub(crate) const DEFAULT_PROFILE: &str = profiles::DEFAULT;
const FLAG: &str = "s3-credentials-file";
/// The host of `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI`, which only ECS sets.
const ECS_AGENT: &str = "http://169.254.170.2";

/// Looks up an environment variable that is not empty.
pub(crate) type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A variable of this process. CI systems set those that they have no value for to the empty string.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(crate) fn of_process(name: &str) -> Option<String> {
    std::env::var(name).ok().as_deref().and_then(non_empty)
}

pub(crate) fn non_empty(value: &str) -> Option<String> {
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The profile that the variables select, if any.
pub(crate) fn profile(variable: Variable<'_>) -> Option<String> {
    variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"))
}

/// The first source that is configured. It makes no request. `region` is the bucket's.
pub(crate) fn find(variable: Variable<'_>, region: &str) -> Result<Option<Identity>> {
    let either = |name: &str, older: &str| variable(name).or_else(|| variable(older));
    let keys =
        (either("AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"), either("AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY"));
    if let (Some(access_key), Some(secret)) = keys {
        let session_token = either("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN").map(Into::into);
        return Ok(Some(Credentials { access_key, secret_key: secret.into(), session_token }.into()));
    }
    let path = |name: &str| variable(name).map(std::path::absolute).transpose().context(name.to_owned());
    if let Some(token_file) = path("AWS_WEB_IDENTITY_TOKEN_FILE")? {
        let own = || format!("https://sts.{region}.{}", aws_domain(region));
        return Ok(Some(Identity::Role(Role::WebIdentity {
            endpoint: either("AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL").unwrap_or_else(own),
            role_arn: variable("AWS_ROLE_ARN").context("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?,
            session_name: variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "isopod".to_owned()),
            token_file,
        })));
    }
    if let Some(found) = shared_files(variable)? {
        return Ok(Some(found));
    }
    let relative =
        variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("{ECS_AGENT}{path}"));
    if let Some(url) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Into::into);
        let token_file = path("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
        return Ok(Some(Identity::Role(Role::Container { url, token, token_file })));
    }
    let is_disabled =
        variable("AWS_EC2_METADATA_DISABLED").is_some_and(|text| text.eq_ignore_ascii_case("true"));
    let endpoint = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT").filter(|_| !is_disabled);
    Ok(endpoint.map(|endpoint| Identity::Role(Role::Instance { endpoint })))
}

/// The domain of AWS's services in a region.
pub(crate) fn aws_domain(region: &str) -> &'static str {
    if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" }
}

/// The keys of the selected profile in the credentials file, or else in the config file.
fn shared_files(variable: Variable<'_>) -> Result<Option<Identity>> {
    let selected = profile(variable);
    let name = selected.as_deref().unwrap_or(DEFAULT_PROFILE);
    let mut is_known = false;
    for (own, at_home) in
        [("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), ("AWS_CONFIG_FILE", ".aws/config")]
    {
        let path =
            variable(own).map(PathBuf::from).or_else(|| Some(Path::new(&variable("HOME")?).join(at_home)));
        let Some(path) = path.filter(|path| path.exists()) else { continue };
        let text = flag_file::text(FLAG, &path)?;
        is_known |= has_profile(&text, name);
        if entry(&text, name, "aws_access_key_id").is_some() {
            return of_file(&path, &text, name).map(Some).with_context(|| path.display().to_string());
        }
        // Another source would be another identity than the one that is configured.
        let other = ["role_arn", "credential_process", "sso_session", "sso_start_url"];
        if let Some(key) = other.into_iter().find(|key| entry(&text, name, key).is_some()) {
            bail!("{}: {key} in profile {name:?} is not supported", path.display());
        }
    }
    ensure!(is_known || selected.is_none(), "the AWS profile {name:?} was not found");
    Ok(None)
}

/// Reads a profile of a file that a flag names. A file without it gives its `default` one, which includes the entries
/// before any profile.
pub(crate) fn from_file(path: &Path, profile: &str) -> Result<Identity> {
    let text = flag_file::text(FLAG, path)?;
    of_file(path, &text, if has_profile(&text, profile) { profile } else { DEFAULT_PROFILE })
        .with_context(|| format!("--{FLAG}: {}", path.display()))
}

/// The identity that follows a file with this text, unless the file can be read only once or only by this process.
fn of_file(path: &Path, text: &str, profile: &str) -> Result<Identity> {
    let (copy, path) = (keys(text, profile)?, std::path::absolute(path)?);
    let is_own = ["/dev/fd", "/dev/stdin", "/proc"].iter().any(|own| path.starts_with(own));
    Ok(match path.is_file() && !is_own {
        true => Identity::File { source: KeysFile { path, profile: profile.to_owned() }, copy },
        false => Identity::Keys(copy),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The source that these variables select. No request is made.
    fn source(variables: &[(&str, &str)]) -> String {
        let variable = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        match find(&variable, "cn-north-1") {
            Ok(None) => "none".to_owned(),
            Ok(Some(Identity::Keys(keys) | Identity::File { copy: keys, .. })) => keys.access_key,
            Ok(Some(Identity::Role(Role::WebIdentity { endpoint, .. } | Role::Instance { endpoint }))) => {
                endpoint
            }
            Ok(Some(Identity::Role(Role::Container { url, .. }))) => url,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn sources_have_the_order_of_the_sdks_and_the_instance_role_has_no_default() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text =
            "[default]\naws_access_key_id=file\naws_secret_access_key=s\n[profile p]\ncredential_process=x";
        std::fs::write(&file, text).expect("written");
        let config = ("AWS_CONFIG_FILE", file.path().to_str().expect("UTF-8"));
        let all = [
            ("AWS_ACCESS_KEY_ID", "variable"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"),
            config,
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "container"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "instance"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_ROLE_ARN", "role"),
        ];
        let expected =
            ["variable", "https://sts.cn-north-1.amazonaws.com.cn", "file", "container", "instance", "none"];
        assert_eq!([0, 1, 2, 3, 4, 5].map(|first| source(&all[first..])), expected);
        assert_eq!(source(&[all[4], ("AWS_EC2_METADATA_DISABLED", "True")]), "none");
        assert_eq!(source(&[all[4], ("AWS_PROFILE", "typo")]), "the AWS profile \"typo\" was not found");
        assert!(source(&[all[4], config, ("AWS_PROFILE", "p")]).ends_with("is not supported"));
    }
}
