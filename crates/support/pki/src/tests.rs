//! Keys, chains and handshakes across the modules, with the files that `testdata/cases.sh` makes.

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use rustls::sign::CertifiedKey;
use rustls::{ClientConnection, ServerConnection};

use crate::key::{KeyError, PrivateKey};
use crate::tls::tests::connects;
use crate::tls::{
    Clients, HandshakeLog, KeyPairError, NamedCertificate, ServerTrust, ServingCertificate, certificates,
    client_config, key_pair, provider, server_config, with_sni,
};
use crate::x509::{Certificate, Purpose, Roots, X509Error, check_request_signature};
use crate::{Authority, Config, Credentials, Identity, Leaf, RequestedUsage, ensure, pem};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The files of the cases, and for each the roles in which Go accepts it.
pub(crate) struct Cases {
    pub(crate) directory: tempfile::TempDir,
    pub(crate) expected: Vec<(String, String)>,
}

impl Cases {
    pub(crate) fn make() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let listed = shell(&directory, concat!("sh '", env!("CARGO_MANIFEST_DIR"), "/testdata/cases.sh'"));
        let cases = listed.lines().map(|line| line.split_once(' ').unwrap());
        Self { directory, expected: cases.map(|(name, roles)| (name.to_owned(), roles.to_owned())).collect() }
    }

    pub(crate) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(file)).unwrap()
    }

    pub(crate) fn pair(&self, name: &str) -> Result<CertifiedKey, KeyPairError> {
        key_pair(self.read(&format!("{name}.chain")).as_bytes(), self.read(&format!("{name}.pem")).as_bytes())
    }
}

/// When the cases are verified, in Unix seconds.
pub(crate) fn later() -> u64 {
    (Timestamp::now() + 2 * DAY).as_second().unsigned_abs()
}

fn shell(directory: &tempfile::TempDir, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn keys_and_chains_from_openssl_are_accepted_in_the_expected_roles() {
    let cases = Cases::make();
    let roles = |name: &str| {
        let Ok(pair) = cases.pair(name) else { return "unusable" };
        let roots = Roots::from_pem(cases.read(&format!("{name}.roots")).as_bytes());
        let verify = |purpose| roots.verify(&pair.cert[0], &pair.cert[1..], purpose, later());
        let is_server = verify(Purpose::Server).is_ok_and(|leaf| leaf.names().covers("web.test"));
        match (is_server, verify(Purpose::Client).is_ok()) {
            (true, true) => "both",
            (true, false) => "server",
            (false, true) => "client",
            (false, false) => "none",
        }
    };
    let wrong: Vec<_> = cases.expected.iter().filter(|(name, expected)| roles(name) != expected).collect();
    assert!(wrong.is_empty() && cases.expected.len() > 100, "{wrong:?}");

    for name in ["p256", "p384", "p521", "ed25519", "rsa1024", "rsa-primes3"] {
        let leaf = |key_pem| Leaf { certificate_pem: cases.read(&format!("{name}.chain")), key_pem };
        let key = PrivateKey::from_pem(cases.read(&format!("{name}.pem")).as_bytes()).unwrap();
        let ca_pem = cases.read("root.crt");
        let client = client_config(&ca_pem, Some(&leaf(key.to_labelled_pem())), &[]).unwrap();
        let served = ServingCertificate::new(&leaf(key.to_pem())).unwrap();
        let server = server_config(served, &Clients::Required { ca_pem }, &[]).unwrap();
        assert_eq!(served_chain(client, server, "web.test").map(|chain| chain.len()), Some(1), "{name}");
    }
    assert_eq!(cases.pair("encrypted").err(), Some(KeyPairError::Key(KeyError::Encrypted)));
}

/// The chain that the client accepted, if both sides completed the handshake.
fn served_chain(
    client: Arc<rustls::ClientConfig>,
    server: Arc<rustls::ServerConfig>,
    name: &'static str,
) -> Option<Vec<Vec<u8>>> {
    let client = ClientConnection::new(client, name.try_into().unwrap()).unwrap();
    let mut ends = [rustls::Connection::from(client), ServerConnection::new(server).unwrap().into()];
    for turn in 0..6 {
        let mut flight = Vec::new();
        while ends[turn % 2].wants_write() {
            ends[turn % 2].write_tls(&mut flight).unwrap();
        }
        let (mut rest, to) = (flight.as_slice(), &mut ends[1 - turn % 2]);
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets().ok()?;
        }
    }
    let chain = ends[0].peer_certificates().filter(|_| !ends[1].is_handshaking())?;
    Some(chain.iter().map(|der| der.to_vec()).collect())
}

