//! GatewayClasses: where their Gateways are served, and which features they have.

use super::conditions::{Condition, changed, merged};
use super::dedicated::ServiceType;
use crate::item::{Item, Kind};
use crate::objects::Status;
use isopod_api::keys::SERVICE_TYPE;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{GatewayClass, GatewayClassStatus, SupportedFeature};
use jiff::Timestamp;

/// The features of all classes, by the names of the conformance suite.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule \
    GRPCRouteRequestHeaderModifier Gateway GatewayAddressEmpty GatewayBackendClientCertificate \
    GatewayFrontendClientCertificateValidation GatewayFrontendClientCertificateValidationInsecureFallback \
    GatewayPort8080 HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendRequestRedirect HTTPRouteBackendTimeout \
    HTTPRouteBackendURLRewrite HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite \
    HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite \
    HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors \
    HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification \
    HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate \
    UDPRoute";

/// The features whose fields only the experimental CRDs have.
const EXPERIMENTAL_FEATURES: &str =
    "HTTPRouteRetry HTTPRouteRetryBackendTimeout HTTPRouteRetryConnectionError";

/// The features that need addresses of a Gateway's own.
const DEDICATED_FEATURES: &str = "GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests \
    GatewayInfrastructurePropagation GatewayStaticAddresses";

/// The type of the Service that each Gateway of a class gets; `None` if they use the shared ports.
pub(super) fn service_type(class: &Item<'_>) -> Result<Option<ServiceType>, Condition> {
    match class.annotation(SERVICE_TYPE) {
        None => Ok(None),
        Some("ClusterIP") => Ok(Some(ServiceType::ClusterIp)),
        Some("LoadBalancer") => Ok(Some(ServiceType::LoadBalancer)),
        Some(other) => {
            let text =
                format!("the class's annotation {SERVICE_TYPE} is {other:?}, not ClusterIP or LoadBalancer");
            Err(Condition::no("Accepted", "InvalidParameters", &text))
        }
    }
}

pub(super) fn status(class: &Item<'_>, is_experimental: bool, now: Timestamp) -> Option<Status> {
    let service_type = service_type(class);
    let mut features: Vec<_> = FEATURES.split(' ').collect();
    if matches!(service_type, Ok(Some(_))) {
        features.extend(DEDICATED_FEATURES.split(' '));
    }
    if is_experimental {
        features.extend(EXPERIMENTAL_FEATURES.split(' '));
    }
    features.sort_unstable();
    let object: &GatewayClass = class.view();
    let accepted = match service_type {
        _ if object.spec().parameters_ref().is_set() => {
            Condition::no("Accepted", "InvalidParameters", "parametersRef is not supported")
        }
        Err(invalid) => invalid,
        Ok(_) => Condition::yes("Accepted", "Accepted", "served by isopod"),
    };
    let feature = |name: &&str| SupportedFeature::default().with(SupportedFeature::NAME, *name);
    let mut status = object.status().clone();
    status
        .set(
            GatewayClassStatus::CONDITIONS,
            merged(object.status().conditions(), &[accepted], &[], class.generation(), now),
        )
        .set(GatewayClassStatus::SUPPORTED_FEATURES, Vec::from_iter(features.iter().map(feature)));
    changed(Kind::GatewayClass, class, status.into_json())
}
