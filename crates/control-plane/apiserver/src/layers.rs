//! The pluggable layers of the request pipeline, and their traits.
//!
//! The order is fixed (see [`Layers`]): authenticate → classify and queue → authorize → decode → mutate → prepare →
//! validate → validate (admission) → one store transaction → respond. Authenticators and authorizers are chains in
//! which the first with an opinion decides.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use isopod_api::Value;
use isopod_api::identity::UserInfo;
use isopod_api::status::Status;
pub use isopod_apiserver_core::admission::{AdmissionPhase, Operation};
use isopod_apiserver_core::admission::{Criteria, NamespaceMatch, Reinvocation, Request, Target};
pub use isopod_apiserver_core::verb::Verb;
use rustls::pki_types::CertificateDer;

pub use crate::loopback::Loopback;
pub use crate::objects::{Candidates, Objects, Search};
use crate::registry::versions::Versions;

/// The client's certificate chain, leaf first, already verified against the client CA by the TLS layer;
/// empty without TLS or without a client certificate. Set as a request extension by the connection.
#[derive(Debug, Clone, Default)]
pub struct PeerCertificates(pub Arc<[CertificateDer<'static>]>);

/// Why credentials were refused; the text goes to the log only, never to the client.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct AuthenticationError {
    /// The reason.
    pub message: String,
    /// An audit annotation about the credentials.
    pub annotation: Option<(&'static str, String)>,
}

impl AuthenticationError {
    /// An error without an audit annotation.
    pub fn new(message: String) -> Self {
        Self { message, annotation: None }
    }
}

/// The result of successful authentication.
#[derive(Debug, Clone)]
pub struct Authenticated {
    /// The user.
    pub user: UserInfo,
    /// Audit annotations about the credentials.
    pub annotations: Vec<(&'static str, String)>,
    /// A warning for the client about the credentials.
    pub warning: Option<&'static str>,
}

impl From<UserInfo> for Authenticated {
    fn from(user: UserInfo) -> Self {
        Authenticated { user, annotations: Vec::new(), warning: None }
    }
}

/// Turns credentials into an identity.
#[async_trait]
pub trait Authenticator: Send + Sync {
    /// Name for logs and metrics, such as `x509` or `serviceaccount`.
    fn name(&self) -> &'static str;
    /// `None` if the request carries no credentials of this sort; an error if it carries bad ones. The
    /// other authenticators are asked in both cases.
    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        peer: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError>;
}

/// The attributes of a request that authorizers decide on.
#[derive(Debug, Clone, Default)]
pub struct Attributes {
    /// `get`, `list`, `create`, … or the lower-case method of a non-resource request.
    pub verb: Verb,
    /// API group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Plural resource; empty for a non-resource request.
    pub resource: String,
    /// Subresource or empty.
    pub subresource: String,
    /// Namespace or empty.
    pub namespace: String,
    /// Object name or empty.
    pub name: String,
    /// Path of a non-resource request.
    pub path: String,
    /// Whether this is about a resource.
    pub is_resource: bool,
    /// `fieldSelector` of a list, watch or deletecollection, as sent.
    pub field_selector: String,
    /// `labelSelector` of a list, watch or deletecollection, as sent.
    pub label_selector: String,
}

/// An authorizer's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Permitted, with the reason kept for the audit log.
    Allow(String),
    /// Denied; later authorizers are skipped.
    Deny(String),
    /// No opinion; the reason appears in the message if the request is denied.
    NoOpinion(String),
    /// The authorizer could not decide. Unless a later one does, the request fails with 500, which clients retry.
    Failed {
        /// What failed, for the client.
        reason: String,
        /// Whether later authorizers are skipped.
        denies: bool,
    },
}

/// Decides whether a user may do something.
#[async_trait]
pub trait Authorizer: Send + Sync {
    /// Name for logs and metrics, such as `Node` or `RBAC`.
    fn name(&self) -> &'static str;
    /// Decides about one request.
    async fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Decision;
}

/// Undoes a reservation of an admission plugin when the write did not happen.
pub struct Rollback(pub Box<dyn FnOnce() -> futures::future::BoxFuture<'static, ()> + Send + Sync>);

impl std::fmt::Debug for Rollback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Rollback")
    }
}

/// Reservations that must be undone unless the write happens, newest last.
#[derive(Debug, Default)]
pub struct Rollbacks(pub Vec<Rollback>);

impl Rollbacks {
    /// Undoes everything, newest first.
    pub async fn undo(&mut self) {
        while let Some(rollback) = self.0.pop() {
            (rollback.0)().await;
        }
    }
}

/// A request under admission, with the context that webhooks and policies need.
#[derive(Debug)]
pub struct AdmissionRequest<'a> {
    /// The change.
    pub change: Request<'a>,
    /// Converts the objects to other versions. Webhooks and policies see the version that their rules match.
    pub versions: &'a Versions<'a>,
    /// Tracks which plugins to reinvoke after later plugins have mutated the object.
    pub reinvocation: &'a mut Reinvocation,
    /// When the client stops waiting.
    pub deadline: Instant,
    /// Whether the audit log may include the object's content.
    pub records_objects: bool,
}

