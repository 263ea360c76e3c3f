//! A mock external signer of service account tokens, whose keys and responses a test can change.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use isopod_plugin_api::external_jwt::{self as api, FetchKeysResponse, MetadataResponse, SignJwtResponse};
use prost::Message;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use tonic::Status;

use crate::plugin::{PluginServer, serve_plugin};

/// What precedes the point in the SubjectPublicKeyInfo of a P-256 key.
const SPKI_HEADER: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// An ES256 key.
pub struct SignerKey {
    /// Whether OIDC discovery must leave it out.
    pub is_excluded: bool,
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl SignerKey {
    /// Generates a key.
    ///
    /// # Panics
    /// If there is no randomness.
    pub fn new(id: &'static str) -> SignerKey {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let der = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("randomness");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, der.as_ref(), &random).expect("a generated key");
        SignerKey { is_excluded: false, id, pair }
    }
}

/// What the signer responds with.
pub struct SignerState {
    /// The last one signs.
    pub keys: Vec<SignerKey>,
    /// The longest lifetime of a token.
    pub token_seconds_max: i64,
    /// When to fetch the keys again.
    pub refresh_hint_seconds: i64,
    /// Replaces the JSON of a token's header.
    pub header: Option<String>,
    /// Whether every call fails.
    pub fails: bool,
    /// The calls of `FetchKeys` so far.
    pub fetches: usize,
}

impl SignerState {
    fn respond(&mut self, call: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
        self.fetches += usize::from(call == api::FETCH_KEYS);
        match call {
            _ if self.fails => Err(Status::internal("failed on request")),
            api::METADATA => {
                Ok(MetadataResponse { max_token_expiration_seconds: self.token_seconds_max }.encode_to_vec())
            }
            api::FETCH_KEYS => {
                let public = |key: &SignerKey| api::Key {
                    key_id: key.id.to_owned(),
                    key: [SPKI_HEADER, key.pair.public_key().as_ref()].concat(),
                    exclude_from_oidc_discovery: key.is_excluded,
                };
                let response = FetchKeysResponse {
                    keys: self.keys.iter().map(public).collect(),
                    data_timestamp: Some(api::Timestamp { seconds: 1000, nanos: 0 }),
                    refresh_hint_seconds: self.refresh_hint_seconds,
                };
                Ok(response.encode_to_vec())
            }
            api::SIGN => {
                let claims = api::SignJwtRequest::decode(message).expect("a request").claims;
                let key = self.keys.last().expect("a key");
                let own = || format!(r#"{{"alg":"ES256","kid":"{}","typ":"JWT"}}"#, key.id);
                let header = URL_SAFE_NO_PAD.encode(self.header.clone().unwrap_or_else(own));
                let signature = key.pair.sign(&SystemRandom::new(), format!("{header}.{claims}").as_bytes());
                let signature = URL_SAFE_NO_PAD.encode(signature.expect("randomness"));
                Ok(SignJwtResponse { header, signature }.encode_to_vec())
            }
            other => Err(Status::unimplemented(other)),
        }
    }
}

/// A running signer; it ends when this is dropped.
pub struct TokenSigner {
    state: Arc<Mutex<SignerState>>,
    _server: PluginServer,
}

impl TokenSigner {
    /// Serves on a new socket at `path`, with the key `first`, for tokens of up to two hours.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn start(path: &Path) -> std::io::Result<TokenSigner> {
        let state = Arc::new(Mutex::new(SignerState {
            keys: vec![SignerKey::new("first")],
            token_seconds_max: 7200,
            refresh_hint_seconds: 1800,
            header: None,
            fails: false,
            fetches: 0,
        }));
        let shared = Arc::clone(&state);
        let server = serve_plugin(
            path,
            Arc::new(move |call, message| {
                let response = shared.lock().expect("no panic").respond(&call, &message);
                Box::pin(async move { response })
            }),
        )?;
        Ok(TokenSigner { state, _server: server })
    }

    /// Reads or changes its responses.
    ///
    /// # Panics
    /// If a call has panicked.
    pub fn state(&self) -> MutexGuard<'_, SignerState> {
        self.state.lock().expect("no panic")
    }
}
