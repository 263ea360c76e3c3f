//! Validation of admission policies. Every expression is compiled, so errors are reported when the policy is written.

use std::collections::BTreeSet;

use isopod_api::field::ErrorList;
use isopod_api::view::admissionregistration::{
    AuditAnnotation, JSONPatch, MatchCondition, MutatingAdmissionPolicy, Mutation, ParamKind, PatchType,
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec, Validation, Variable,
};
use isopod_api::view::{At, Cursor, List, View, check};
use isopod_api::{Value, names};
use isopod_cel::{CompileError, is_identifier};

use super::bindings::{self, match_resources};
use crate::admission::policy::{Compiler, Purpose};

/// Maximum number of `matchConditions`.
const MATCH_CONDITIONS_MAX: usize = 64;
const AUDIT_ANNOTATIONS_MAX: usize = 20;
/// Maximum size of an audit annotation's `valueExpression`, in bytes.
const VALUE_EXPRESSION_BYTES_MAX: usize = 5 * 1024;

/// A ValidatingAdmissionPolicy; `old` is the one that it replaces.
pub(super) fn validating(object: &Value, old: Option<&Value>) -> ErrorList {
    check(ValidatingAdmissionPolicy::of(object), |policy| {
        let spec = policy.spec();
        let mut compiler = common(&spec, old.map(Value::view));
        variables(&spec.variables(), &mut compiler);
        let (validations, annotations) = (spec.validations(), spec.audit_annotations());
        if validations.len() + annotations.len() == 0 {
            let why = "validations or auditAnnotations must contain at least one item";
            validations.required(why);
            annotations.required(why);
        }
        validations.items().for_each(|one| validation(&one, &compiler));
        if annotations.len() > AUDIT_ANNOTATIONS_MAX {
            annotations.invalid(format!("must not have more than {AUDIT_ANNOTATIONS_MAX} auditAnnotations"));
        }
        let mut seen = BTreeSet::new();
        for annotation in annotations.items() {
            audit_annotation(&annotation, policy.metadata().name().str(), &compiler);
            annotation.key().unique(&mut seen);
        }
    })
}

/// A MutatingAdmissionPolicy; `old` is the one that it replaces.
pub(super) fn mutating(object: &Value, old: Option<&Value>) -> ErrorList {
    check(MutatingAdmissionPolicy::of(object), |policy| {
        let spec = policy.spec();
        let mut compiler = common(&spec.cast(), old.map(Value::view)).with_variables();
        bindings::mutable(&spec.match_constraints());
        variables(&spec.variables(), &mut compiler);
        let mutations = spec.mutations();
        if mutations.is_empty() {
            mutations.required("mutations must contain at least one item");
        }
        mutations.items().for_each(|one| mutation(&one, &compiler));
        spec.reinvocation_policy().needs_one_of(&["IfNeeded", "Never"]);
    })
}

/// The status of a ValidatingAdmissionPolicy.
pub(super) fn status(object: &Value) -> ErrorList {
    check(ValidatingAdmissionPolicy::of(object), |policy| {
        crate::kinds::conditions::conditions(&policy.status().conditions());
        for warning in policy.status().type_checking().expression_warnings().items() {
            warning.warning().needs_text();
            if warning.field_ref().str().trim().is_empty() {
                warning.field_ref().required("");
            }
        }
    })
}

/// Validates the fields that validating and mutating policies have in common.
fn common(spec: &At<'_, ValidatingAdmissionPolicySpec>, old: Option<&ValidatingAdmissionPolicy>) -> Compiler {
    spec.failure_policy().must_be_one_of(&["Fail", "Ignore"]);
    let kind = spec.param_kind();
    if kind.is_set() {
        param_kind(&kind);
    }
    let constraints = spec.match_constraints();
    if constraints.is_set() {
        match_resources(&constraints);
        if constraints.resource_rules().is_empty() {
            constraints.resource_rules().required("");
        }
    } else {
        constraints.required("");
    }
    let compiler = Compiler::new(kind.is_set());
    let conditions = spec.match_conditions();
    // Unchanged match conditions are not validated again.
    let is_same = old.is_some_and(|old| {
        old.spec().param_kind() == kind.view() && old.spec().match_conditions() == conditions.view()
    });
    if !is_same {
        match_conditions(&conditions, &compiler);
    }
    compiler
}

pub(super) fn match_conditions(conditions: &At<'_, List<MatchCondition>>, compiler: &Compiler) {
    conditions.at_most(MATCH_CONDITIONS_MAX);
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        let (expression, name) = (condition.expression(), condition.name());
        match expression.str().trim() {
            "" => expression.required(""),
            source => compiles(&expression, source, compiler.compile(source, Purpose::Boolean)),
        }
        name.needs(names::is_qualified_name);
        if !name.is_empty() {
            name.unique(&mut seen);
        }
    }
}

/// Reports a compile error, with `source` as the invalid value.
fn compiles<T>(expression: &Cursor<'_>, source: &str, result: Result<T, CompileError>) {
    if let Err(error) = result {
        expression.invalid_as(source, error.to_string());
    }
}

