//! The examples of RFC 7515 (appendix A) and RFC 8037 (appendix A), and tokens and keys that must be rejected.
//!
//! etcd's token tests cover every algorithm with key files that OpenSSL generates.

use crate::key::PrivateKey;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::*;

const CLAIMS: &str = "{\"iss\":\"joe\",\r\n \"exp\":1300819380,\r\n \"http://example.com/is_root\":true}";
const PAYLOAD: &str =
    "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
const HMAC_SECRET: &str =
    "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
const RSA_MODULUS: &str = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4\
    d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS\
    -UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91\
    kzk2PAcDTW9gb54h4FRWyuXpoQ";
const RSA_SIGNATURE: &str = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2F\
    p5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_e\
    SN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywl\
    VmtVrBp0igcN_IoypGlUPQGe77Rw";
const P256_SIGNATURE: &str =
    "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
const ED25519_TOKEN: &str = "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc.\
    hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg";

fn p256_jwk() -> Value {
    json!({"kty": "EC", "crv": "P-256", "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
        "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"})
}

/// RFC 7515 A.2 and A.3, and RFC 8037 A.4.
fn public_key_examples() -> [(Algorithm, Value, String); 3] {
    let rsa = json!({"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"});
    let ed25519 = json!({"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"});
    [
        (Algorithm::Rs256, rsa, format!("eyJhbGciOiJSUzI1NiJ9.{PAYLOAD}.{RSA_SIGNATURE}")),
        (Algorithm::Es256, p256_jwk(), format!("eyJhbGciOiJFUzI1NiJ9.{PAYLOAD}.{P256_SIGNATURE}")),
        (Algorithm::EdDsa, ed25519, ED25519_TOKEN.to_owned()),
    ]
}

fn import(jwk: &Value) -> VerifyingKey {
    parse_key_set(&json!({"keys": [jwk]})).remove(0).key
}

fn export(key: &VerifyingKey) -> Value {
    key.jwk_members().into_iter().collect()
}

fn secret() -> SigningKey {
    SigningKey::from_secret(Algorithm::Hs256, &URL_SAFE_NO_PAD.decode(HMAC_SECRET).unwrap()).unwrap()
}

/// The algorithms with which `key` accepts `token`.
fn accepted(token: &str, key: &VerifyingKey) -> Vec<Algorithm> {
    let Ok(jws) = Jws::parse(token) else { return Vec::new() };
    Algorithm::ALL.into_iter().filter(|algorithm| jws.verify(key, *algorithm)).collect()
}

#[test]
fn hmac_example_is_reproduced() {
    let token = sign(&secret(), "{\"typ\":\"JWT\",\r\n \"alg\":\"HS256\"}", CLAIMS).unwrap();
    let (header, signature) =
        ("eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9", "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk");
    assert_eq!(token, format!("{header}.{PAYLOAD}.{signature}"));
    assert_eq!(accepted(&token, secret().verifying_key()), [Algorithm::Hs256]);
    assert_eq!(Jws::parse(&token).unwrap().payload().unwrap(), CLAIMS.as_bytes());
    assert_eq!(unverified_payload(&token).unwrap(), CLAIMS.as_bytes());
}

#[test]
fn public_key_examples_verify_only_with_their_key_and_algorithm() {
    for (algorithm, _, token) in public_key_examples() {
        for (key_algorithm, jwk, _) in public_key_examples() {
            let expected = Vec::from_iter((key_algorithm == algorithm).then_some(algorithm));
            assert_eq!(accepted(&token, &import(&jwk)), expected);
        }
    }
}

#[test]
fn changing_any_character_invalidates_a_token() {
    for (_, jwk, token) in public_key_examples() {
        let key = import(&jwk);
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "A" { "B" } else { "A" });
            assert_eq!(accepted(&changed, &key), [], "{changed}");
        }
    }
}

