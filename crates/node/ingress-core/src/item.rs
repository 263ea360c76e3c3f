//! An API object with typed metadata and the rest as JSON.
//!
//! Typed structs for a dozen kinds, half of them CRDs that are installed later, would add code that is used only once.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

/// The kinds whose status the controller writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `networking.k8s.io` Ingress.
    Ingress,
    /// GatewayClass.
    GatewayClass,
    /// Gateway.
    Gateway,
    /// HTTPRoute.
    HttpRoute,
    /// GRPCRoute.
    GrpcRoute,
    /// TLSRoute.
    TlsRoute,
    /// TCPRoute.
    TcpRoute,
    /// UDPRoute.
    UdpRoute,
    /// ListenerSet.
    ListenerSet,
    /// BackendTLSPolicy.
    BackendTlsPolicy,
}

impl Kind {
    /// Its name in the API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ingress => "Ingress",
            Self::GatewayClass => "GatewayClass",
            Self::Gateway => "Gateway",
            Self::HttpRoute => "HTTPRoute",
            Self::GrpcRoute => "GRPCRoute",
            Self::TlsRoute => "TLSRoute",
            Self::TcpRoute => "TCPRoute",
            Self::UdpRoute => "UDPRoute",
            Self::ListenerSet => "ListenerSet",
            Self::BackendTlsPolicy => "BackendTLSPolicy",
        }
    }
}

/// An object.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    /// Its metadata.
    pub meta: &'a ObjectMeta,
    /// All other fields.
    pub data: &'a Value,
}

/// The order that resolves conflicts: the older object first, then by name.
pub(crate) type Precedence = (i64, String);

/// The namespace of the object that has a precedence.
pub(crate) fn namespace((_, key): &Precedence) -> &str {
    key.split('/').next().unwrap_or_default()
}

impl<'a> Item<'a> {
    pub(crate) fn name(&self) -> &'a str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn namespace(&self) -> &'a str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn generation(&self) -> i64 {
        self.meta.generation.unwrap_or_default()
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&'a str> {
        self.meta.annotations.as_ref()?.get(name).map(String::as_str)
    }

    pub(crate) fn created(&self) -> i64 {
        self.meta.creation_timestamp.as_ref().map_or(i64::MAX, |time: &_| seconds(time.0))
    }

    pub(crate) fn age(&self) -> Precedence {
        (self.created(), format!("{}/{}", self.namespace(), self.name()))
    }

    pub(crate) fn spec(&self) -> &'a Value {
        &self.data["spec"]
    }
}

fn seconds(time: Timestamp) -> i64 {
    time.as_second()
}

/// A text field; an absent one and an empty one are the same to the API.
pub(crate) fn text<'v>(value: &'v Value, field: &str) -> Option<&'v str> {
    value.get(field)?.as_str().filter(|text| !text.is_empty())
}

/// A list field; empty where it is absent.
pub(crate) fn list<'v>(value: &'v Value, field: &str) -> &'v [Value] {
    value.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A port number.
pub(crate) fn port(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0)
}
