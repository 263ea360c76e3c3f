//! Self-contained kubeconfig files, with the server address, CA and credentials embedded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::key::PrivateKey;
use crate::leaf::Leaf;

/// The client credentials in a kubeconfig.
pub enum Credentials<'a> {
    /// By a client certificate.
    Certificate(&'a Leaf),
    /// By a bearer token.
    Token(&'a str),
}

/// A kubeconfig (YAML) with one cluster, one user and one context, all named `name`.
pub fn kubeconfig(
    name: &str,
    server: &str,
    authority_pem: &str,
    user: &str,
    credentials: &Credentials<'_>,
) -> String {
    let credentials = match credentials {
        Credentials::Certificate(leaf) => format!(
            "    client-certificate-data: {}\n    client-key-data: {}\n",
            STANDARD.encode(&leaf.certificate_pem),
            STANDARD.encode(labelled(&leaf.key_pem))
        ),
        Credentials::Token(token) => format!("    token: {}\n", quoted(token)),
    };
    let (name, server, user) = (quoted(name), quoted(server), quoted(user));
    let authority = STANDARD.encode(authority_pem);
    format!(
        "apiVersion: v1\nkind: Config\nclusters:\n- name: {name}\n  cluster:\n    server: {server}\n    \
         certificate-authority-data: {authority}\nusers:\n- name: {user}\n  user:\n{credentials}contexts:\n- name: \
         {name}\n  context:\n    cluster: {name}\n    user: {user}\ncurrent-context: {name}\n"
    )
}

/// Whether a text that [`kubeconfig`] returned has a client key on an elliptic curve.
pub fn embeds_ec_key(text: &str) -> bool {
    let encoded = text.lines().find_map(|line| line.trim_start().strip_prefix("client-key-data: "));
    let key = encoded.and_then(|encoded| STANDARD.decode(encoded).ok());
    key.is_some_and(|key| key.starts_with(b"-----BEGIN EC "))
}

/// Java clients take a key for RSA unless its label names its type.
fn labelled(key_pem: &str) -> String {
    PrivateKey::from_pem(key_pem.as_bytes()).map_or_else(|_| key_pem.to_owned(), |key| key.to_labelled_pem())
}

/// A JSON string is a YAML string.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
