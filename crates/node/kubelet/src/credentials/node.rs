//! The node's own registry credentials: `config.json` or `.dockercfg` in the kubelet's root directory.
//!
//! The first file that can be read counts, and is read for every pull. Unlike upstream, the home and working directories
//! are not searched, so that an administrator's `docker login` is not shared with every pod.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use isopod_cri::v1::AuthConfig;

use super::{Credential, DockerConfigJson, Entry, Keyring, auth, place};

const FILES: [&str; 2] = ["config.json", ".dockercfg"];

/// The credentials in the first file of these directories.
pub(crate) fn node_keyring(directories: &[&Path]) -> Keyring {
    let mut paths = FILES.iter().flat_map(|file| directories.iter().map(move |dir| dir.join(file)));
    let entries = paths.find_map(|path| match read(&path) {
        Ok(entries) => Some(entries),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read registry credentials");
            None
        }
    });
    let all = entries.into_iter().flatten();
    let all = all.map(|(key, entry)| (place(&key), Credential { auth: auth(&entry), source: None }));
    let mut keyring = Keyring::default();
    // Docker leaves an empty entry for credentials that it keeps in a helper.
    keyring.extend(all.filter(|(_, credential)| credential.auth != AuthConfig::default()));
    keyring
}

fn read(path: &Path) -> io::Result<BTreeMap<String, Entry>> {
    let bytes = isopod_files::trusted::read_entry(path)?;
    let entries = if path.ends_with(FILES[0]) {
        serde_json::from_slice::<DockerConfigJson>(&bytes).map(|config| config.auths)
    } else {
        serde_json::from_slice(&bytes)
    };
    // The parser's message may quote a password.
    entries.map_err(|error| io::Error::other(format!("invalid JSON in line {}", error.line())))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use isopod_cri::Reference;

    use super::*;

    #[test]
    fn the_first_valid_and_trusted_file_has_the_credentials_of_the_node() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let users = |image: &str| {
            let found = node_keyring(&[first.path(), second.path()]).find(&Reference::parse(image).unwrap());
            found.into_iter().map(|credential| credential.auth.username).collect::<Vec<_>>().join(",")
        };
        assert_eq!(users("a.example/x"), "");
        fs::write(first.path().join(".dockercfg"), r#"{"a.example": {"username": "old"}}"#).unwrap();
        fs::write(first.path().join("config.json"), "{").unwrap();
        assert_eq!(users("a.example/x"), "old");
        let file = second.path().join("config.json");
        fs::write(&file, r#"{"auths": {"a.example": {"username": "new"}, "b.example": {}}}"#).unwrap();
        assert_eq!(users("a.example/x"), "new");
        assert!(node_keyring(&[second.path()]).find(&Reference::parse("b.example/x").unwrap()).is_empty());
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(users("a.example/x"), "old");
    }
}
