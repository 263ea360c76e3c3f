//! KMS plugins for encryption at rest, `k8s.io/kms/apis/v2`.
//!
//! Fields are documented in the published `api.proto`.
#![allow(missing_docs, reason = "names are those of api.proto, which documents them")]

use std::collections::BTreeMap;

/// Checks the plugin's health: takes a [`StatusRequest`], returns a [`StatusResponse`].
pub const STATUS: &str = "/v2.KeyManagementService/Status";
/// Takes an [`EncryptRequest`], returns an [`EncryptResponse`].
pub const ENCRYPT: &str = "/v2.KeyManagementService/Encrypt";
/// Takes a [`DecryptRequest`], returns a [`DecryptResponse`].
pub const DECRYPT: &str = "/v2.KeyManagementService/Decrypt";

#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct StatusRequest {}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct StatusResponse {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub healthz: String,
    #[prost(string, tag = "3")]
    pub key_id: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct DecryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub plaintext: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct EncryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub uid: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct EncryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    pub annotations: BTreeMap<String, Vec<u8>>,
}
