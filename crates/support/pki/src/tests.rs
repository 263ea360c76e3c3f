//! Keys, chains and handshakes across the modules. [`compat`](crate::compat) compares many more with Go.

use crate::key::PrivateKey;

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
    assert!(
        PrivateKey::from_pem(b"-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----\n")
            .is_err()
    );
    assert!(PrivateKey::from_pem(b"no key").is_err());
}