#[test]
fn the_header_cannot_select_a_weaker_check() {
    let public = import(&p256_jwk());
    // RFC 7515 A.5.
    let unsecured = format!("eyJhbGciOiJub25lIn0.{PAYLOAD}.");
    assert_eq!(accepted(&unsecured, &public), []);
    let public_as_secret = SigningKey::from_secret(Algorithm::Hs256, &public.to_spki().unwrap()).unwrap();
    assert_eq!(accepted(&sign(&public_as_secret, r#"{"alg":"HS256"}"#, CLAIMS).unwrap(), &public), []);
    for header in [r#"{"alg":"HS256","crit":["x"]}"#, r#"{"alg":"HS384"}"#, r#"{"alg":"hs256"}"#, "{}", "[]"]
    {
        assert_eq!(
            accepted(&sign(&secret(), header, CLAIMS).unwrap(), secret().verifying_key()),
            [],
            "{header}"
        );
    }
}

#[test]
fn malformed_tokens_are_rejected() {
    for (token, error) in [
        ("", ParseError::PartCount),
        ("e30.e30", ParseError::PartCount),
        ("e30.e30.e30.", ParseError::PartCount),
        ("e30=.e30.", ParseError::Base64),
        ("e30.e30.+/", ParseError::Base64),
        ("..", ParseError::Header),
        (&"a".repeat(TOKEN_BYTES_MAX + 1), ParseError::TooLong),
    ] {
        assert_eq!(Jws::parse(token).err(), Some(error), "{token}");
    }
}

#[test]
fn a_token_without_a_key_id_matches_every_key() {
    let matches = |header| Jws::parse(&sign(&secret(), header, "").unwrap()).unwrap().matches_key_id("a");
    assert_eq!(
        [r#"{"kid":"a"}"#, r#"{"kid":""}"#, "{}", r#"{"kid":"b"}"#].map(matches),
        [true, true, true, false]
    );
}

#[test]
fn public_keys_round_trip_through_spki_and_jwk() {
    for (_, jwk, _) in public_key_examples() {
        assert_eq!(export(&VerifyingKey::from_spki(&import(&jwk).to_spki().unwrap()).unwrap()), jwk);
    }
    let pem = "-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEf83OJ3D2xF1Bg8vub9tLe1gHMzV7\n\
        6e8Tus9uPHvRVEXH8UTNG72bfocs3+257rn0s2ldbqkLJK2KRiMohYjlrQ==\n-----END PUBLIC KEY-----\n";
    assert_eq!(export(&VerifyingKey::from_pem(pem.as_bytes()).unwrap()), p256_jwk());
    assert!(matches!(VerifyingKey::from_pem(b"text"), Err(KeyError::Pem)));
    assert!(matches!(VerifyingKey::from_spki(b"text"), Err(KeyError::Der(_))));
}

#[test]
fn secrets_are_never_exported() {
    assert!(secret().verifying_key().jwk_members().is_empty());
    assert_eq!(secret().verifying_key().to_spki(), None);
}

#[test]
fn unusable_members_of_a_key_set_are_skipped() {
    let with = |name: &str, value: &str| {
        let mut jwk = p256_jwk();
        jwk[name] = json!(value);
        jwk
    };
    let set = json!({"keys": [with("use", "enc"), with("crv", "P-384"), with("crv", "P-521"), with("x", "AQAB"),
        {"kty": "oct", "k": HMAC_SECRET}, 7, with("kid", "usable")]});
    assert_eq!(parse_key_set(&set).into_iter().map(|jwk| jwk.id).collect::<Vec<_>>(), ["usable"]);
    assert!(parse_key_set(&json!([])).is_empty());
}

#[test]
fn ec_private_keys_load_only_for_their_curve() {
    let curves: [(&[u8], _); 3] = [
        (&[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7], Algorithm::Es256),
        (&[0x2b, 0x81, 4, 0, 0x22], Algorithm::Es384),
        (&[0x2b, 0x81, 4, 0, 0x23], Algorithm::Es512),
    ];
    for (oid, algorithm) in curves {
        // SEC1 with the private key 0x0707.
        let length = oid.len() as u8;
        let mut der = vec![0x30, length + 11, 2, 1, 1, 4, 2, 7, 7, 0xa0, length + 2, 6, length];
        der.extend_from_slice(oid);
        let load = |algorithm| SigningKey::from_key(algorithm, PrivateKey::from_der(&der).unwrap());
        for other in Algorithm::ALL {
            assert_eq!(load(other).is_ok(), other == algorithm, "{other}");
        }
        let key = load(algorithm).unwrap();
        let token = sign(&key, &json!({"alg": algorithm.name()}).to_string(), CLAIMS).unwrap();
        assert_eq!(accepted(&token, &import(&export(key.verifying_key()))), [algorithm]);
    }
}
