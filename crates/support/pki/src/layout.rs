//! The CAs, certificates and keys of a cluster, and where they are stored.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use jiff::Timestamp;

use crate::admin_key;
use crate::authority::{Authority, generate, parse_key};
use crate::ca_names::CA_NAMES;
use crate::error::Error;
use crate::files::{io, make_directory, read, read_text, write_private};
use crate::key::{PrivateKey, PublicKey};
use crate::leaf::{Identity, Leaf};

/// Bytes of the key that Secrets are encrypted with (AES-256).
const ENCRYPTION_KEY_BYTES: usize = 32;

/// What the certificates depend on.
#[derive(Debug, Clone)]
pub struct Config {
    /// The PKI directory, usually `<data>/pki`.
    pub directory: PathBuf,
    /// This node's name.
    pub node_name: String,
    /// Additional names and addresses (SANs) of the API server.
    pub server_names: Vec<String>,
    /// This node's addresses.
    pub node_addresses: Vec<IpAddr>,
    /// The address of the `kubernetes` Service: the first in the Service CIDR.
    pub service_address: IpAddr,
    /// Usually `cluster.local`.
    pub cluster_domain: String,
}

/// The cluster's keys and certificates.
#[derive(Clone)]
pub struct Pki {
    /// Signs client certificates for the API server and the kubelet.
    pub client_ca: Arc<Authority>,
    /// Signs the API server's and the kubelets' serving certificates.
    pub serving_ca: Arc<Authority>,
    /// Signs etcd's servers, peers and clients.
    pub etcd_ca: Arc<Authority>,
    /// Signs front proxies, which may assert a user's identity to the API server.
    pub front_proxy_ca: Arc<Authority>,
    /// The API server's serving certificate.
    pub apiserver: Leaf,
    /// The API server's client certificate for kubelets.
    pub apiserver_kubelet_client: Leaf,
    /// The API server's client certificate for etcd.
    pub apiserver_etcd_client: Leaf,
    /// The API server's client certificate for extension API servers.
    pub front_proxy_client: Leaf,
    /// etcd's serving certificate.
    pub etcd_server: Leaf,
    /// etcd's peer certificate, used as both server and client.
    pub etcd_peer: Leaf,
    /// The administrator, of `system:masters`.
    pub admin: Leaf,
    /// kube-controller-manager.
    pub controller_manager: Leaf,
    /// kube-scheduler.
    pub scheduler: Leaf,
    /// kube-proxy.
    pub kube_proxy: Leaf,
    /// The cluster DNS.
    pub dns: Leaf,
    /// The kubelet's client certificate: `system:node:<name>`.
    pub kubelet_client: Leaf,
    /// The kubelet's serving certificate.
    pub kubelet_serving: Leaf,
    /// Private key that service account tokens are signed with (PKCS#8 PEM).
    pub service_account_key_pem: String,
    /// The corresponding public key (SPKI PEM).
    pub service_account_public_key_pem: String,
    /// The encryption-at-rest configuration: an `apiserver.config.k8s.io/v1` `EncryptionConfiguration` with its keys.
    /// It is the content of `encryption-config.yaml`, which an administrator may edit.
    pub encryption_config: String,
    /// File stems of what was made or renewed by this call, for instance `apiserver`.
    pub changed: Vec<String>,
}

