//! Reads kubeconfig files with isopod's YAML parser. Relative paths are resolved against the file's directory.

use std::path::Path;

use isopod_api::yaml;
use kube::config::Kubeconfig;

use crate::connect::ConnectError;

/// Reads the kubeconfig at `path`.
///
/// # Errors
/// When the file is unreadable, not a valid kubeconfig, or controlled by another user: it can name programs to run.
pub fn read_kubeconfig(path: &Path) -> Result<Kubeconfig, ConnectError> {
    parse(path, isopod_files::trusted::read(path))
}

/// Reads the kubeconfig of a command that a user runs. As with kubectl, its owner and mode do not matter.
///
/// # Errors
/// When the file is unreadable or not a valid kubeconfig.
pub fn read_user_kubeconfig(path: &Path) -> Result<Kubeconfig, ConnectError> {
    parse(path, std::fs::read(path))
}

fn parse(path: &Path, content: std::io::Result<Vec<u8>>) -> Result<Kubeconfig, ConnectError> {
    let bytes = content.map_err(|source| ConnectError::Read { path: path.to_owned(), source })?;
    let mut config: Kubeconfig =
        yaml::from_slice(&bytes).map_err(|source| ConnectError::Parse { path: path.to_owned(), source })?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let clusters = config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
    clusters.for_each(|cluster| settle(&mut cluster.certificate_authority, directory));
    for user in config.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        for file in [&mut user.client_certificate, &mut user.client_key, &mut user.token_file] {
            settle(file, directory);
        }
        // A command without a slash is looked up in $PATH.
        if let Some(exec) = &mut user.exec
            && exec.command.as_ref().is_some_and(|command| command.contains('/'))
        {
            settle(&mut exec.command, directory);
        }
    }
    Ok(config)
}

fn settle(file: &mut Option<String>, directory: &Path) {
    if let Some(file) = file {
        *file = directory.join(&*file).to_string_lossy().into_owned();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;

    fn read(text: &[u8]) -> Result<Kubeconfig, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        std::fs::write(&path, text).unwrap();
        let config =
            read_kubeconfig(&path).map_err(|error| std::error::Error::source(&error).unwrap().to_string())?;
        let text = serde_json::to_string(&config).unwrap();
        Ok(serde_json::from_str(&text.replace(directory.path().to_str().unwrap(), "/home")).unwrap())
    }

    #[test]
    fn paths_are_relative_to_the_file() {
        let text = "clusters: [{name: c, cluster: {server: s, certificate-authority: pki/ca.crt}}]\n\
                    users:\n- name: u\n  user: {client-certificate: /a.crt, client-key: a.key, exec: {command: aws}}\n\
                    - {name: v, user: {tokenFile: token, exec: {command: bin/login}}}\n";
        let utf16: Vec<u8> =
            [0xFF, 0xFE].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect();
        for bytes in [text.as_bytes(), &utf16] {
            let config = read(bytes).unwrap();
            let cluster = config.clusters[0].cluster.as_ref().unwrap();
            assert_eq!(cluster.certificate_authority.as_deref(), Some("/home/pki/ca.crt"));
            let [one, two] = [0, 1].map(|at| config.auth_infos[at].auth_info.clone().unwrap());
            assert_eq!(one.client_certificate.as_deref(), Some("/a.crt"));
            assert_eq!(one.client_key.as_deref(), Some("/home/a.key"));
            assert_eq!(one.exec.unwrap().command.as_deref(), Some("aws"));
            assert_eq!(two.token_file.as_deref(), Some("/home/token"));
            assert_eq!(two.exec.unwrap().command.as_deref(), Some("/home/bin/login"));
        }
    }

    #[test]
    fn parse_errors_name_the_line_and_quote_no_secret() {
        let error = read(b"users:\n- name: u\n  user: {token: [s3cret]}\n").unwrap_err();
        assert!(error.starts_with("line 3: ") && !error.contains("s3cret"), "{error}");
        let error = read(b"users: []\n# M\xfcller\n").unwrap_err();
        assert!(error.contains("line 2: byte 0xfc is not UTF-8"), "{error}");
    }
}
