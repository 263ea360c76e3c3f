//! Authorization checks that expressions make through the `authorizer` variable.

/// An authorization check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Check {
    /// Namespace and name of the service account to check; `None` for the requesting user.
    pub service_account: Option<(String, String)>,
    /// The resource or path to check.
    pub what: CheckTarget,
    /// `get`, `create`, …
    pub verb: String,
}

impl Check {
    /// The total size of its strings, in bytes.
    pub(crate) fn length(&self) -> u64 {
        let length = match &self.what {
            CheckTarget::Path(path) => path.len(),
            CheckTarget::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
                field_selector,
                label_selector,
            } => {
                let all = [group, resource, subresource, namespace, name, field_selector, label_selector];
                all.into_iter().map(String::len).sum()
            }
        };
        length as u64
    }
}

/// The resource or path of a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names are those of SubjectAccessReview")]
pub enum CheckTarget {
    /// A non-resource path, such as `/healthz`.
    Path(String),
    /// A resource. Empty strings mean unset. Selectors are unparsed, and may be invalid.
    Resource {
        group: String,
        resource: String,
        subresource: String,
        namespace: String,
        name: String,
        field_selector: String,
        label_selector: String,
    },
}

/// The result of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// The reason for the decision.
    pub reason: String,
    /// The authorizer's error, if any.
    pub error: Option<String>,
}