impl<'a> Deref for AdmissionRequest<'a> {
    type Target = Request<'a>;

    fn deref(&self) -> &Request<'a> {
        &self.change
    }
}

impl<'a> DerefMut for AdmissionRequest<'a> {
    fn deref_mut(&mut self) -> &mut Request<'a> {
        &mut self.change
    }
}

impl<'a> AdmissionRequest<'a> {
    /// Returns the version that a webhook or policy with these criteria matches, or `None` if it does not match.
    ///
    /// # Errors
    /// If matching depends on a namespace that does not exist.
    pub async fn wanted(
        &self,
        criteria: &Criteria,
        objects: &dyn Objects,
    ) -> Result<Option<Target<'a>>, Status> {
        let Some(target) = criteria.target(&self.change) else { return Ok(None) };
        let selected = match criteria.namespace(&self.change) {
            NamespaceMatch::Yes => true,
            NamespaceMatch::No => false,
            NamespaceMatch::Depends(name) => {
                let found = match objects.get("", "namespaces", "", name).await? {
                    // It may be too new to be in the cache.
                    None => objects.get_latest("", "namespaces", "", name).await?,
                    found => found,
                };
                criteria.selects(&found.ok_or_else(|| Status::not_found("", "namespaces", name))?)
            }
        };
        Ok(selected.then_some(target))
    }
}

/// An admission plugin, which may mutate or deny a request. Objects are in the storage version of their kind.
#[async_trait]
pub trait Admission: Send + Sync {
    /// Name as upstream's `--enable-admission-plugins` knows it.
    fn name(&self) -> &'static str;
    /// Whether the plugin looks at such requests at all (cheap filter).
    fn handles(&self, operation: Operation, group: &str, resource: &str, subresource: &str) -> bool;
    /// Whether the plugin takes part in a phase.
    fn runs_in(&self, _phase: AdmissionPhase) -> bool {
        true
    }
    /// Mutating phase, in list order.
    async fn admit(
        &self,
        _request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        Ok(())
    }
    /// Validating phase, after the kind's own validation.
    async fn validate(
        &self,
        _request: &mut AdmissionRequest<'_>,
        _rollbacks: &mut Rollbacks,
    ) -> Result<(), Status> {
        Ok(())
    }
}

/// Handles POSTs to a resource that is not stored, such as `subjectaccessreviews`, `tokenreviews`,
/// `selfsubjectreviews` or `serviceaccounts/token`.
#[async_trait]
pub trait VirtualResource: Send + Sync {
    /// Group, plural resource and subresource (or empty) that this answers.
    fn resource(&self) -> (&'static str, &'static str, &'static str);
    /// Serves a create. `object` is decoded, defaulted and in the requested version.
    async fn create(&self, request: &VirtualRequest<'_>, object: Value) -> Result<Value, Status>;
}

/// The request a [`VirtualResource`] answers.
#[derive(Debug)]
pub struct VirtualRequest<'a> {
    /// The authenticated user.
    pub user: &'a UserInfo,
    /// Version in the path.
    pub version: &'a str,
    /// Namespace in the path or empty.
    pub namespace: &'a str,
    /// Name in the path (of the parent object of a subresource) or empty.
    pub name: &'a str,
    /// Whether `dryRun=All` was asked for.
    pub dry_run: bool,
    /// When the request arrived.
    pub now: jiff::Timestamp,
    /// A warning for the client, which the handler may set.
    pub warning: std::sync::OnceLock<String>,
}

/// The pluggable layers of one server, in the order they run.
#[derive(Default, Clone, isopod_thread_safe::ThreadSafe)]
pub struct Layers {
    /// Authenticators; an in-process caller skips them, its identity came with the request.
    pub authenticators: Vec<Arc<dyn Authenticator>>,
    /// Authorizers; without any, every request is denied.
    pub authorizers: Vec<Arc<dyn Authorizer>>,
    /// Admission plugins.
    pub admission: Vec<Arc<dyn Admission>>,
    /// Handlers of resources that are not stored.
    pub virtual_resources: Vec<Arc<dyn VirtualResource>>,
}

impl Layers {
    /// Runs the authorizers in order until one allows or denies.
    pub async fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        let mut reasons: Vec<String> = Vec::new();
        let mut failure = None;
        for authorizer in &self.authorizers {
            match authorizer.authorize(user, attributes).await {
                Decision::NoOpinion(reason) => {
                    if !reason.is_empty() {
                        reasons.push(reason);
                    }
                }
                failed @ Decision::Failed { denies: false, .. } => failure = Some(failed),
                decided => return decided,
            }
        }
        failure.unwrap_or_else(|| Decision::NoOpinion(reasons.join(", ")))
    }

    /// Returns the handler of a resource that is not stored.
    pub fn virtual_resource(
        &self,
        group: &str,
        resource: &str,
        sub: &str,
    ) -> Option<&Arc<dyn VirtualResource>> {
        self.virtual_resources.iter().find(|v| v.resource() == (group, resource, sub))
    }
}
