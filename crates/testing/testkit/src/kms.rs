//! A mock KMS plugin for encryption at rest, with fault injection.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use isopod_plugin_api::kms::{
    DECRYPT, DecryptRequest, DecryptResponse, ENCRYPT, EncryptRequest, EncryptResponse, STATUS,
    StatusResponse,
};
use prost::Message;
use tokio::sync::watch;
use tonic::Status;

use crate::plugin::{PluginServer, serve_plugin};

/// How the plugin behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KmsBehaviour {
    /// It does its work.
    Well,
    /// It answers nobody until its manner changes.
    Hangs,
    /// Its answers are no messages.
    Garbage,
    /// It refuses everything.
    Fails,
}

/// A running plugin; it ends when this is dropped.
pub struct KmsPlugin {
    /// How it behaves.
    pub manner: watch::Sender<KmsBehaviour>,
    /// The key that it encrypts with.
    pub key: watch::Sender<&'static str>,
    _server: PluginServer,
}

/// What it notes beside each thing that it encrypts, and wants to see again.
const ANNOTATION: (&str, &[u8]) = ("version.example.com", b"1");

fn xor_with_key(key: &str, bytes: &[u8]) -> Vec<u8> {
    let key = key.bytes().cycle();
    bytes.iter().zip(key).map(|(byte, key)| byte ^ key ^ 0x5a).collect()
}

fn answer(key: &str, call: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
    let bad = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
    let note = BTreeMap::from([(ANNOTATION.0.to_owned(), ANNOTATION.1.to_vec())]);
    match call {
        STATUS => {
            let (version, healthz) = ("v2".to_owned(), "ok".to_owned());
            Ok(StatusResponse { version, healthz, key_id: key.to_owned() }.encode_to_vec())
        }
        ENCRYPT => {
            let ciphertext = xor_with_key(key, &EncryptRequest::decode(message).map_err(bad)?.plaintext);
            Ok(EncryptResponse { ciphertext, key_id: key.to_owned(), annotations: note }.encode_to_vec())
        }
        DECRYPT => {
            let asked = DecryptRequest::decode(message).map_err(bad)?;
            if asked.annotations != note {
                return Err(Status::invalid_argument("it did not encrypt this"));
            }
            Ok(DecryptResponse { plaintext: xor_with_key(&asked.key_id, &asked.ciphertext) }.encode_to_vec())
        }
        other => Err(Status::unimplemented(other)),
    }
}

impl KmsPlugin {
    /// Serves on a new socket at `path`.
    ///
    /// # Errors
    /// When there can be no socket.
    pub fn start(path: &Path) -> std::io::Result<KmsPlugin> {
        let (manner, manner_receiver) = watch::channel(KmsBehaviour::Well);
        let (key, chosen) = watch::channel("key-1");
        let server = serve_plugin(
            path,
            Arc::new(move |call, message| {
                let (mut manner_receiver, chosen) = (manner_receiver.clone(), chosen.clone());
                Box::pin(async move {
                    let manner = manner_receiver.wait_for(|manner| *manner != KmsBehaviour::Hangs).await;
                    let manner = *manner.map_err(|_| Status::cancelled("it ends"))?;
                    match manner {
                        KmsBehaviour::Garbage => Ok(vec![0xff; 7]),
                        KmsBehaviour::Fails => Err(Status::internal("it fails")),
                        KmsBehaviour::Well | KmsBehaviour::Hangs => answer(*chosen.borrow(), &call, &message),
                    }
                })
            }),
        )?;
        Ok(KmsPlugin { manner, key, _server: server })
    }
}
