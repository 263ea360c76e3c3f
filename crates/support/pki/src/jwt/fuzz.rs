//! Fuzz target for tokens and the public keys that verify them. See fuzz/README.md.

use crate::key::{Curve, PublicKey};
use isopod_fuzzing::{Input, Target, piece};
use serde_json::{Value, json};

use crate::jwt::{Algorithm, Jws, SigningKey, VerifyingKey, parse_key_set, sign, unverified_payload};

/// All fuzz targets of this module.
pub const TARGETS: &[Target] = &[("tokens", tokens, seeds)];

fn secret(secret: &[u8]) -> SigningKey {
    SigningKey::from_secret(Algorithm::Hs256, secret).expect("an HMAC")
}

/// Signs a header and a payload, damages the token, and reads the rest of the input as public keys.
fn tokens(data: &[u8]) {
    let mut input = Input::new(data);
    let (header, payload) = (String::from_utf8_lossy(input.piece()), String::from_utf8_lossy(input.piece()));
    let key = secret(b"secret");
    let signed = sign(&key, &header, &payload).expect("a token");
    let mut token = signed.clone().into_bytes();
    input.damage(&mut token);
    let token = String::from_utf8_lossy(&token);
    let other_keys = public_keys(input.rest());
    let Ok(jws) = Jws::parse(&token) else { return };
    assert_eq!(jws.payload().ok(), unverified_payload(&token).ok());
    let header: Value = serde_json::from_str(&header).unwrap_or_default();
    let is_valid = token == signed && header["alg"] == "HS256" && header.get("crit").is_none();
    for algorithm in Algorithm::ALL {
        let is_verified = jws.verify(key.verifying_key(), algorithm);
        assert_eq!(is_verified, is_valid && algorithm == Algorithm::Hs256, "{token}");
        assert!(!jws.verify(secret(b"other").verifying_key(), algorithm), "{token}");
        assert!(!other_keys.iter().any(|other| jws.verify(other, algorithm)), "{token}");
    }
}

/// Reads a JWK set, DER or PEM. Every key survives export and import.
fn public_keys(bytes: &[u8]) -> Vec<VerifyingKey> {
    let set = parse_key_set(&serde_json::from_slice(bytes).unwrap_or_default());
    let mut keys: Vec<VerifyingKey> = set.into_iter().map(|jwk| jwk.key).collect();
    keys.extend(VerifyingKey::from_spki(bytes).ok());
    keys.extend(VerifyingKey::from_pem(bytes).ok());
    for key in &keys {
        let members: Value = key.jwk_members().into_iter().collect();
        let imported = parse_key_set(&json!({"keys": [members]})).pop().expect("an exported key");
        assert_eq!(imported.key.jwk_members(), key.jwk_members());
        let spki = key.to_spki().expect("a public key");
        if let Ok(imported) = VerifyingKey::from_spki(&spki) {
            assert_eq!(imported.to_spki(), Some(spki));
        }
    }
    keys
}

fn seeds() -> Vec<Vec<u8>> {
    let coordinate = "A".repeat(43);
    let set = json!({"keys": [
        {"kty": "RSA", "use": "sig", "kid": "a", "n": "ofgWCuLj", "e": "AQAB"},
        {"kty": "EC", "crv": "P-256", "x": coordinate, "y": coordinate},
        {"kty": "OKP", "crv": "Ed25519", "x": coordinate},
    ]});
    let seeds = [
        (r#"{"alg":"HS256","kid":"a"}"#, vec![]),
        (r#"{"alg":"HS256"}"#, vec![3, 70, 0, 2]),
        (r#"{"alg":"HS256","crit":["b64"]}"#, [&[0], set.to_string().as_bytes()].concat()),
        (r#"{"alg":"RS256"}"#, [vec![0], PublicKey::rsa(&[0x81; 256], &[1, 0, 1]).to_spki()].concat()),
        (r#"{"alg":"ES256"}"#, [vec![0], PublicKey::Ecdsa(Curve::P256, vec![4; 65]).to_spki()].concat()),
        (r#"{"alg":"none"}"#, [vec![0], PublicKey::Ed25519(vec![1; 32]).to_spki()].concat()),
    ];
    seeds.map(|(header, rest)| [piece(header.as_bytes()), piece(br#"{"sub":"ann"}"#), rest].concat()).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzzed_tokens_do_not_panic() {
        isopod_fuzzing::run_mutations(super::TARGETS, "tokens", 3000);
    }
}
