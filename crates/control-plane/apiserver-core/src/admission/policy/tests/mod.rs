//! Policy evaluation tests, following upstream's cases.

mod mutating;
mod typecheck;
mod validating;

use isopod_api::{Value, Value as Json, json};
use isopod_cel::{Check, CheckTarget, Decision};

use super::{AuthorizationDecisions, PolicyInput};

/// A request for tests of policies. The authorizer allows every check with the verb `create`.
pub(super) struct TestRequest {
    pub(super) object: Value,
    pub(super) old: Value,
    pub(super) params: Value,
    pub(super) namespace: Value,
    /// The number of authorization checks.
    pub(super) asked: usize,
}

impl TestRequest {
    pub(super) fn new(object: Json) -> TestRequest {
        let namespace = json!({"metadata": {"name": "ns", "labels": {"env": "prod"}}});
        TestRequest { object, old: Json::Null, params: Json::Null, namespace, asked: 0 }
    }

    /// Evaluates until all authorization checks are answered.
    pub(super) fn to<T>(&mut self, mut evaluate: impl FnMut(PolicyInput<'_>) -> Result<T, Box<Check>>) -> T {
        let kind = json!({"group": "apps", "version": "v1", "kind": "Deployment"});
        let request = json!({"kind": kind, "requestKind": kind, "name": "d", "namespace": "ns", "operation": "CREATE",
            "userInfo": {"username": "jane", "groups": ["dev"]}, "dryRun": false});
        let resource = CheckTarget::Resource {
            group: "apps".to_owned(),
            resource: "deployments".to_owned(),
            subresource: String::new(),
            namespace: "ns".to_owned(),
            name: "d".to_owned(),
            field_selector: String::new(),
            label_selector: String::new(),
        };
        let mut answers = AuthorizationDecisions::default();
        loop {
            let seen = PolicyInput {
                object: &self.object,
                old: &self.old,
                request: &request,
                namespace: &self.namespace,
                params: &self.params,
                resource: &resource,
                answers: &answers,
            };
            match evaluate(seen) {
                Ok(result) => return result,
                Err(check) => {
                    let decision = Decision { allowed: check.verb == "create", ..Decision::default() };
                    assert!(answers.insert(*check, decision).is_none(), "asked twice");
                    self.asked += 1;
                }
            }
        }
    }
}
