//! Maps the claims of an OIDC token to a user, by claim name or with CEL expressions.
//!
//! Unlike upstream, whole numbers in claims are integers and not doubles, so that `claims.exp - 60` works as in all
//! other CEL expressions. A claim whose name looks like a CEL escape sequence is also found under its literal name.

use std::collections::BTreeMap;

use isopod_api::identity::UserInfo;
use isopod_api::{Value, json};
use isopod_cel::{Budget, Program, Variables, limits};

use crate::authn::groups::with_authenticated_group;
use crate::authn::x509::CREDENTIAL;

/// The source of a user attribute.
pub(super) enum Source {
    /// A claim, with a prefix for its value.
    Claim {
        name: String,
        prefix: String,
    },
    Expression(Program),
}

/// A CEL validation rule, with its failure message.
pub(super) struct Condition {
    pub(super) program: Program,
    pub(super) expression: String,
    pub(super) message: String,
}

/// An issuer's claim mappings and validation rules.
pub(super) struct Mapping {
    pub(super) username: Source,
    pub(super) groups: Option<Source>,
    pub(super) uid: Option<Source>,
    pub(super) extra: Vec<(String, Program)>,
    /// Required claims and their values.
    pub(super) required: Vec<(String, String)>,
    pub(super) claim_rules: Vec<Condition>,
    pub(super) user_rules: Vec<Condition>,
}

/// Why verified claims do not map to a user.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error("parse username claims {0:?}")]
    UsernameClaim(String),
    #[error("email not verified")]
    EmailNotVerified,
    #[error("error evaluating username claim expression: {0}")]
    UsernameExpression(ExpressionError),
    #[error("username claim expression must return a string")]
    UsernameType,
    #[error("the username is empty")]
    EmptyUsername,
    #[error("parse groups claim {0:?}")]
    GroupsClaim(String),
    #[error("error evaluating group claim expression: {0}")]
    GroupsExpression(ExpressionError),
    #[error("parse uid claim {0:?}")]
    UidClaim(String),
    #[error("error evaluating uid claim expression: {0}")]
    UidExpression(ExpressionError),
    #[error("error evaluating extra claim expression: {key}: {error}")]
    ExtraExpression { key: String, error: ExpressionError },
    #[error("required claim {0} not present in ID token")]
    RequiredMissing(String),
    #[error("required claim {claim} value does not match. Got = {actual}, want = {expected}")]
    RequiredMismatch { claim: String, actual: Value, expected: String },
    #[error("error evaluating claim validation expression: {0}")]
    ClaimValidation(ExpressionError),
    #[error("error evaluating user info validation rule: {0}")]
    UserValidation(ExpressionError),
}

/// A CEL expression that failed or has an unusable result.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExpressionError {
    #[error(transparent)]
    Evaluation(#[from] isopod_cel::EvaluationError),
    #[error("the expression's result cannot be converted to JSON")]
    NotJson,
    #[error("it must return a string")]
    NotString,
    #[error("expression must return a string or a list of strings")]
    NotStrings,
    #[error("validation expression '{expression}' failed: {message}")]
    ValidationFailed { expression: String, message: String },
}

/// The only variable of an expression: its name and value.
struct Binding<'v>(&'static str, &'v Value);

impl Variables for Binding<'_> {
    fn get(&self, name: &str) -> Option<isopod_cel::Value<'_>> {
        (name == self.0).then(|| self.1.into())
    }

    fn unescapes_keys(&self) -> bool {
        true
    }
}

fn evaluate(program: &Program, binding: &Binding<'_>, budget: &mut Budget) -> Result<Value, ExpressionError> {
    let value = program.evaluate(binding, budget)?;
    value.to_json().ok_or(ExpressionError::NotJson)
}

/// Converts a string or a list of strings, dropping empty ones.
fn strings(value: &Value) -> Result<Vec<String>, ExpressionError> {
    let items = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Array(items) => &items[..],
        one => std::slice::from_ref(one),
    };
    let strings: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
    Ok(strings
        .ok_or(ExpressionError::NotStrings)?
        .into_iter()
        .filter(|text| !text.is_empty())
        .map(str::to_owned)
        .collect())
}