/// Creates missing keys and certificates and renews those that are due. Blocks for tens of milliseconds the first time,
/// and a few afterwards.
///
/// # Errors
/// A file cannot be read, written or used; the error names it.
pub fn ensure(config: &Config, now: Timestamp) -> Result<Pki, Error> {
    let directory = &config.directory;
    make_directory(directory)?;
    make_directory(&directory.join("etcd"))?;
    let tasks = CA_NAMES.map(|(stem, name)| -> Task<'_, (Authority, bool)> {
        Box::new(move || Authority::ensure(directory, stem, name, now))
    });
    let cas = all(Vec::from(tasks))?;
    let stems = CA_NAMES.map(|(stem, _)| stem);
    let mut changed = Vec::new();
    let [client_ca, serving_ca, etcd_ca, front_proxy_ca] = named(cas, stems, &mut changed);

    let wanted = leaves(config, &client_ca, &serving_ca, &etcd_ca, &front_proxy_ca);
    let stems: [&'static str; LEAVES] = wanted.each_ref().map(|(stem, ..)| *stem);
    let tasks = wanted.map(|(stem, identity, authority)| -> Task<'_, (Leaf, bool)> {
        Box::new(move || Leaf::ensure(directory, stem, &identity, authority, now))
    });
    let leaves = named(all(Vec::from(tasks))?, stems, &mut changed);
    let (service_account_key, is_new_key) = service_account_key(config)?;
    changed.extend(is_new_key.then(|| "sa".to_owned()));
    let (encryption_config, is_new_key) = encryption_config(config)?;
    changed.extend(is_new_key.then(|| "encryption".to_owned()));

    let [
        apiserver,
        apiserver_kubelet_client,
        apiserver_etcd_client,
        front_proxy_client,
        etcd_server,
        etcd_peer,
        admin,
        controller_manager,
        scheduler,
        kube_proxy,
        dns,
        kubelet_client,
        kubelet_serving,
    ] = leaves;
    Ok(Pki {
        client_ca: Arc::new(client_ca),
        serving_ca: Arc::new(serving_ca),
        etcd_ca: Arc::new(etcd_ca),
        front_proxy_ca: Arc::new(front_proxy_ca),
        apiserver,
        apiserver_kubelet_client,
        apiserver_etcd_client,
        front_proxy_client,
        etcd_server,
        etcd_peer,
        admin,
        controller_manager,
        scheduler,
        kube_proxy,
        dns,
        kubelet_client,
        kubelet_serving,
        service_account_key_pem: service_account_key.to_pem(),
        service_account_public_key_pem: service_account_key.public_key_pem(),
        encryption_config,
        changed,
    })
}

/// The files of a PKI directory that [`ensure`] cannot create again without locking out clients or losing Secrets.
#[must_use]
pub fn missing_keys(directory: &Path) -> Vec<PathBuf> {
    let has_legacy_key = directory.join("encryption.key").exists();
    let others = ["sa.key"].into_iter().chain((!has_legacy_key).then_some("encryption-config.yaml"));
    let names = CA_NAMES.iter().map(|(stem, _)| format!("{stem}.key")).chain(others.map(str::to_owned));
    names.map(|name| directory.join(name)).filter(|path| matches!(path.try_exists(), Ok(false))).collect()
}

const LEAVES: usize = 13;

type LeafSpec<'a> = (&'static str, Identity, &'a Authority);

fn leaves<'a>(
    config: &Config,
    client: &'a Authority,
    serving: &'a Authority,
    etcd: &'a Authority,
    front_proxy: &'a Authority,
) -> [LeafSpec<'a>; LEAVES] {
    let node = &config.node_name;
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    let here = || config.node_addresses.iter().copied().chain(loopback);
    let local_names = || ["localhost".to_owned(), node.clone()];
    let both = |mut identity: Identity| {
        identity.client = true;
        identity
    };
    [
        ("apiserver", apiserver_identity(config), serving),
        ("apiserver-kubelet-client", Identity::client("kube-apiserver-kubelet-client", None), client),
        ("apiserver-etcd-client", Identity::client("kube-apiserver-etcd-client", None), etcd),
        ("front-proxy-client", Identity::client("front-proxy-client", None), front_proxy),
        ("etcd/server", both(Identity::server(node, local_names(), here())), etcd),
        ("etcd/peer", both(Identity::server(node, local_names(), here())), etcd),
        (admin_key::STEM, admin_key::identity(), client),
        ("controller-manager", Identity::client("system:kube-controller-manager", None), client),
        ("scheduler", Identity::client("system:kube-scheduler", None), client),
        ("kube-proxy", Identity::client("system:kube-proxy", None), client),
        ("dns", Identity::client("system:kube-dns", None), client),
        ("kubelet-client", Identity::client(&format!("system:node:{node}"), Some("system:nodes")), client),
        ("kubelet", Identity::server(&format!("system:node:{node}"), local_names(), here()), serving),
    ]
}