/// Validates `paramKind`.
fn param_kind(kind: &At<'_, ParamKind>) {
    let (version, name) = (kind.api_version(), kind.kind());
    if version.needs_text() {
        match version.str().split('/').collect::<Vec<_>>().as_slice() {
            [number] => group_version(&version, "", number),
            [group, number] => group_version(&version, group, number),
            _ => version.invalid(format!("unexpected GroupVersion string: {}", version.str())),
        }
    }
    if name.needs_text() {
        let faults = names::is_dns1035_label(&name.str().to_lowercase());
        if !faults.is_empty() {
            name.invalid(format!("may have mixed case, but should otherwise match: {}", faults.join(",")));
        }
    }
}

fn group_version(at: &Cursor<'_>, group: &str, version: &str) {
    let faults = if group.is_empty() { Vec::new() } else { names::is_dns1123_subdomain(group) };
    if !faults.is_empty() {
        at.invalid_as(group, faults.join(","));
    }
    if version.is_empty() {
        return at.invalid("version must be specified");
    }
    let faults = names::is_dns1035_label(version);
    if !faults.is_empty() {
        at.invalid_as(version, faults.join(","));
    }
}

fn variables(variables: &At<'_, List<Variable>>, compiler: &mut Compiler) {
    for variable in variables.items() {
        let (name, expression) = (variable.name(), variable.expression());
        if name.str().trim().is_empty() {
            name.required("name is not specified");
        } else if !is_identifier(name.str()) {
            name.invalid("must be a valid CEL identifier");
        }
        if expression.str().trim().is_empty() {
            expression.required("expression is not specified");
        } else {
            compiles(&expression, expression.str(), compiler.variable(name.str(), expression.str()));
        }
    }
}

fn validation(validation: &At<'_, Validation>, compiler: &Compiler) {
    let expression = validation.expression();
    if expression.str().trim().is_empty() {
        expression.required("expression is not specified");
    } else {
        compiles(&expression, expression.str(), compiler.compile(expression.str(), Purpose::Boolean));
    }
    let by_expression = validation.message_expression();
    match (by_expression.str(), by_expression.str().trim()) {
        ("", _) => {}
        (_, "") => by_expression.invalid("must be non-empty if specified"),
        (source, _) => compiles(&by_expression, source, compiler.compile(source, Purpose::Message)),
    }
    let message = validation.message();
    match (message.str(), message.str().trim()) {
        ("", _) => {}
        (_, "") => message.invalid("must be non-empty if specified"),
        (_, text) if text.contains(['\n', '\r']) => message.invalid("must not contain line breaks"),
        _ => {}
    }
    validation.reason().one_of(&["Forbidden", "Invalid", "RequestEntityTooLarge"]);
}

fn audit_annotation(annotation: &At<'_, AuditAnnotation>, policy: &str, compiler: &Compiler) {
    let key = annotation.key();
    if policy.is_empty() {
        key.invalid("requires metadata.name be non-empty");
    } else {
        let whole = format!("{policy}/{}", key.str());
        names::is_qualified_name(&whole).into_iter().for_each(|fault| key.invalid_as(whole.as_str(), fault));
    }
    let value = annotation.value_expression();
    match value.str().trim() {
        "" => value.required("valueExpression is not specified"),
        long if long.len() > VALUE_EXPRESSION_BYTES_MAX => {
            value.required(&format!("must not exceed {VALUE_EXPRESSION_BYTES_MAX} bytes in length"));
        }
        source => compiles(&value, value.str(), compiler.compile(source, Purpose::Annotation)),
    }
}

