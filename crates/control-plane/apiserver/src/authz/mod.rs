//! Authorization.
//!
//! Authorizers run in upstream's order: `system:masters`, Node, RBAC. A request that none allows is denied. An
//! `AuthorizationConfiguration` can add webhooks to the chain.

pub(crate) mod attributes;
mod conditions;
mod configured;
mod ingress_node;
mod masters;
mod node;
mod rbac;
mod review_selectors;
mod review_spec;
mod reviews;
mod rules_review;
mod settings;
mod webhook;

use std::sync::Arc;

use configured::AuthorizerChain;
pub use configured::{Configuration, Error};
pub use rbac::Rbac;

use crate::layers::{Authorizer, Objects, VirtualResource};

/// Authorization configuration.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The authorizers that follow `system:masters`, in order; `None` means Node and RBAC.
    pub configuration: Option<Arc<Configuration>>,
}

/// A server's authorizers, and the components that share their RBAC index.
pub struct Authorization {
    /// The authorizer chain, in order.
    pub authorizers: Vec<Arc<dyn Authorizer>>,
    /// The RBAC authorizer.
    pub rbac: Arc<Rbac>,
    /// The access review and rules review endpoints.
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
}

/// Builds the authorizers. `objects` reads roles, bindings and pods.
pub fn authorization(config: &Config, objects: &Arc<dyn Objects>) -> Authorization {
    let rbac = Arc::new(Rbac::new(objects.clone()));
    let node = node::Node::new(objects.clone());
    let mut authorizers: Vec<Arc<dyn Authorizer>> = vec![Arc::new(masters::Masters)];
    match &config.configuration {
        None => authorizers.extend([Arc::new(node) as Arc<dyn Authorizer>, rbac.clone()]),
        Some(configuration) => authorizers.push(Arc::new(AuthorizerChain {
            configuration: configuration.clone(),
            node,
            rbac: rbac.clone(),
            objects: objects.clone(),
        })),
    }
    let mut virtual_resources = reviews::all(&authorizers);
    virtual_resources.push(Arc::new(rules_review::SelfSubjectRulesReview::new(
        rbac.clone(),
        config.configuration.clone(),
    )));
    Authorization { authorizers, rbac, virtual_resources }
}

/// Builds the authorizer chain, in order.
pub fn layers(config: &Config, objects: &Arc<dyn Objects>) -> Vec<Arc<dyn Authorizer>> {
    authorization(config, objects).authorizers
}
