//! AWS's credentials and config files.

use std::io::Read;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Credentials;

/// Includes the entries before any profile.
pub const DEFAULT: &str = "default";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A profile of a file, whose keys may be rotated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysFile {
    /// Its absolute path.
    pub path: PathBuf,
    /// The name of the profile.
    pub profile: String,
}

impl KeysFile {
    /// The keys that it has now. `None` if this machine lacks the file, or it is being rewritten.
    pub(super) async fn current(&self) -> Option<Credentials> {
        let Self { path, profile } = self.clone();
        let read = move || {
            let mut bytes = Vec::new();
            isopod_files::trusted::open(&path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
            keys(&isopod_api::yaml::text(&bytes).ok()?, &profile).ok()
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }
}

/// Whether a file has a section for the profile.
#[must_use]
pub fn has_profile(text: &str, profile: &str) -> bool {
    text.lines().any(|line| section(line) == Some(profile))
}

/// The profile that a line begins, as `[NAME]` or, in the form of AWS's config file, as `[profile NAME]`.
fn section(line: &str) -> Option<&str> {
    let name = line.trim().strip_prefix('[')?.split(']').next()?.trim();
    Some(name.strip_prefix("profile ").unwrap_or(name).trim())
}

/// Reads an entry as the AWS SDK for Go does: names in any case, `=` or `:`, quotes, and comments after a space.
#[must_use]
pub fn entry(text: &str, profile: &str, wanted: &str) -> Option<String> {
    let (mut applies, mut found) = (profile == DEFAULT, None);
    for line in text.lines().map(str::trim) {
        if let Some(name) = section(line) {
            applies = name == profile;
        } else if applies
            && let Some((name, value)) = line.split_once(['=', ':'])
            && name.trim().eq_ignore_ascii_case(wanted)
        {
            let comment = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|start| value.find(start)).min();
            let value = value[..comment.unwrap_or(value.len())].trim();
            let unquoted =
                ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
            found = Some(unquoted.unwrap_or(value).trim().to_owned()).filter(|value| !value.is_empty());
        }
    }
    found
}

/// The keys of a profile.
///
/// # Errors
/// The profile lacks one.
pub fn keys(text: &str, profile: &str) -> Result<Credentials, crate::Error> {
    let required = |name: &str| match entry(text, profile, name) {
        Some(value) => Ok(value),
        None => crate::error::refused(format!("no {name} in profile {profile:?}")),
    };
    let session =
        entry(text, profile, "aws_session_token").or_else(|| entry(text, profile, "aws_security_token"));
    Ok(Credentials {
        access_key: required("aws_access_key_id")?,
        secret_key: required("aws_secret_access_key")?.into(),
        session_token: session.map(Into::into),
    })
}