fn mutation(mutation: &At<'_, Mutation>, compiler: &Compiler) {
    let kind = mutation.patch_type();
    kind.needs_one_of(&["ApplyConfiguration", "JSONPatch"]);
    let (apply, json_patch) = (Mutation::APPLY_CONFIGURATION.any(), Mutation::JSON_PATCH.any());
    let (own, other, purpose) = match kind.view().get() {
        Some(PatchType::ApplyConfiguration) => (apply, json_patch, Purpose::Apply),
        Some(PatchType::JSONPatch) => (json_patch, apply, Purpose::JsonPatch),
        None => return,
    };
    let (patch, other_patch) = (mutation.field(own), mutation.field(other));
    if patch.is_set() {
        // Both kinds of patches have the same fields.
        let expression = patch.any().typed::<JSONPatch>().expression();
        match expression.str().trim() {
            "" => expression.required(""),
            source => compiles(&expression, source, compiler.compile(source, purpose)),
        }
    } else {
        patch.required(&format!("must be specified when patchType is {}", kind.str()));
    }
    if other_patch.is_set() {
        let why = format!("must not be specified when patchType is {}", kind.str());
        other_patch.invalid_as(format!("{{{other}}}"), why);
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::kinds::texts;

    fn with(more: Value) -> Value {
        let rule = json!({"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]});
        let constraints = json!({"matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {}, "resourceRules": [rule]});
        let spec = json!({"failurePolicy": "Fail", "matchConstraints": constraints});
        isopod_fixtures::named("p").spec(spec).spec(more).json()
    }

    #[test]
    fn invalid_validating_policies_are_refused() {
        let valid = || json!([{"expression": "object.spec.replicas > 1"}]);
        for (policy, want) in [
            (with(json!({"validations": valid()})), vec![]),
            (
                json!({"spec": {"failurePolicy": "Fail"}}),
                vec![
                    "spec.matchConstraints: Required value",
                    "spec.validations: Required value: validations or auditAnnotations must contain at least one item",
                    "spec.auditAnnotations: Required value: validations or auditAnnotations must contain at least one item",
                ],
            ),
            (
                with(json!({"validations": [{"expression": " ", "reason": "Conflict", "message": "a\nb"}]})),
                vec![
                    "spec.validations[0].expression: Required value: expression is not specified",
                    "spec.validations[0].message: Invalid value: \"a\\nb\": must not contain line breaks",
                    "spec.validations[0].reason: Unsupported value: \"Conflict\": supported values: \"Forbidden\", \"Invalid\", \"RequestEntityTooLarge\"",
                ],
            ),
            (with(json!({"validations": [{"expression": "object.x + 1 > 1"}]})), vec![]),
            (
                with(json!({"validations": [{"expression": "1 + 1", "messageExpression": "true"}]})),
                vec![
                    "spec.validations[0].expression: Invalid value: \"1 + 1\": must evaluate to bool but got int",
                    "spec.validations[0].messageExpression: Invalid value: \"true\": must evaluate to string but got bool",
                ],
            ),
            (
                with(json!({"validations": valid(), "paramKind": {"apiVersion": "a/b/c", "kind": "A B"}})),
                vec![
                    "spec.paramKind.apiVersion: Invalid value: \"a/b/c\": unexpected GroupVersion string: a/b/c",
                    "spec.paramKind.kind: Invalid value: \"A B\": may have mixed case, but should otherwise match: a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')",
                ],
            ),
            (
                with(
                    json!({"validations": valid(), "variables": [{"name": "in", "expression": "1"}, {"name": "a"}]}),
                ),
                vec![
                    "spec.variables[0].name: Invalid value: \"in\": must be a valid CEL identifier",
                    "spec.variables[1].expression: Required value: expression is not specified",
                ],
            ),
            (
                with(
                    json!({"auditAnnotations": [{"key": "a", "valueExpression": "'x'"}, {"key": "a", "valueExpression": "1"}]}),
                ),
                vec![
                    "spec.auditAnnotations[1].valueExpression: Invalid value: \"1\": must evaluate to one of [string null_type] but got int",
                    "spec.auditAnnotations[1].key: Duplicate value: \"a\"",
                ],
            ),
            (
                with(
                    json!({"validations": valid(), "matchConditions": [{"name": "a b", "expression": "1"}]}),
                ),
                vec![
                    "spec.matchConditions[0].expression: Invalid value: \"1\": must evaluate to bool but got int",
                    "spec.matchConditions[0].name: Invalid value: \"a b\": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')",
                ],
            ),
        ] {
            assert_eq!(texts(&validating(&policy, None)), want, "{policy}");
        }
    }

    #[test]
    fn uncompilable_expressions_are_refused_unless_already_stored() {
        let policy = with(json!({"validations": [{"expression": "params.a && variables.b"}]}));
        let faults = texts(&validating(&policy, None));
        for unknown in ["params", "variables"] {
            let text = format!("undeclared reference to '{unknown}' (in container '')");
            assert!(faults.len() == 1 && faults[0].contains(&text), "{faults:?}");
        }
        // A stored invalid expression does not block other updates.
        let stale = with(json!({"validations": [{"expression": "true"}],
            "matchConditions": [{"name": "a", "expression": "gone()"}]}));
        assert_eq!(validating(&stale, None).len(), 1);
        assert_eq!(texts(&validating(&stale, Some(&stale))), Vec::<String>::new());
    }

    #[test]
    fn invalid_mutating_policies_are_refused() {
        let with = |mutation: Value| with(json!({"reinvocationPolicy": "Never", "mutations": [mutation]}));
        let apply = |expression: &str| {
            with(json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}))
        };
        for (policy, want) in [
            (apply("Object{metadata: Object.metadata{annotations: {'a': 'b'}}}"), vec![]),
            (
                with(
                    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'add', path: '/a', value: 1}]"}}),
                ),
                vec![],
            ),
            (
                apply("'a'"),
                vec![
                    "spec.mutations[0].applyConfiguration.expression: Invalid value: \"'a'\": must evaluate to Object but got string",
                ],
            ),
            (
                with(json!({"patchType": "JSONPatch", "applyConfiguration": {}})),
                vec![
                    "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch",
                    "spec.mutations[0].applyConfiguration: Invalid value: \"{applyConfiguration}\": must not be specified when patchType is JSONPatch",
                ],
            ),
            (
                with(json!({"patchType": "Merge"})),
                vec![
                    "spec.mutations[0].patchType: Unsupported value: \"Merge\": supported values: \"ApplyConfiguration\", \"JSONPatch\"",
                ],
            ),
        ] {
            assert_eq!(texts(&mutating(&policy, None)), want, "{policy}");
        }
    }
}