/// The sorted file stems of the non-CA certificates in a directory.
///
/// # Errors
/// The directory cannot be read.
pub fn leaf_stems(directory: &Path) -> Result<Vec<String>, Error> {
    let mut stems = Vec::new();
    for (prefix, directory) in [("", directory.to_owned()), ("etcd/", directory.join("etcd"))] {
        for entry in std::fs::read_dir(&directory).map_err(io("list", &directory))? {
            let name = entry.map_err(io("list", &directory))?.file_name();
            if let Some(stem) = name.to_string_lossy().strip_suffix(".crt") {
                stems.push(format!("{prefix}{stem}"));
            }
        }
    }
    stems.retain(|stem| CA_NAMES.iter().all(|(authority, _)| authority != stem));
    stems.sort();
    Ok(stems)
}

/// Every name and address that the API server's certificate has.
pub fn apiserver_identity(config: &Config) -> Identity {
    let domain = &config.cluster_domain;
    let mut names: Vec<String> = ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"]
        .into_iter()
        .map(str::to_owned)
        .chain([format!("kubernetes.default.svc.{domain}"), config.node_name.clone()])
        .collect();
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), config.service_address];
    addresses.extend(&config.node_addresses);
    for name in &config.server_names {
        match name.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(name.clone()),
        }
    }
    Identity::server("kube-apiserver", names, addresses)
}

fn service_account_key(config: &Config) -> Result<(PrivateKey, bool), Error> {
    let path = config.directory.join("sa.key");
    let (key, is_new) = match read_text(&path)? {
        Some(pem) => (parse_key(&path, &pem)?, false),
        None => (generate("service account tokens")?, true),
    };
    let public = config.directory.join("sa.pub");
    if is_new {
        write_private(&path, key.to_pem().as_bytes())?;
    }
    let is_key = |block: &crate::pem::Block| {
        PublicKey::from_spki(&block.der).is_ok_and(|found| found.to_spki() == key.public().to_spki())
    };
    if is_new || !read(&public)?.is_some_and(|text| crate::pem::blocks(&text).iter().any(is_key)) {
        if key.contradicts_itself() {
            return Err(Error::Corrupt { path, reason: "its private and public keys do not match".into() });
        }
        if !is_new {
            tracing::warn!(file = %public.display(), "the public key file is missing or does not match sa.key, rewriting it");
        }
        write_private(&public, key.public_key_pem().as_bytes())?;
    }
    Ok((key, is_new))
}

/// Reads the encryption-at-rest configuration, or creates it with a new key or with the one that an older version
/// stored in `encryption.key`.
fn encryption_config(config: &Config) -> Result<(String, bool), Error> {
    let path = config.directory.join("encryption-config.yaml");
    if let Some(text) = read_text(&path)? {
        return Ok((text, false));
    }
    let old = config.directory.join("encryption.key");
    let key: [u8; ENCRYPTION_KEY_BYTES] = match read(&old)? {
        Some(bytes) => {
            let reason = format!("it has {} bytes, not {ENCRYPTION_KEY_BYTES}", bytes.len());
            bytes.try_into().map_err(|_| Error::Corrupt { path: old, reason })?
        }
        None => rand::random(),
    };
    let secret = base64::engine::general_purpose::STANDARD.encode(key);
    let text = format!(
        "# The first provider encrypts what is stored, all decrypt it. Lost keys are lost data.
kind: EncryptionConfiguration
apiVersion: apiserver.config.k8s.io/v1
resources:
- resources: [secrets]
  providers:
  - aesgcm:
      keys:
      - name: key1
        secret: {secret}
  - identity: {{}}
"
    );
    write_private(&path, text.as_bytes())?;
    Ok((text, true))
}

type Task<'a, T> = Box<dyn FnOnce() -> Result<T, Error> + Send + 'a>;

