//! Fuzz target for what a joining machine reads: its token, the join bundle and the node settings. See fuzz/README.md.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_api::json;
use isopod_api::view::core::ConfigMap;
use isopod_fuzzing::{Input, Target};
use isopod_pki::shared::Bundle;

use crate::join_request::{of_kind, open_bundle};
use crate::{JoinToken, Joined, NodeSettings, Token};

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("join", |data| _ = is_accepted(data), seeds)];

/// The first byte selects the kind of message.
fn is_accepted(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let accepted = match input.below(3) {
        0 => join_token(&String::from_utf8_lossy(input.rest())),
        1 => bundle(&mut input),
        _ => node_settings(input.rest()),
    };
    accepted.is_some()
}

fn token() -> Token {
    Token::new(b"ca", "abcdef".to_owned(), "0123456789abcdef".to_owned())
}

/// An issued token round-trips, and a secret is never short.
fn join_token(text: &str) -> Option<()> {
    let token: JoinToken = text.parse().ok()?;
    match &token {
        JoinToken::Issued(_) => assert_eq!(token.expose().parse::<JoinToken>().ok().as_ref(), Some(&token)),
        JoinToken::Shared(_) => assert!(token.expose().chars().count() >= 16),
    }
    Some(())
}

/// A bundle opens only if it is unchanged, and then has the content that was encrypted.
fn bundle(input: &mut Input<'_>) -> Option<()> {
    let plain = input.piece();
    let sealed = token().seal(plain).expect("random bytes");
    let mut sent = sealed.clone();
    input.damage(&mut sent);
    let encoded = STANDARD.encode(&sent);
    let opened = open_bundle(&token(), json!({"data": {"bundle": encoded}}).view()).ok();
    let expected = serde_json::from_slice::<Bundle>(plain).ok().filter(|_| sent == sealed);
    let text = |bundle: &Bundle| serde_json::to_string(bundle).expect("JSON");
    assert_eq!(opened.as_ref().map(text), expected.as_ref().map(text));
    opened.map(drop)
}

/// Settings that a node accepts survive its restart.
fn node_settings(response: &[u8]) -> Option<()> {
    let value: isopod_api::Value = serde_json::from_slice(response).ok()?;
    let map: ConfigMap = of_kind(value)?;
    let settings = NodeSettings::read(&map).ok()?;
    let _ = settings.is_same_cluster(&map);
    let joined = Joined { node: "n".to_owned(), servers: Vec::new(), settings };
    let saved = serde_json::to_vec(&joined).expect("JSON");
    assert_eq!(serde_json::from_slice::<Joined>(&saved).ok(), Some(joined));
    Some(())
}

fn seeds() -> Vec<Vec<u8>> {
    let bundle = br#"{"settings": {"clusterCidr": "10.42.0.0/16", "serviceCidr": "10.43.0.0/16",
        "clusterDomain": "cluster.local"}, "files": {"sa.key": "k"}}"#;
    let settings =
        br#"{"metadata": {"annotations": {"serving-ca.isopod.dev/0": ""}}, "data": {"client-ca.crt": "",
        "serving-ca.crt": "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n",
        "cluster-cidr": "10.42.0.0/16,fd00::/48", "service-cluster-ip-range": "10.43.0.0/16",
        "cluster-domain": "cluster.local", "cluster-dns": "10.43.0.10"}}"#;
    vec![
        format!("\0{}", token()).into_bytes(),
        b"\0K10abc::server:0123456789abcdef".to_vec(),
        [vec![1], isopod_fuzzing::piece(bundle)].concat(),
        [&[2][..], settings].concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutated_join_messages_do_not_panic() {
        assert!(seeds().iter().all(|seed| is_accepted(seed)));
        isopod_fuzzing::run_mutations(TARGETS, "join", 4000);
    }
}
