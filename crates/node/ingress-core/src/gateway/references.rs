//! References to certificates and CAs, and the ReferenceGrants that permit them across namespaces.

use super::conditions::Condition;
use crate::item::{Item, Kind, non_empty};
use crate::objects::{ClusterObjects, Lookup};
use crate::tls::{CaBundle, CaKind, Secret};
use isopod_api::view::List;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{Namespaces, ObjectReference, ReferenceGrant};
use isopod_rules::messages::ingress::NO_GRANT;

pub(super) const GROUP: &str = "gateway.networking.k8s.io";

/// An object whose references are resolved.
#[derive(Clone, Copy)]
pub(super) struct Referrer<'w> {
    kind: Kind,
    pub(super) namespace: &'w str,
    grants: &'w [Item<'w>],
    pub(super) lookup: &'w dyn Lookup,
}

/// The CAs that a list of references names.
pub(super) struct ResolvedCas {
    /// Those that were found, if any.
    pub(super) bundle: Option<CaBundle>,
    /// Why the first of the others was not.
    pub(super) unresolved: Option<Condition>,
}

pub(super) fn unresolved(reason: &'static str, text: &str) -> Condition {
    Condition::no("ResolvedRefs", reason, text)
}

pub(super) fn resolved() -> Condition {
    Condition::yes("ResolvedRefs", "ResolvedRefs", "all references are resolved")
}

/// Whether a reference names that kind of the core group, which is the default.
pub(super) fn is_core(reference: &ObjectReference, kind: &str) -> bool {
    reference.group().is_empty() && non_empty(reference.kind()).is_none_or(|named| named == kind)
}

/// Whether `namespaces`, a field of an object in namespace `own`, selects a namespace.
pub(super) fn selects(
    namespaces: &Namespaces,
    default: &str,
    own: &str,
    namespace: &str,
    lookup: &dyn Lookup,
) -> bool {
    match non_empty(namespaces.from()).unwrap_or(default) {
        "All" => true,
        "Same" => namespace == own,
        "Selector" => {
            let selector = namespaces.selector();
            selector.is_set() && isopod_rules::labels::matches(selector, &lookup.namespace_labels(namespace))
        }
        _ => false,
    }
}

impl<'w> Referrer<'w> {
    pub(super) fn new(
        kind: Kind,
        item: &Item<'w>,
        world: &'w ClusterObjects<'w>,
        lookup: &'w dyn Lookup,
    ) -> Self {
        Self { kind, namespace: item.namespace(), grants: &world.grants, lookup }
    }

    /// The namespace and name of an object of the core group, if it may be referred to.
    pub(super) fn permitted<'v>(
        &self,
        kind: &str,
        reference: &'v ObjectReference,
    ) -> Result<(&'v str, &'v str), Condition>
    where
        'w: 'v,
    {
        let name = reference.name();
        let namespace = non_empty(reference.namespace()).unwrap_or(self.namespace);
        let is_source = |source: &ObjectReference| {
            source.group() == GROUP
                && source.kind() == self.kind.name()
                && source.namespace() == self.namespace
        };
        let is_target = |target: &ObjectReference| {
            target.group().is_empty()
                && target.kind() == kind
                && non_empty(target.name()).is_none_or(|only| only == name)
        };
        let permits = |grant: &Item<'_>| {
            grant.namespace() == namespace
                && grant.view::<ReferenceGrant>().spec().from().iter().any(is_source)
                && grant.view::<ReferenceGrant>().spec().to().iter().any(is_target)
        };
        if namespace == self.namespace || self.grants.iter().any(permits) {
            return Ok((namespace, name));
        }
        Err(unresolved("RefNotPermitted", &NO_GRANT.fill([&namespace, &kind, &name])))
    }

    /// Resolves a reference to a certificate and its key; `invalid` is the reason if there is none.
    pub(super) fn certificate(
        &self,
        reference: &ObjectReference,
        invalid: &'static str,
    ) -> Result<Secret, Condition> {
        if !is_core(reference, "Secret") {
            return Err(unresolved(invalid, "a certificate must be in a Secret"));
        }
        let (namespace, name) = self.permitted("Secret", reference)?;
        if !self.lookup.has_certificate(namespace, name) {
            let text = format!(
                "Secret {namespace}/{name} does not exist, or has no certificate with a matching key"
            );
            return Err(unresolved(invalid, &text));
        }
        Ok((namespace.to_owned(), name.to_owned()))
    }

    /// Resolves `caCertificateRefs`; `invalid_kind` is the reason for a reference to another kind of object.
    pub(super) fn cas(&self, references: &List<ObjectReference>, invalid_kind: &'static str) -> ResolvedCas {
        let one = |reference: &ObjectReference| {
            let (kind, kind_name) = [(CaKind::ConfigMap, "ConfigMap"), (CaKind::Secret, "Secret")]
                .into_iter()
                .find(|(_, name)| is_core(reference, name))
                .ok_or_else(|| {
                    unresolved(invalid_kind, "a CA certificate must be in a ConfigMap or a Secret")
                })?;
            let (namespace, name) = self.permitted(kind_name, reference)?;
            self.lookup.ca_bundle(kind, namespace, name).ok_or_else(|| {
                let text =
                    format!("{kind_name} {namespace}/{name} with a CA certificate in ca.crt is missing");
                unresolved("InvalidCACertificateRef", &text)
            })
        };
        let all: Vec<_> = references.iter().map(one).collect();
        let found: Vec<&str> = all.iter().flatten().map(|bundle| &*bundle.0).collect();
        let bundle = (!found.is_empty()).then(|| CaBundle(found.join("\n").into()));
        ResolvedCas { bundle, unresolved: all.into_iter().find_map(Result::err) }
    }
}
