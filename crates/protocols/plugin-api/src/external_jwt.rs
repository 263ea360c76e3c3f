//! External signers of service account tokens, `k8s.io/externaljwt/apis/v1`.
//!
//! Fields are documented in the published `api.proto`.
#![allow(missing_docs, reason = "names are those of api.proto, which documents them")]

/// Takes a [`SignJwtRequest`], returns a [`SignJwtResponse`].
pub const SIGN: &str = "/v1.ExternalJWTSigner/Sign";
/// Takes an [`EmptyRequest`], returns a [`FetchKeysResponse`].
pub const FETCH_KEYS: &str = "/v1.ExternalJWTSigner/FetchKeys";
/// Takes an [`EmptyRequest`], returns a [`MetadataResponse`].
pub const METADATA: &str = "/v1.ExternalJWTSigner/Metadata";

/// `FetchKeysRequest` and `MetadataRequest`.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct EmptyRequest {}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct SignJwtRequest {
    #[prost(string, tag = "1")]
    pub claims: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct SignJwtResponse {
    #[prost(string, tag = "1")]
    pub header: String,
    #[prost(string, tag = "2")]
    pub signature: String,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct FetchKeysResponse {
    #[prost(message, repeated, tag = "1")]
    pub keys: Vec<Key>,
    #[prost(message, optional, tag = "2")]
    pub data_timestamp: Option<Timestamp>,
    #[prost(int64, tag = "3")]
    pub refresh_hint_seconds: i64,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Key {
    #[prost(string, tag = "1")]
    pub key_id: String,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub exclude_from_oidc_discovery: bool,
}

/// `google.protobuf.Timestamp`.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Timestamp {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct MetadataResponse {
    #[prost(int64, tag = "1")]
    pub max_token_expiration_seconds: i64,
}