/// A key is the same one in either form.
#[test]
fn traditional_and_pkcs8_pem_keys_parse_to_the_same_key() {
    for kind in ["rsa", "ec"] {
        let read = |form: &str| {
            let path = format!("{}/testdata/{kind}-{form}.pem", env!("CARGO_MANIFEST_DIR"));
            PrivateKey::from_pem(&std::fs::read(&path).unwrap()).unwrap().public_key_pem()
        };
        assert_eq!(read("own"), read("pkcs8"), "{kind}");
    }
    assert!(PrivateKey::from_pem(pem::encode("RSA PRIVATE KEY", &[0; 3]).as_bytes()).is_err());
    assert!(PrivateKey::from_pem(b"no key").is_err());
    assert!(
        PrivateKey::from_pem(concat!("\u{feff}", include_str!("../testdata/ec-own.pem")).as_bytes()).is_ok()
    );
}

#[test]
fn a_peer_that_lacks_the_key_of_its_certificate_is_refused() {
    let identity = Identity { client: true, ..Identity::server("web", ["web".to_owned()], []) };
    let [own, other] = [(); 2].map(|()| Leaf::self_signed(&identity, DAY, Timestamp::now()).unwrap());
    let load = |leaf: &Leaf| key_pair(leaf.certificate_pem.as_bytes(), leaf.key_pem.as_bytes()).unwrap();
    let stolen = CertifiedKey::new(load(&own).cert, load(&other).key);
    for version in rustls::ALL_VERSIONS.iter().copied() {
        let shakes = |client: &CertifiedKey, server: &CertifiedKey| {
            let [client, server] =
                [client, server].map(|pair| Arc::new(rustls::sign::SingleCertAndKey::from(pair.clone())));
            let trust = ServerTrust::new(Roots::from_pem(own.certificate_pem.as_bytes()));
            let builder = rustls::ServerConfig::builder_with_provider(provider());
            let builder = builder.with_protocol_versions(&[version]).unwrap();
            let clients = Clients::Optional { hint_pem: String::new() }.verifier().unwrap();
            let server = builder.with_client_cert_verifier(clients).with_cert_resolver(server);
            connects(&Arc::new(trust.client_config(Some(client), &[])), &Arc::new(server))
        };
        let own = load(&own);
        assert_eq!([shakes(&own, &own), shakes(&stolen, &own), shakes(&own, &stolen)], [true, false, false]);
    }
}

