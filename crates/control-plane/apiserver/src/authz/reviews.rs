//! `SubjectAccessReview` and its variants.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use isopod_api::field::{Error, Path};
use isopod_api::identity::UserInfo;
use isopod_api::status::Status;
use isopod_api::{Value, json};

use super::review_selectors;
use crate::layers::{Attributes, Authorizer, Decision, Layers, VirtualRequest, VirtualResource};

const GROUP: &str = "authorization.k8s.io";

/// Whose access a review checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReviewScope {
    /// SubjectAccessReview: the user named in the review.
    Subject,
    /// LocalSubjectAccessReview: the same, restricted to the review's namespace.
    Local,
    /// SelfSubjectAccessReview: the client.
    Own,
}

struct AccessReview {
    whose: ReviewScope,
    layers: Layers,
}

/// The three access reviews.
pub(super) fn all(authorizers: &[Arc<dyn Authorizer>]) -> Vec<Arc<dyn VirtualResource>> {
    let layers = Layers { authorizers: authorizers.to_vec(), ..Layers::default() };
    let review =
        |whose| -> Arc<dyn VirtualResource> { Arc::new(AccessReview { whose, layers: layers.clone() }) };
    vec![review(ReviewScope::Subject), review(ReviewScope::Local), review(ReviewScope::Own)]
}

impl AccessReview {
    fn kind(&self) -> &'static str {
        match self.whose {
            ReviewScope::Subject => "SubjectAccessReview",
            ReviewScope::Local => "LocalSubjectAccessReview",
            ReviewScope::Own => "SelfSubjectAccessReview",
        }
    }

    fn validate(&self, object: &Value, spec: &Value, namespace: &str) -> Vec<Error> {
        let path = Path::new("spec");
        let mut errors = Vec::new();
        let given = |field: &str| spec.get(field).is_some_and(|value| !value.is_null());
        let (resource, path_attributes) = (given("resourceAttributes"), given("nonResourceAttributes"));
        if resource && path_attributes {
            errors.push(Error::invalid(
                &path.child("nonResourceAttributes"),
                spec["nonResourceAttributes"].clone(),
                "cannot be specified in combination with resourceAttributes",
            ));
        }
        if !resource && !path_attributes {
            errors.push(Error::invalid(
                &path.child("resourceAttributes"),
                Value::Null,
                "exactly one of nonResourceAttributes or resourceAttributes must be specified",
            ));
        }
        let text = |field: &str| spec.get(field).and_then(Value::as_str).unwrap_or("");
        let groups = spec.get("groups").and_then(Value::as_array).is_some_and(|groups| !groups.is_empty());
        if self.whose != ReviewScope::Own && text("user").is_empty() && !groups {
            let detail = "at least one of user or group must be specified";
            errors.push(Error::invalid(&path.child("user"), text("user"), detail));
        }
        if self.whose == ReviewScope::Local {
            let asked = spec.pointer("/resourceAttributes/namespace").and_then(Value::as_str).unwrap_or("");
            if resource && asked != namespace {
                let path = path.child("resourceAttributes").child("namespace");
                errors.push(Error::invalid(&path, asked, "must match metadata.namespace"));
            }
            if path_attributes {
                let (path, value) =
                    (path.child("nonResourceAttributes"), spec["nonResourceAttributes"].clone());
                errors.push(Error::invalid(&path, value, "disallowed on this kind of request"));
            }
        }
        review_selectors::validate(&spec["resourceAttributes"], &mut errors);
        if has_metadata(object) {
            let is_local = self.whose == ReviewScope::Local;
            let detail = if is_local { "must be empty except for namespace" } else { "must be empty" };
            errors.push(Error::invalid(&Path::new("metadata"), object["metadata"].clone(), detail));
        }
        errors
    }
}

/// Whether a review has metadata, apart from what the server sets or clears in every new object.
fn has_metadata(review: &Value) -> bool {
    let given =
        ["name", "generateName", "resourceVersion", "labels", "annotations", "ownerReferences", "finalizers"];
    given.into_iter().any(|field| match &review["metadata"][field] {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => false,
    })
}

fn user_of(spec: &Value) -> UserInfo {
    let text = |field: &str| spec.get(field).and_then(Value::as_str).unwrap_or("").to_owned();
    let list = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let extra = spec.get("extra").and_then(Value::as_object);
    UserInfo {
        name: text("user"),
        uid: text("uid"),
        groups: spec.get("groups").map(list).unwrap_or_default(),
        extra: extra
            .into_iter()
            .flatten()
            .map(|(key, values)| (key.as_str().to_owned(), list(values)))
            .collect::<BTreeMap<_, _>>(),
    }
}

