//! CEL validation rules: `x-kubernetes-validations`.
//!
//! Matches upstream's `pkg/apiserver/schema/cel`. A CRD is rejected if a rule does not compile or its estimated cost is
//! too high. [`Rules::validate`] evaluates the rules on an object.
//!
//! Unlike upstream, a rule that cannot be evaluated on an unchanged value, or a stored rule that does not compile, does
//! not block an update, so that the object can always be repaired and deleted.

mod path;
mod run;
mod schema;
#[cfg(test)]
mod tests;

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apiextensions::{JSONSchemaProps as Props, ValidationRule};
use isopod_cel::{CompileError, Declared, Environment, Program, Type, escape};

use crate::definition::{each_schema, property_of};
use crate::structural::{Additional, Structural};

pub(crate) use path::field_path;

/// The variable for the value that a rule validates.
const SELF: &str = "self";
/// The variable for the value before the update.
const OLD_SELF: &str = "oldSelf";

/// Why a validation rule or its `messageExpression` is invalid, with upstream's messages.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error(transparent)]
    Rule(CompileError),
    #[error("cel expression must evaluate to a bool")]
    RuleNotBool,
    #[error("{}", message_error(.0))]
    Message(CompileError),
    #[error("messageExpression must evaluate to a string")]
    MessageNotString,
}

fn message_error(error: &CompileError) -> String {
    match error {
        CompileError::Expression(_) => format!("messageExpression {error}"),
        CompileError::Result(why) => why.replacen("program", "messageExpression", 1),
    }
}

/// The programs of one rule.
#[derive(Debug)]
pub(crate) struct Compiled {
    /// The compiled rule.
    pub(crate) rule: Result<Program, RuleError>,
    /// The compiled `messageExpression`, if there is one and the rule compiles.
    pub(crate) message: Option<Result<Program, RuleError>>,
}

impl Compiled {
    /// Compiles a stored rule for values of a type. `None` if the rule is empty.
    pub(crate) fn new(rule: &ValidationRule, declared: &Declared) -> Option<Compiled> {
        Compiled::with_libraries(Environment::new(), rule, declared)
    }

    /// The same with the libraries of an environment.
    pub(crate) fn with_libraries(
        libraries: Environment,
        rule: &ValidationRule,
        declared: &Declared,
    ) -> Option<Compiled> {
        let source = rule.rule();
        if source.trim().is_empty() {
            return None;
        }
        let ty = declared.ty();
        let old =
            if rule.optional_old_self() == Some(true) { Type::optional(ty.clone()) } else { ty.clone() };
        let environment = libraries.variable(SELF, ty.clone()).variable(OLD_SELF, old);
        let program = match environment.compile(source, &[]) {
            Ok(program) if *program.result() == Type::Bool => Ok(program),
            Ok(_) => Err(RuleError::RuleNotBool),
            Err(error) => Err(RuleError::Rule(error)),
        };
        let expression = rule.message_expression();
        let message =
            (program.is_ok() && !expression.is_empty()).then(|| match environment.compile(expression, &[]) {
                Ok(program) if *program.result() == Type::String => Ok(program),
                Ok(_) => Err(RuleError::MessageNotString),
                Err(error) => Err(RuleError::Message(error)),
            });
        Some(Compiled { rule: program, message })
    }

    /// Whether this is a transition rule, which uses `oldSelf`.
    pub(crate) fn uses_old(&self) -> bool {
        self.rule.as_ref().is_ok_and(|program| program.names(OLD_SELF))
    }
}

/// A rule that is ready for evaluation.
#[derive(Debug)]
struct Rule {
    compiled: Compiled,
    uses_old: bool,
    /// Whether the result can depend on the value's field `status`.
    reads_status: bool,
    is_optional: bool,
    message: Box<str>,
    /// The source of the rule and of its `messageExpression`.
    written: Box<str>,
    expression: Box<str>,
    /// The `fieldPath` at which a failure is reported, relative to the value.
    field: Option<Box<str>>,
    reason: Box<str>,
}

/// The rules of a schema and its subschemas.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    own: Vec<Rule>,
    properties: Vec<(Box<str>, Rules)>,
    additional: Option<Box<Rules>>,
    items: Option<Box<Rules>>,
}

impl Rules {
    /// Compiles the rules of a whole object, or of a value within one. `None` if there are none.
    pub(crate) fn new(source: &Props, schema: &Structural, is_root: bool) -> Option<Rules> {
        let mut has_rules = false;
        each_schema(source.json(), &mut |schema| {
            has_rules |= !Props::of(schema).x_kubernetes_validations().is_empty()
        });
        if !has_rules {
            return None;
        }
        Rules::compile(source, schema, &declare(schema, is_root)?)
    }

    fn compile(source: &Props, schema: &Structural, declared: &Declared) -> Option<Rules> {
        let own = source.x_kubernetes_validations().iter().filter_map(|rule| {
            let compiled = Compiled::new(rule, declared)?;
            let uses_old = compiled.uses_old();
            let reads_status = compiled.rule.as_ref().is_ok_and(|program| program.reads(SELF, "status"));
            let settled = |program: Result<Program, RuleError>| program.map(Program::settled);
            let Compiled { rule: program, message } = compiled;
            let field = field_path(rule.field_path(), schema).filter(|path| !path.as_str().is_empty());
            Some(Rule {
                compiled: Compiled { rule: settled(program), message: message.map(settled) },
                uses_old,
                reads_status,
                is_optional: rule.optional_old_self() == Some(true),
                message: rule.message().trim().into(),
                written: rule.rule().trim().into(),
                expression: rule.message_expression().into(),
                field: field.map(|path| path.as_str().into()),
                reason: rule.reason().text().into(),
            })
        });
        let mut rules = Rules { own: own.collect(), ..Rules::default() };
        for (name, property) in schema.properties.iter() {
            let Some(source) = property_of(source, name) else {
                continue;
            };
            let below = below(declared, name, property);
            rules.properties.extend(
                below
                    .and_then(|declared| Rules::compile(source, property, &declared))
                    .map(|rules| (name.into(), rules)),
            );
        }
        let inner = |source: &Value, schema: &Structural| {
            Rules::compile(Props::of(source).if_set()?, schema, declared.element()?).map(Box::new)
        };
        if let Some(Additional::Schema(values)) = &schema.additional {
            rules.additional = inner(source.additional_properties(), values);
        }
        rules.items = schema.items.as_deref().and_then(|items| inner(source.items(), items));
        let has_some = !rules.own.is_empty()
            || !rules.properties.is_empty()
            || rules.additional.is_some()
            || rules.items.is_some();
        has_some.then_some(rules)
    }
}

/// The CEL type of a schema.
pub(crate) fn declare(schema: &Structural, is_root: bool) -> Option<Declared> {
    if is_root { Declared::new(&schema::Resource(schema)) } else { Declared::new(schema) }
}

/// The CEL type of a field. A field whose name cannot be escaped gets a separate type; one of unknown type has none.
pub(crate) fn below(declared: &Declared, name: &str, property: &Structural) -> Option<Declared> {
    match escape(name) {
        Some(_) => declared.field(name).cloned(),
        None => declare(property, false),
    }
}
