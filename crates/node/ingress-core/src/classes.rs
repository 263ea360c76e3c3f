//! Decides from IngressClasses and GatewayClasses which Ingresses and Gateways this controller serves.

use crate::claims::Sharing;
use crate::item::{Item, non_empty};
use crate::objects::ClusterObjects;
use isopod_api::view::gateway::GatewayClass;
use isopod_api::view::networking::IngressClass;
use jiff::Timestamp;
use std::sync::Arc;

pub use isopod_api::keys::{GATEWAY_CONTROLLER, INGRESS_CONTROLLER, INGRESS_MANAGER as MANAGER};

/// The name of our IngressClass and of our GatewayClass.
pub const NAME: &str = "isopod";
/// The label that has the value [`MANAGER`] on the Services and EndpointSlices that lead to the proxy.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// The legacy annotation that preceded `spec.ingressClassName`.
const OLD_NAME: &str = "kubernetes.io/ingress.class";

fn is_default(class: &Item<'_>) -> bool {
    class.annotation(IS_DEFAULT) == Some("true")
}

fn is_ours(class: &Item<'_>) -> bool {
    class.data.view::<IngressClass>().spec().controller() == INGRESS_CONTROLLER
}

/// Whether isopod's class is created as the default. That is done only if no other controller can be serving classless
/// Ingresses: there is no class and no Ingress, other than those created since the server's `start`.
#[must_use]
pub fn should_be_default(world: &ClusterObjects<'_>, start: Timestamp) -> bool {
    let older = |ingress: &Item<'_>| ingress.created() < start.as_second();
    world.ingress_classes.is_empty() && !world.ingresses.iter().any(older)
}

/// How hosts are shared unless their owner says so.
pub(crate) fn default_sharing(classes: &[Item<'_>]) -> Option<Arc<Sharing>> {
    classes.iter().filter(|class| is_ours(class)).find_map(Sharing::of)
}

pub(crate) struct IngressClasses<'a> {
    ours: Vec<&'a str>,
    /// Whether an Ingress that names no class is ours.
    default: bool,
}

impl<'a> IngressClasses<'a> {
    pub(crate) fn new(classes: &[Item<'a>]) -> Self {
        // If there are several, the newest wins, as in admission.
        let default = classes.iter().filter(|class| is_default(class));
        let default = default.max_by(|a, b| a.created().cmp(&b.created()).then(b.name().cmp(a.name())));
        Self {
            ours: classes.iter().filter(|class| is_ours(class)).map(Item::name).collect(),
            default: default.is_some_and(is_ours),
        }
    }

    pub(crate) fn has(&self, ingress: &Item<'_>) -> bool {
        let named = ingress
            .ingress_spec()
            .ingress_class_name()
            .and_then(non_empty)
            .or_else(|| ingress.annotation(OLD_NAME));
        named.map_or(self.default, |name| self.ours.contains(&name))
    }
}

pub(crate) fn is_our_gateway_class(class: &Item<'_>) -> bool {
    class.view::<GatewayClass>().spec().controller_name() == GATEWAY_CONTROLLER
}

pub(crate) fn is_our_gateway(gateway: &Item<'_>, classes: &[Item<'_>]) -> bool {
    let name = gateway.gateway_spec().gateway_class_name();
    classes.iter().any(|class| is_our_gateway_class(class) && class.name() == name)
}
