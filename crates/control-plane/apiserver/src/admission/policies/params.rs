//! Resolves policy parameters: the objects, of any kind, that a binding selects.
//!
//! Those of an extension API server are fetched for each request, where upstream watches them. They are thus never
//! stale and take no memory. While that server is down, the policy's `failurePolicy` applies.

use std::time::Duration;

use isopod_api::Value;
use isopod_api::convert::convert;
use isopod_api::facts::builtin;
use isopod_api::names::url_segment;
use isopod_api::object::{api_version, split_api_version};
use isopod_api::selector::LabelSelector;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::admissionregistration::{self, ParamRef, ParameterNotFoundActionType};
use isopod_api::view::apiextensions::{CustomResourceDefinition, CustomResourceDefinitionNames};
use isopod_api::view::meta::{self, PartialObjectMetadata};

use super::error::{PolicyError, UnknownParamKind};
use crate::layers::{AdmissionRequest, Objects};

/// The group and plural of CRDs.
pub(super) const DEFINITIONS: (&str, &str) = ("apiextensions.k8s.io", "customresourcedefinitions");

/// How long an extension API server may take to return parameters, which is the default timeout of a webhook.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of a policy's parameters.
#[derive(Debug, Clone)]
pub(in crate::admission) struct ParamKind {
    group: String,
    version: String,
    plural: String,
    namespaced: bool,
    /// Whether it is a custom resource or an aggregated one.
    pub custom: bool,
    /// Whether a webhook converts it between versions.
    has_webhook: bool,
    /// Its kind, if an extension API server serves it.
    aggregated: Option<String>,
}

impl ParamKind {
    /// Resolves a `paramKind` to a resource; the inner error means that the kind is not served.
    pub(super) async fn find(
        kind: &admissionregistration::ParamKind,
        objects: &dyn Objects,
    ) -> Result<Result<Option<ParamKind>, UnknownParamKind>, Status> {
        if !kind.is_set() {
            return Ok(Ok(None));
        }
        let ((group, version), name) = (split_api_version(kind.api_version()), kind.kind());
        let (owned_group, owned_version) = (group.to_owned(), version.to_owned());
        let found = |plural: String, namespaced, custom| ParamKind {
            group: owned_group,
            version: owned_version,
            plural,
            namespaced,
            custom,
            has_webhook: false,
            aggregated: None,
        };
        let aggregated =
            objects.loopback().and_then(|server| server.aggregated_resource(group, version, name));
        if let Some((plural, namespaced)) = aggregated {
            return Ok(Ok(Some(ParamKind {
                aggregated: Some(name.to_owned()),
                ..found(plural, namespaced, true)
            })));
        }
        if let Some(facts) = builtin().resource_of_kind(group, version, name) {
            return Ok(Ok(Some(found(facts.plural.to_string(), facts.namespaced, false))));
        }
        for definition in objects.list(DEFINITIONS.0, DEFINITIONS.1, "").await? {
            let definition = CustomResourceDefinition::of(&definition);
            let (spec, accepted) = (definition.spec(), definition.status().accepted_names());
            if spec.group() == group
                && accepted.field(CustomResourceDefinitionNames::KIND).get() == Some(name)
                && spec.versions().iter().any(|known| known.name() == version && known.served())
            {
                let namespaced = spec.scope() == "Namespaced";
                let has_webhook = spec.conversion().strategy() == "Webhook";
                let kind = found(accepted.plural().to_owned(), namespaced, true);
                return Ok(Ok(Some(ParamKind { has_webhook, ..kind })));
            }
        }
        Ok(Err(UnknownParamKind {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: name.to_owned(),
        }))
    }

    /// Name of the resource in URLs.
    pub(super) fn plural(&self) -> &str {
        &self.plural
    }

