//! An API object of any kind.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::gateway::{Gateway, GatewaySpec, Route, RouteSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::networking::{Ingress, IngressSpec};

/// The kinds for which the controller writes a status or events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// `networking.k8s.io` Ingress.
    Ingress,
    /// `networking.k8s.io` IngressClass.
    IngressClass,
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
            Self::IngressClass => "IngressClass",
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
    /// The object, of which only the other fields are read.
    pub data: &'a Value,
}

/// The order that resolves conflicts: the older object first, then by name.
pub(crate) type Precedence = (i64, String);

/// The namespace of the object that has a precedence.
pub(crate) fn namespace((_, key): &Precedence) -> &str {
    key.split('/').next().unwrap_or_default()
}

impl<'a> Item<'a> {
    /// The item of a whole object.
    #[must_use]
    pub fn of(object: &'a Value) -> Self {
        Self { meta: object.metadata(), data: object }
    }

    pub(crate) fn name(&self) -> &'a str {
        self.meta.name()
    }

    pub(crate) fn namespace(&self) -> &'a str {
        self.meta.namespace()
    }

    pub(crate) fn generation(&self) -> i64 {
        self.meta.generation()
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&'a str> {
        self.meta.annotations().get(name)
    }

    pub(crate) fn created(&self) -> i64 {
        self.meta.creation_timestamp().get().map_or(i64::MAX, |time| time.as_second())
    }

    pub(crate) fn age(&self) -> Precedence {
        (self.created(), format!("{}/{}", self.namespace(), self.name()))
    }

    /// The `spec` of an Ingress.
    pub(crate) fn ingress_spec(&self) -> &'a IngressSpec {
        self.data.view::<Ingress>().spec()
    }

    /// The object as a kind of the Gateway API.
    pub(crate) fn view<T: View>(&self) -> &'a T {
        self.data.view()
    }

    /// The `spec` of a Gateway.
    pub(crate) fn gateway_spec(&self) -> &'a GatewaySpec {
        self.view::<Gateway>().spec()
    }

    /// The `spec` of a route of any kind.
    pub(crate) fn route_spec(&self) -> &'a RouteSpec {
        self.view::<Route>().spec()
    }
}

/// An absent string and an empty one are the same to the API.
pub(crate) fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// A port number.
pub(crate) fn port(number: Option<i64>) -> Option<u16> {
    u16::try_from(number?).ok().filter(|port| *port > 0)
}