/// Selectors that are ignored are reported in `errors`.
fn attributes_of(spec: &Value, errors: &mut Vec<String>) -> Attributes {
    if let Some(asked) = spec.get("resourceAttributes").filter(|asked| !asked.is_null()) {
        let text = |field: &str| asked.get(field).and_then(Value::as_str).unwrap_or("").to_owned();
        return Attributes {
            verb: text("verb").as_str().into(),
            group: text("group"),
            version: Some(text("version")).filter(|v| !v.is_empty()).unwrap_or_else(|| "*".to_owned()),
            resource: text("resource"),
            subresource: text("subresource"),
            namespace: text("namespace"),
            name: text("name"),
            is_resource: true,
            field_selector: review_selectors::fields(asked, errors),
            label_selector: review_selectors::labels(asked, errors),
            ..Attributes::default()
        };
    }
    let text = |field: &str| {
        spec.pointer(&format!("/nonResourceAttributes/{field}"))
            .and_then(Value::as_str)
            .unwrap_or("")
            .to_owned()
    };
    Attributes { verb: text("verb").as_str().into(), path: text("path"), ..Attributes::default() }
}

#[async_trait]
impl VirtualResource for AccessReview {
    fn resource(&self) -> (&'static str, &'static str, &'static str) {
        let resource = match self.whose {
            ReviewScope::Subject => "subjectaccessreviews",
            ReviewScope::Local => "localsubjectaccessreviews",
            ReviewScope::Own => "selfsubjectaccessreviews",
        };
        (GROUP, resource, "")
    }

    async fn create(&self, request: &VirtualRequest<'_>, mut object: Value) -> Result<Value, Status> {
        let sent = object["metadata"]["namespace"].as_str().unwrap_or_default();
        if self.whose == ReviewScope::Local && !sent.is_empty() && sent != request.namespace {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
        let spec = object.get("spec").cloned().unwrap_or_default();
        let errors = self.validate(&object, &spec, request.namespace);
        if !errors.is_empty() {
            return Err(Status::invalid(GROUP, self.kind(), "", &errors));
        }
        let user = if self.whose == ReviewScope::Own { request.user.clone() } else { user_of(&spec) };
        let mut errors = Vec::new();
        let attributes = attributes_of(&spec, &mut errors);
        object["status"] = match self.layers.authorize(&user, &attributes).await {
            Decision::Allow(reason) => status(true, false, &reason),
            Decision::Deny(reason) => status(false, true, &reason),
            Decision::NoOpinion(reason) => status(false, false, &reason),
            Decision::Failed { reason, denies } => {
                errors.insert(0, reason);
                status(false, denies, "")
            }
        };
        if !errors.is_empty() {
            object["status"]["evaluationError"] = json!(errors.join("; "));
        }
        Ok(object)
    }
}

fn status(allowed: bool, denied: bool, reason: &str) -> Value {
    let mut status = json!({"allowed": allowed});
    if denied {
        status["denied"] = json!(true);
    }
    if !reason.is_empty() {
        status["reason"] = json!(reason);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_review_version_defaults_to_a_wildcard() {
        assert_eq!(attributes_of(&json!({"resourceAttributes": {}}), &mut Vec::new()).version, "*");
    }

    #[test]
    fn metadata_and_selectors_are_validated() {
        let invalid = |metadata: Value, attributes: Value| {
            let review = AccessReview { whose: ReviewScope::Own, layers: Layers::default() };
            let errors = review.validate(
                &json!({"metadata": metadata}),
                &json!({"resourceAttributes": attributes}),
                "",
            );
            isopod_api::field::aggregate(&errors)
        };
        let valid = isopod_api::field::aggregate(&[]);
        assert_eq!(invalid(json!({"name": "", "creationTimestamp": null, "labels": {}}), json!({})), valid);
        assert!(invalid(json!({"name": "a"}), json!({})).ends_with("must be empty"));
        let one = |requirement: Value| json!({"requirements": [requirement]});
        for (field, selector, want) in [
            ("fieldSelector", json!({}), "requirements or rawSelector is required"),
            (
                "fieldSelector",
                json!({"rawSelector": "a=b", "requirements": [{"key": "a"}]}),
                "at the same time",
            ),
            ("fieldSelector", one(json!({"operator": "Exists"})), "requirements[0].key: Required value"),
            ("labelSelector", one(json!({"key": "a", "operator": "In"})), "values: Required value"),
            (
                "labelSelector",
                one(json!({"key": "a", "operator": "Exists", "values": ["b"]})),
                "values: Forbidden",
            ),
            ("labelSelector", one(json!({"key": "a b"})), "requirements[0].key: Invalid value"),
            ("labelSelector", one(json!({"key": "a", "values": ["b c"]})), "values[0]: Invalid value"),
        ] {
            let errors = invalid(json!({}), json!({(field): selector}));
            assert!(errors.contains(want), "{errors}");
        }
        assert_eq!(
            invalid(json!({}), json!({"labelSelector": one(json!({"key": "a", "operator": "New"}))})),
            valid
        );
    }
}
