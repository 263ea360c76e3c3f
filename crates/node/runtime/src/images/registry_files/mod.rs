//! Registry configuration (mirrors, certificates, credentials) in the file formats of containerd and k3s. The files are
//! read on every pull, so changes need no restart.
//!
//! An invalid `hosts.toml` fails the pull, and so does a `registries.yaml` with a duplicate key, a second document or
//! an invalid `rewrite`. Ignoring the invalid part could silently bypass a mirror.

mod hosts_toml;
mod registries_yaml;

use std::fmt::Display;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use isopod_cri::Reference;

use super::Endpoint;
use isopod_shim::error::{Context, Error};

/// Larger than any real configuration file or certificate. Guards against a wrong path such as /dev/zero.
const BYTES_MAX: u64 = 4 << 20;

/// The locations of the registry configuration.
#[derive(Debug, Clone)]
pub struct RegistryFiles {
    /// One file for all registries, in the form of k3s' `registries.yaml`.
    pub file: PathBuf,
    /// Whether `file` was set explicitly, and so must exist.
    pub is_file_given: bool,
    /// A directory for each registry, as in containerd's `config_path`.
    pub directory: PathBuf,
}

impl RegistryFiles {
    /// The certificate and key files that a `registries.yaml` names. An unreadable or invalid one has none, and fails
    /// each pull.
    pub fn certificate_files(file: &Path) -> Vec<PathBuf> {
        registries_yaml::certificate_files(&read(file).ok().flatten().unwrap_or_default())
    }

    /// The endpoints for an image. A registry's entry in the directory takes precedence over the file.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn endpoints(&self, image: &Reference) -> Result<Vec<Endpoint>, Error> {
        if let Some(found) = hosts_toml::endpoints(&self.directory, &image.registry)? {
            return Ok(found);
        }
        match read(&self.file)? {
            Some(text) => {
                registries_yaml::endpoints(&text, image).map_err(|e| within(self.file.display(), e))
            }
            None if self.is_file_given => {
                Err(Error::NotFound(format!("{} does not exist", self.file.display())))
            }
            None => Ok(vec![Endpoint::of_registry(&image.registry)]),
        }
    }
}

/// Prefixes an error with its location.
fn within(place: impl Display, error: impl Display) -> Error {
    Error::Invalid(format!("{place}: {error}"))
}

/// A URL path without empty segments, which containerd drops and registries do not expect.
fn clean(path: &str) -> String {
    path.split('/').filter(|segment| !segment.is_empty()).collect::<Vec<_>>().join("/")
}

fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    isopod_files::trusted::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {} MiB", BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Reads a file, if it exists.
fn read(path: &Path) -> Result<Option<String>, Error> {
    match read_limited(path).and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other)) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some).what(|| format!("read {}", path.display())),
    }
}

/// Reads a file that must exist.
fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    read_limited(path).what(|| format!("read {}", path.display()))
}

/// A client's certificate and its key, which may be in the same file.
fn read_identity(certificate: &Path, key: Option<&Path>) -> Result<Vec<u8>, Error> {
    let mut pem = read_pem(certificate)?;
    if let Some(key) = key {
        pem.push(b'\n');
        pem.extend(read_pem(key)?);
    }
    Ok(pem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_files_are_listed_once() {
        let text = "configs: {a: {tls: {ca_file: /ca, key_file: ''}}, b: {}, \
                    c: {tls: {ca_file: /ca, cert_file: /crt, key_file: /key}}}";
        assert_eq!(registries_yaml::certificate_files(text), ["/ca", "/crt", "/key"].map(PathBuf::from));
        assert!(registries_yaml::certificate_files("configs: [").is_empty());
    }

    #[test]
    fn hosts_directory_takes_precedence_over_registries_yaml() {
        let tmp = tempfile::tempdir().expect("a directory");
        let mut files = RegistryFiles {
            file: tmp.path().join("registries.yaml"),
            is_file_given: false,
            directory: tmp.path().join("certs.d"),
        };
        let urls = |files: &RegistryFiles, image: &str| {
            let image = Reference::parse(image).expect("a name");
            files.endpoints(&image).map(|found| found.into_iter().map(|e| e.url).collect::<Vec<_>>())
        };
        assert_eq!(urls(&files, "busybox").expect("endpoints"), ["https://registry-1.docker.io/v2"]);
        files.is_file_given = true;
        assert!(
            urls(&files, "busybox")
                .expect_err("no file")
                .to_string()
                .ends_with("registries.yaml does not exist")
        );
        std::fs::write(&files.file, "mirrors: {docker.io: {endpoint: [\"https://a.example\"]}}")
            .expect("written");
        assert_eq!(urls(&files, "busybox").expect("endpoints")[0], "https://a.example/v2");
        let host = files.directory.join("docker.io");
        std::fs::create_dir_all(&host).expect("a directory");
        std::fs::write(host.join("hosts.toml"), "[host.\"https://b.example\"]").expect("written");
        assert_eq!(urls(&files, "busybox").expect("endpoints")[0], "https://b.example/v2");
        assert_eq!(urls(&files, "r.example/x").expect("endpoints"), ["https://r.example/v2"]);
        std::fs::write(&files.file, "mirrors: [").expect("written");
        assert!(urls(&files, "r.example/x").expect_err("no YAML").to_string().contains("registries.yaml: "));
        files.file = "/dev/zero".into();
        let error = urls(&files, "r.example/x").expect_err("endless");
        assert!(format!("{error:?}").contains("the file is larger than 4 MiB"), "{error:?}");
    }
}
