//! Compiles the expressions of a policy in the order in which they may reference each other.

use std::sync::Arc;

use isopod_cel::{CompileError, Environment, Program, Type, admission};

/// Name of the type of `variables`.
const VARIABLES: &str = "kubernetes.variables";

/// An expression and its compilation result. A compile error matters only on evaluation, since the expression may have
/// been valid when it was stored.
#[derive(Debug, Clone)]
pub struct Expression {
    /// The source text.
    pub source: String,
    /// The compilation result.
    pub program: Result<Program, CompileError>,
}

/// What the result of an expression is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A policy variable, of any type.
    Variable,
    /// A condition or a validation.
    Boolean,
    /// A `messageExpression`, which may not use `authorizer`.
    Message,
    /// The value of an audit annotation.
    Annotation,
    /// An apply configuration.
    Apply,
    /// A list of JSON patch operations.
    JsonPatch,
}

impl Purpose {
    fn result_types(self) -> Vec<Type> {
        match self {
            Purpose::Variable => Vec::new(),
            Purpose::Boolean => vec![Type::Bool],
            Purpose::Message => vec![Type::String],
            Purpose::Annotation => vec![Type::String, Type::Null],
            Purpose::Apply => vec![Type::object("Object", [])],
            Purpose::JsonPatch => vec![Type::list(Type::object("JSONPatch", []))],
        }
    }
}

/// Compiles the expressions of one policy.
pub struct Compiler {
    full: Environment,
    message: Environment,
    variables: Option<Vec<(Box<str>, Type)>>,
}

impl Compiler {
    /// A compiler that validates the new expressions of a policy with or without parameters. Objects are dynamically
    /// typed.
    pub fn new(has_params: bool) -> Compiler {
        let Compiler { full, message, variables } = Compiler::stored(has_params);
        Compiler { full: full.for_new_expressions(), message: message.for_new_expressions(), variables }
    }

    /// The same for stored expressions, which may use the libraries of the newest release too.
    pub fn stored(has_params: bool) -> Compiler {
        Compiler::typed(&Type::Dyn, has_params.then_some(Type::Dyn))
    }

    /// A compiler for stored expressions about objects and parameters of the given types.
    pub fn typed(object: &Type, params: Option<Type>) -> Compiler {
        let mut message = Environment::new()
            .variable("object", object.clone())
            .variable("oldObject", object.clone())
            .variable("request", admission::request())
            .variable("namespaceObject", admission::namespace());
        if let Some(params) = params {
            message = message.variable("params", params);
        }
        let full = message
            .clone()
            .variable("authorizer", Type::authorizer())
            .variable("authorizer.requestResource", Type::resource_check());
        Compiler { full, message, variables: None }
    }

    /// Makes `variables` available to expressions.
    #[must_use]
    pub fn with_variables(self) -> Compiler {
        Compiler { variables: Some(Vec::new()), ..self }
    }

    /// Compiles an expression.
    ///
    /// # Errors
    /// The text is upstream's.
    pub fn compile(&self, source: &str, purpose: Purpose) -> Result<Program, CompileError> {
        let mut environment = match purpose {
            Purpose::Message => self.message.clone(),
            Purpose::Apply | Purpose::JsonPatch => self.full.clone().patches(),
            _ => self.full.clone(),
        };
        if let Some(variables) = &self.variables {
            let of = Type::Object(VARIABLES.into(), Arc::new(variables.clone()));
            environment = environment.variable("variables", of);
        }
        environment.compile(source, &purpose.result_types()).map(Program::settled)
    }

    /// Compiles an expression, keeping its source and any error for evaluation time.
    pub fn expression(&self, source: &str, purpose: Purpose) -> Expression {
        Expression { source: source.to_owned(), program: self.compile(source, purpose) }
    }

    /// Compiles a variable, which later expressions may reference.
    ///
    /// # Errors
    /// See [`Compiler::compile`]. The variable is declared in either case.
    pub fn variable(&mut self, name: &str, source: &str) -> Result<Program, CompileError> {
        let program = self.compile(source, Purpose::Variable);
        let of = program.as_ref().map_or(Type::Dyn, |program| erased_type(program.result()));
        let variables = self.variables.get_or_insert_with(Vec::new);
        variables.retain(|(known, _)| **known != *name);
        variables.push((name.into(), of));
        program
    }
}

/// The type of a variable in other expressions. As in upstream, the field types of objects are erased.
fn erased_type(of: &Type) -> Type {
    match of {
        Type::List(item) => Type::list(erased_type(item)),
        Type::Map(entry) => Type::map(erased_type(&entry.0), erased_type(&entry.1)),
        Type::Bool
        | Type::Bytes
        | Type::Double
        | Type::Duration
        | Type::Int
        | Type::Null
        | Type::String
        | Type::Timestamp
        | Type::Uint => of.clone(),
        _ => Type::Dyn,
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};

    use super::*;

    #[test]
    fn only_stored_expressions_have_the_newest_libraries() {
        isopod_testkit::own_process!();
        Selection::of(Release::V1_34).apply();
        for (source, purpose) in
            [("[1].sort() == []", Purpose::Boolean), ("['a'].sort()[0]", Purpose::Message)]
        {
            assert!(Compiler::stored(false).compile(source, purpose).is_ok(), "{source}");
            assert!(Compiler::new(false).compile(source, purpose).is_err(), "{source}");
        }
    }
}