    /// The parameters that a `paramRef` selects for a request. If there are none, the policy is skipped.
    pub(in crate::admission) async fn choose(
        &self,
        reference: &ParamRef,
        request: &AdmissionRequest<'_>,
        objects: &dyn Objects,
    ) -> Result<Vec<Value>, PolicyError> {
        let named = reference.namespace();
        let namespace = match (self.namespaced, named) {
            (false, "") => "",
            (false, _) => return Err(PolicyError::ClusterScopedParamKind),
            (true, "") if request.namespace.is_empty() => {
                return Err(PolicyError::ClusterScopedRequest);
            }
            (true, "") => request.namespace,
            (true, named) => named,
        };
        let found = match reference.name() {
            "" => self.selected(reference.selector(), namespace, objects).await?,
            name => self.named(name, namespace, objects).await?,
        };
        if found.is_empty() && reference.parameter_not_found_action() == ParameterNotFoundActionType::Deny {
            return Err(PolicyError::ParamsNotFound);
        }
        Ok(found.into_iter().map(|param| self.in_version(param)).collect())
    }

    /// Gets an object from the extension API server, or their list if `name` is empty.
    async fn fetch(&self, namespace: &str, name: &str, objects: &dyn Objects) -> Result<Value, Status> {
        let scope = if namespace.is_empty() { "" } else { "namespaces" };
        let segments: [&str; 6] = [&self.group, &self.version, scope, namespace, &self.plural, name];
        let mut path = "/apis".to_owned();
        for segment in segments.into_iter().filter(|segment| !segment.is_empty()) {
            path.push('/');
            path.push_str(&url_segment(segment));
        }
        let server =
            objects.loopback().ok_or_else(|| Status::service_unavailable("the server is stopping"))?;
        let nothing = Value::Null;
        let response =
            tokio::time::timeout(FETCH_TIMEOUT, server.request(http::Method::GET, &path, &nothing));
        response.await.map_err(|_| Status::timeout(format!("no response for {path}")))?
    }

    async fn list(&self, namespace: &str, objects: &dyn Objects) -> Result<Vec<Value>, Status> {
        if self.aggregated.is_some() {
            let list = self.fetch(namespace, "", objects).await?;
            return Ok(list["items"].as_array().cloned().unwrap_or_default());
        }
        match self.has_webhook {
            true => objects.list_converted(&self.group, &self.version, &self.plural, namespace).await,
            false => objects.list(&self.group, &self.plural, namespace).await,
        }
    }

    async fn named(&self, name: &str, namespace: &str, objects: &dyn Objects) -> Result<Vec<Value>, Status> {
        if self.aggregated.is_some() {
            return match self.fetch(namespace, name, objects).await {
                Err(status) if status.code == 404 => Ok(Vec::new()),
                found => Ok(vec![found?]),
            };
        }
        if self.has_webhook {
            let mut all = self.list(namespace, objects).await?;
            all.retain(|param| param.metadata().name() == name);
            return Ok(all);
        }
        let found = match objects.get(&self.group, &self.plural, namespace, name).await? {
            // It may be too new to be in the cache.
            None => objects.get_latest(&self.group, &self.plural, namespace, name).await?,
            found => found,
        };
        Ok(found.into_iter().collect())
    }

    async fn selected(
        &self,
        selector: &meta::LabelSelector,
        namespace: &str,
        objects: &dyn Objects,
    ) -> Result<Vec<Value>, PolicyError> {
        let selector = LabelSelector::from_value(selector.json())
            .map_err(|error| PolicyError::ParamSelector(error.into()))?;
        let all = self.list(namespace, objects).await?;
        Ok(all.into_iter().filter(|object| selector.matches(object.metadata().labels())).collect())
    }

    /// A stored object in the version that the policy names.
    fn in_version(&self, mut param: Value) -> Value {
        if !param.is_object() {
            return param;
        }
        let header = PartialObjectMetadata::of_mut(&mut param);
        if let Some(kind) = &self.aggregated {
            // The items of a list may lack it.
            header.set(PartialObjectMetadata::KIND, kind);
        }
        if self.custom {
            header.set(PartialObjectMetadata::API_VERSION, format!("{}/{}", self.group, self.version));
            return param;
        }
        match convert(param.clone(), &self.group, &self.version) {
            Ok(mut converted) => {
                PartialObjectMetadata::of_mut(&mut converted)
                    .set(PartialObjectMetadata::API_VERSION, api_version(&self.group, &self.version))
                    .copy_from(PartialObjectMetadata::KIND, param.view());
                converted
            }
            // Every served version converts; should one not, the stored form is better than none.
            Err(_) => param,
        }
    }
}