#[test]
fn only_a_clusters_own_ca_is_trusted_outside_its_dates() {
    let (directory, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let verified = |name: &str| {
        let (ca, _) = Authority::ensure(directory.path(), name, name, now + 9 * DAY).unwrap();
        let leaf = ca.issue(&Identity::client("jane", None), DAY, now).unwrap();
        let chain = certificates(&leaf.certificate_pem).unwrap();
        let roots = Roots::from_pem(ca.certificate_pem().as_bytes());
        roots.verify(&chain[0], &[], Purpose::Client, now.as_second().unsigned_abs()).map(drop)
    };
    assert_eq!(verified("isopod-client-ca"), Ok(()));
    assert!(verified("kubernetes").unwrap_err().to_string().contains("not yet valid"));
}

#[test]
fn many_issuers_of_one_name_end_the_search() {
    let issuer = |_| {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().clone()
    };
    let chain: Vec<_> = (0..20).map(issuer).collect();
    let verified = Roots::default().verify(&chain[0], &chain[1..], Purpose::Client, later());
    assert_eq!(verified.err(), Some(X509Error::TooComplex));
}

#[test]
fn a_ca_with_any_key_and_name_issues_certificates_and_is_renewed() {
    let curve = |name: &str| format!("ec -pkeyopt ec_paramgen_curve:{name}");
    for (key, name) in [
        (curve("P-521"), "/CN=ca"),
        (curve("P-384"), "/DC=org/DC=example/OU=a/OU=b/CN=ca"),
        ("rsa:1024".to_owned(), "/O=a+OU=b/CN=ca"),
        ("ed25519".to_owned(), "/CN=ca"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let make = format!("openssl req -newkey {key} -nodes -multivalue-rdn -subj {name} -days 30 -x509");
        shell(&directory, &format!("{make} -keyout ca.key -out ca.crt"));
        for (days, is_renewal) in [(0_u32, false), (31, true)] {
            let now = Timestamp::now() + days * DAY;
            let (ca, is_new) = Authority::ensure(directory.path(), "ca", "ca", now).unwrap();
            assert_eq!(is_new, is_renewal, "{key}");
            let leaf = ca.issue(&Identity::client("jane", None), DAY, now).unwrap();
            std::fs::write(directory.path().join("leaf.crt"), leaf.certificate_pem).unwrap();
            let verify = format!("openssl verify -check_ss_sig -attime {}", now.as_second() + 60);
            let verified = shell(&directory, &format!("{verify} -CAfile ca.crt leaf.crt"));
            assert_eq!(verified.trim(), "leaf.crt: OK", "{key}");
        }
    }
}

#[test]
fn requests_with_any_key_are_verified_and_signed_by_a_ca_with_any_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for key in ["ec -pkeyopt ec_paramgen_curve:P-521 -sha512", "rsa:1024 -sha1", "ed25519"] {
        let make = format!("openssl req -newkey {key} -nodes -subj /CN=jane");
        let request = shell(&directory, &format!("{make} -x509 -keyout key -out crt; {make} -keyout other"));
        let mut der = pem::blocks(request.as_bytes()).remove(0).der;
        assert_eq!(check_request_signature(&der), Ok(()), "{key}");
        *der.last_mut().unwrap() ^= 1;
        assert_eq!(check_request_signature(&der), Err(X509Error::BadSignature), "{key}");

        let (ca, now) = (Authority::from_files(&path("crt"), &path("key")).unwrap(), Timestamp::now());
        let signed = ca.sign_request(&request, &[RequestedUsage::Client], 3 * DAY, now).unwrap();
        let issued = ca.issue(&Identity::client("jane", None), 3 * DAY, now).unwrap().certificate_pem;
        for text in [signed, issued] {
            let (roots, chain) =
                (Roots::from_pem(ca.certificate_pem().as_bytes()), certificates(&text).unwrap());
            assert_eq!(roots.verify(&chain[0], &[], Purpose::Client, later()).err(), None, "{key}");
        }
    }
}

#[test]
fn names_in_legacy_string_types_are_read() {
    let mut params = rcgen::CertificateParams::default();
    let name = &mut params.distinguished_name;
    name.push(rcgen::DnType::CommonName, rcgen::DnValue::BmpString("jäne".try_into().unwrap()));
    name.push(rcgen::DnType::OrganizationName, rcgen::DnValue::TeletexString("a_b".try_into().unwrap()));
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let subject = Certificate::parse(certificate.der()).unwrap().subject;
    assert_eq!((subject.common_name(), subject.organizations()), ("jäne", vec!["a_b"]));
}

#[test]
fn the_admin_gets_an_rsa_key_that_is_kept_and_labelled_for_java() {
    let (directory, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let config = Config {
        directory: directory.path().to_owned(),
        node_name: "a".into(),
        server_names: Vec::new(),
        node_addresses: Vec::new(),
        service_address: [10, 43, 0, 1].into(),
        cluster_domain: "cluster.local".into(),
    };
    let has_ec_label =
        |leaf| crate::embeds_ec_key(&crate::kubeconfig("a", "b", "", "c", &Credentials::Certificate(leaf)));
    let first = ensure(&config, now).unwrap();
    assert!(has_ec_label(&first.admin) && !first.admin.has_rsa_key());
    let key = PrivateKey::generate_rsa().unwrap();
    assert!(first.clone().replace_admin_key(directory.path(), &key, now).unwrap());
    let second = ensure(&config, now).unwrap();
    assert!(second.changed.is_empty() && second.admin.has_rsa_key() && !has_ec_label(&second.admin));
    assert!(!first.clone().replace_admin_key(directory.path(), &key, now).unwrap(), "the file has changed");
    // Earlier releases, and kube-rs, load it with ring.
    let block = pem::blocks(second.admin.key_pem.as_bytes()).remove(0);
    assert!(block.label == "RSA PRIVATE KEY" && ring::signature::RsaKeyPair::from_der(&block.der).is_ok());
}

#[test]
fn the_certificate_is_chosen_by_name_then_wildcard_then_address() {
    let make = |common_name: &str, dns_name: &str, names: &[&str]| {
        let identity = Identity::server(common_name, [dns_name.to_owned()], []);
        let leaf = Leaf::self_signed(&identity, DAY, Timestamp::now()).unwrap();
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        NamedCertificate { certificate: ServingCertificate::new(&leaf).unwrap(), names }
    };
    let default = server_config(make("default", "d", &[]).certificate, &Clients::Anonymous, &[]).unwrap();
    let named = [
        make("own", "*.a.test", &[]),
        make("listed", "b.test", &["x.a.test", "192.0.2.1"]),
        make("late", "x.a.test", &[]),
    ];
    let served = |name, local: &str| {
        let client = Arc::new(ServerTrust::unverified().client_config(None, &[]));
        let chain = served_chain(client, with_sni(&default, &named, local.parse().unwrap()), name).unwrap();
        Certificate::parse(&chain[0]).unwrap().subject.common_name().to_owned()
    };
    let names = ["x.a.test", "y.a.test", "own", "z.y.a.test", "b.test", "192.0.2.9"];
    let expected = ["listed", "own", "own", "default", "default", "listed"];
    assert_eq!(names.map(|name| served(name, "::ffff:192.0.2.1")), expected);
    assert_eq!(served("192.0.2.1", "192.0.2.2"), "default");
}

#[test]
fn failed_handshakes_are_logged_at_a_bounded_rate() {
    let (log, start) = (HandshakeLog::new("test"), Instant::now());
    assert_eq!((0..100).filter_map(|_| log.admit(start)).count(), 12);
    assert_eq!(log.admit(start + Duration::from_secs(60)), Some(88));
}