/// Runs the tasks in parallel: fsync dominates their time, and filesystems batch concurrent ones.
fn all<T: Send>(tasks: Vec<Task<'_, T>>) -> Result<Vec<T>, Error> {
    std::thread::scope(|scope| {
        let running: Vec<_> = tasks.into_iter().map(|task| scope.spawn(task)).collect();
        running.into_iter().map(|thread| thread.join().expect("no task panics")).collect()
    })
}

fn named<T, const N: usize>(results: Vec<(T, bool)>, stems: [&str; N], changed: &mut Vec<String>) -> [T; N] {
    let values: Vec<T> = results
        .into_iter()
        .zip(stems)
        .map(|((item, fresh), stem)| {
            changed.extend(fresh.then(|| stem.to_owned()));
            item
        })
        .collect();
    values.try_into().unwrap_or_else(|_| unreachable!("as many results as tasks"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use super::*;

    fn config(directory: &Path) -> Config {
        Config {
            directory: directory.to_owned(),
            node_name: "node-1".into(),
            server_names: vec!["api.example.org".into()],
            node_addresses: vec![[192, 0, 2, 7].into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        }
    }

    fn now() -> Timestamp {
        "2026-05-01T00:00:00Z".parse().expect("a timestamp")
    }

    #[test]
    fn certificates_are_created_once_and_renewed_near_expiry() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = config(&directory.path().join("pki"));
        let first = ensure(&config, now()).expect("first start");
        assert_eq!(first.changed.len(), 4 + LEAVES + 2);
        let second = ensure(&config, now()).expect("second start");
        assert!(second.changed.is_empty(), "{:?}", second.changed);
        assert_eq!(first.admin.certificate_pem, second.admin.certificate_pem);
        let later = now() + Duration::from_secs(300 * 24 * 3600);
        let third = ensure(&config, later).expect("renewal");
        assert_eq!(third.changed.len(), LEAVES);
        assert_eq!(third.service_account_key_pem, first.service_account_key_pem);
    }

    #[test]
    fn an_imported_ca_keeps_its_certificate() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = config(directory.path());
        let (imported, _) =
            Authority::ensure(&config.directory, "client-ca", "kubernetes", now()).expect("a CA");
        ensure(&config, now()).expect("first start");
        let late = ensure(&config, now() + Duration::from_secs(9 * 365 * 24 * 3600)).expect("a late start");
        assert!(late.changed.contains(&"serving-ca".to_owned()), "{:?}", late.changed);
        assert_eq!(late.client_ca.certificate_pem(), imported.certificate_pem());
    }

    #[test]
    fn legacy_encryption_key_is_migrated_to_an_encryption_config() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = config(directory.path());
        fs::write(config.directory.join("encryption.key"), [1; ENCRYPTION_KEY_BYTES]).expect("write");
        let first = ensure(&config, now()).expect("start").encryption_config;
        assert!(first.contains("secret: AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="), "{first}");
        // An administrator's edits are preserved.
        fs::write(config.directory.join("encryption-config.yaml"), "changed").expect("write");
        assert_eq!(ensure(&config, now()).expect("start").encryption_config, "changed");
    }

    #[test]
    fn a_new_address_renews_serving_certificates_alone() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let mut config = config(directory.path());
        ensure(&config, now()).expect("first start");
        config.node_addresses = vec![[192, 0, 2, 8].into()];
        let changed = ensure(&config, now()).expect("second start").changed;
        assert_eq!(changed, ["apiserver", "etcd/server", "etcd/peer", "kubelet"]);
    }

    #[test]
    fn a_flipped_bit_replaces_a_leaf_and_is_reported_for_a_ca() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = config(directory.path());
        ensure(&config, now()).expect("first start");
        assert_eq!(missing_keys(&config.directory), Vec::<PathBuf>::new());
        for (file, is_replaced) in [
            ("dns.crt", true),
            ("dns.key", true),
            ("serving-ca.crt", false),
            ("serving-ca.key", false),
            ("sa.key", false),
        ] {
            let path = config.directory.join(file);
            // The first and the last tenths are the lines around the block.
            for tenth in 2..9 {
                let intact = fs::read(&path).expect("read");
                let mut damaged = intact.clone();
                let at = (intact.len() * tenth / 10..)
                    .find(|at| intact[*at].is_ascii_alphanumeric())
                    .expect("a letter");
                damaged[at] ^= 2;
                // A key stays the same if only its optional public part is hit.
                let key = |pem: &[u8]| PrivateKey::from_pem(pem).ok().map(|key| key.public_key_pem());
                if key(&intact).is_some() && key(&intact) == key(&damaged) {
                    continue;
                }
                fs::write(&path, &damaged).expect("write");
                let result = ensure(&config, now()).map(drop).map_err(|error| error.to_string());
                assert_eq!(result.is_ok(), is_replaced, "{file} at {at}: {result:?}");
                assert!(result.err().is_none_or(|error| error.contains(file)), "{file} at {at}");
                assert_eq!(fs::read(&path).expect("read") != damaged, is_replaced, "{file} at {at}");
                if !is_replaced {
                    fs::write(&path, intact).expect("write");
                }
            }
        }
    }

    #[test]
    fn files_are_private_and_corrupt_ones_are_named() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = config(&directory.path().join("pki"));
        ensure(&config, now()).expect("first start");
        for entry in fs::read_dir(&config.directory).expect("list").map(|entry| entry.expect("entry")) {
            let metadata = entry.metadata().expect("metadata");
            let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
            assert_eq!(metadata.permissions().mode() & 0o777, expected, "{:?}", entry.path());
        }
        let key = config.directory.join("client-ca.key");
        fs::write(&key, "garbage").expect("overwrite");
        let error = ensure(&config, now()).err().expect("corrupt key").to_string();
        assert!(error.contains("client-ca.key is corrupt"), "{error}");
        assert_eq!(fs::read(&key).expect("read"), b"garbage");
        fs::remove_file(&key).expect("remove");
        let error = ensure(&config, now()).err().expect("certificate without key").to_string();
        assert!(error.contains("do not match"), "{error}");
    }

    #[test]
    fn signed_csr_keeps_its_names_but_cannot_become_a_ca() {
        use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
        let directory = tempfile::tempdir().expect("temporary directory");
        let pki = ensure(&config(directory.path()), now()).expect("first start");
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::new(vec!["node-2".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, "system:node:node-2");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let request = params.serialize_request(&key).expect("request").pem().expect("pem");
        let usages = [crate::RequestedUsage::Server];
        let signed = pki.serving_ca.sign_request(&request, &usages, Duration::from_secs(3600), now());
        let pem = signed.expect("signed");
        let der = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("pem").1;
        let certificate = der.parse_x509().expect("certificate");
        assert!(!certificate.is_ca());
        assert!(certificate.subject().to_string().contains("system:node:node-2"));
        let usage = certificate.extended_key_usage().expect("extension").expect("present").value;
        assert!(usage.server_auth && !usage.client_auth);

        // What is signed is what `requested_names` reports, whatever else the request contains.
        let sign =
            |request: &str| pki.serving_ca.sign_request(request, &usages, Duration::from_secs(3600), now());
        let request_for = |more: Option<(rcgen::DnType, rcgen::DnValue)>, name: &str| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            if let Some((kind, value)) = more {
                params.distinguished_name.push(kind, value);
            }
            params.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
        };
        let second_name = (rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "admin".into());
        let utf16 = rcgen::DnValue::BmpString("system:masters".try_into().unwrap());
        for more in [second_name, (rcgen::DnType::OrganizationName, utf16)] {
            let request = request_for(Some(more), "node");
            assert!(crate::request::requested_names(request.as_bytes()).is_err());
            assert!(sign(&request).is_err());
        }
        let two_blocks = format!("x{}{}", request_for(None, "admin"), request_for(None, "node"));
        assert_eq!(crate::request::requested_names(two_blocks.as_bytes()).unwrap().common_name, "node");
        let issued = sign(&two_blocks).unwrap();
        let (_, issued) = x509_parser::pem::parse_x509_pem(issued.as_bytes()).unwrap();
        assert_eq!(issued.parse_x509().unwrap().subject().to_string(), "CN=node");
    }
}