fn check_rules(
    conditions: &[Condition],
    binding: &Binding<'_>,
    budget: &mut Budget,
) -> Result<(), ExpressionError> {
    for Condition { program, expression, message } in conditions {
        if evaluate(program, binding, budget)? != Value::Bool(true) {
            return Err(ExpressionError::ValidationFailed {
                expression: expression.clone(),
                message: message.clone(),
            });
        }
    }
    Ok(())
}

impl Mapping {
    /// Maps verified claims to a user.
    pub(super) fn user(&self, claims: &Value) -> Result<UserInfo, ClaimError> {
        let binding = Binding("claims", claims);
        let mut budget = Budget::new(limits::PER_OBJECT);
        let mut user = UserInfo { name: self.name(claims, &binding, &mut budget)?, ..UserInfo::default() };
        user.groups = self.groups(claims, &binding, &mut budget)?;
        user.uid = match &self.uid {
            None => String::new(),
            Some(Source::Claim { name, .. }) => {
                claims[name].as_str().ok_or_else(|| ClaimError::UidClaim(name.clone()))?.to_owned()
            }
            Some(Source::Expression(program)) => {
                let uid = evaluate(program, &binding, &mut budget).map_err(ClaimError::UidExpression)?;
                uid.as_str().ok_or(ClaimError::UidExpression(ExpressionError::NotString))?.to_owned()
            }
        };
        // User validation rules revoke tokens by this ID.
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert(CREDENTIAL.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, program) in &self.extra {
            let values = evaluate(program, &binding, &mut budget).and_then(|value| strings(&value));
            let values = values.map_err(|error| ClaimError::ExtraExpression { key: key.clone(), error })?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        for (claim, wanted) in &self.required {
            let found = claims.get(claim);
            let found = found.ok_or_else(|| ClaimError::RequiredMissing(claim.clone()))?;
            if found.as_str() != Some(wanted) {
                return Err(ClaimError::RequiredMismatch {
                    claim: claim.clone(),
                    actual: found.clone(),
                    expected: wanted.clone(),
                });
            }
        }
        check_rules(&self.claim_rules, &binding, &mut budget).map_err(ClaimError::ClaimValidation)?;
        if !self.user_rules.is_empty() {
            let extra: &BTreeMap<_, _> = &user.extra;
            let seen = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": extra});
            check_rules(&self.user_rules, &Binding("user", &seen), &mut budget)
                .map_err(ClaimError::UserValidation)?;
        }
        Ok(with_authenticated_group(user))
    }

    fn name(&self, claims: &Value, binding: &Binding<'_>, budget: &mut Budget) -> Result<String, ClaimError> {
        let name = match &self.username {
            Source::Claim { name, prefix } => {
                let text = claims[name].as_str().ok_or_else(|| ClaimError::UsernameClaim(name.clone()))?;
                if name == "email" && claims.get("email_verified").is_some_and(|known| known != true) {
                    return Err(ClaimError::EmailNotVerified);
                }
                format!("{prefix}{text}")
            }
            Source::Expression(program) => {
                let name = evaluate(program, binding, budget).map_err(ClaimError::UsernameExpression)?;
                let text = name.as_str().ok_or(ClaimError::UsernameType)?;
                text.to_owned()
            }
        };
        if name.is_empty() { Err(ClaimError::EmptyUsername) } else { Ok(name) }
    }

    fn groups(
        &self,
        claims: &Value,
        binding: &Binding<'_>,
        budget: &mut Budget,
    ) -> Result<Vec<String>, ClaimError> {
        match &self.groups {
            None => Ok(Vec::new()),
            Some(Source::Claim { name, prefix }) => match claims.get(name) {
                None => Ok(Vec::new()),
                Some(value) => {
                    let groups = strings(value).map_err(|_| ClaimError::GroupsClaim(name.clone()))?;
                    Ok(groups.into_iter().map(|group| format!("{prefix}{group}")).collect())
                }
            },
            Some(Source::Expression(program)) => evaluate(program, binding, budget)
                .and_then(|value| strings(&value))
                .map_err(ClaimError::GroupsExpression),
        }
    }
}
