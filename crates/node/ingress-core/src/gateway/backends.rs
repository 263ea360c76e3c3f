//! Resolves the backendRefs of a route.

use super::backend_tls::{InvalidPolicy, Policies};
use super::conditions::Condition;
use super::gateways::Gateway;
use super::references::{Referrer, is_core, resolved, unresolved};
use crate::annotations::access_annotations;
use crate::endpoints::ports_of;
use crate::item::{Item, Kind, non_empty, port};
use crate::ports::Transport;
use crate::rule::{Split, Target};
use crate::table::{Backend, Builder, PortName};
use crate::tls::BackendTls;
use isopod_api::view::core::{Service, ServiceType};
use isopod_api::view::gateway::{BackendRef, RouteRule};
use std::sync::Arc;

/// Resolves the backends of one route, as one Gateway reaches them.
pub(super) struct Backends<'w, 'a> {
    pub(super) kind: Kind,
    pub(super) route: Item<'a>,
    pub(super) referrer: Referrer<'a>,
    /// The Gateway, if it accepts the route and may start TLS to the backends.
    pub(super) gateway: Option<&'w Gateway<'a>>,
    pub(super) policies: &'w mut Policies<'a>,
    pub(super) table: &'w mut Builder,
    /// The first reference that is not resolved.
    pub(super) unresolved: Option<Condition>,
}

pub(super) fn weight(reference: &BackendRef) -> u32 {
    reference.weight().map_or(1, |weight| u32::try_from(weight).unwrap_or(u32::MAX))
}

impl Backends<'_, '_> {
    /// The route's condition ResolvedRefs.
    pub(super) fn condition(self) -> Condition {
        self.unresolved.unwrap_or_else(resolved)
    }

    /// The index of a backend in the table; `None` if it must not be used.
    pub(super) fn resolve(&mut self, reference: &BackendRef) -> Option<usize> {
        match self.backend(reference) {
            Ok(backend) => backend.map(|backend| self.table.backend(backend)),
            Err(condition) => {
                self.unresolved.get_or_insert(condition);
                None
            }
        }
    }

    /// `Ok(None)` if the fault is in the policy or the Gateway, whose status reports it.
    fn backend(&mut self, reference: &BackendRef) -> Result<Option<Backend>, Condition> {
        if !is_core(reference.as_object_reference(), "Service") {
            return Err(unresolved("InvalidKind", "a backend must be a Service"));
        }
        let (namespace, name) = self.referrer.permitted("Service", reference.as_object_reference())?;
        let transport = if self.kind == Kind::UdpRoute { Transport::Udp } else { Transport::Tcp };
        let number = port(reference.port()).unwrap_or_default();
        let service = self.referrer.lookup.service(namespace, name);
        let service: &Service = service.as_deref().unwrap_or_default();
        // Whoever can write a Service could point an ExternalName at a Service that no ReferenceGrant allows.
        if service.spec().type_() == ServiceType::ExternalName {
            let text =
                format!("Service {namespace}/{name} has the type ExternalName, which routes cannot use");
            return Err(unresolved("BackendNotFound", &text));
        }
        let found = ports_of(service, transport).find(|port| port.port() == i64::from(number));
        let Some(found) = found else {
            return Err(unresolved(
                "BackendNotFound",
                &format!("Service {namespace}/{name} has no such port"),
            ));
        };
        let mut backend = Backend::new(namespace, name, PortName::Number(number));
        (backend.transport, backend.http2) = (transport, self.kind == Kind::GrpcRoute);
        let Some(gateway) = self.gateway else { return Ok(Some(backend)) };
        let policy = self.policies.find((namespace, name, non_empty(found.name())), &gateway.item);
        match (policy, &gateway.client_certificate, found.app_protocol()) {
            (Err(InvalidPolicy), ..) | (Ok(Some(_)), Err(_), _) => return Ok(None),
            (Ok(Some(tls)), Ok(certificate), _) => {
                backend.tls = Some(Arc::new(BackendTls { client_certificate: certificate.clone(), ..tls }));
            }
            (Ok(None), _, Some(protocol @ ("https" | "kubernetes.io/wss"))) => {
                let text = format!("{protocol} to Service {namespace}/{name} needs a BackendTLSPolicy");
                return Err(unresolved("UnsupportedProtocol", &text));
            }
            (Ok(None), ..) => {}
        }
        Ok(Some(backend))
    }

    /// An access annotation on the route, or on a Service that one of its rules leads to.
    pub(super) fn access_annotation(&self, rule: &RouteRule) -> Option<String> {
        let of_service = |reference: &BackendRef| {
            let namespace = non_empty(reference.namespace()).unwrap_or(self.route.namespace());
            let service = self.referrer.lookup.service(namespace, non_empty(reference.name())?)?;
            access_annotations(service.metadata()).next().map(str::to_owned)
        };
        let own = access_annotations(self.route.meta).next().map(str::to_owned);
        own.or_else(|| rule.backend_refs().iter().find_map(of_service))
    }

    /// The backends of all rules of a TLSRoute, TCPRoute or UDPRoute.
    pub(super) fn of_stream(&mut self) -> Split {
        let mut split = Split::default();
        for reference in self.route.route_spec().rules().iter().flat_map(|rule| rule.backend_refs()) {
            split.add(weight(reference), Target { backend: self.resolve(reference), ..Target::default() });
        }
        split
    }
}
