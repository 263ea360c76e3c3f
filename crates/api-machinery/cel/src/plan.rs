//! The evaluation plan: a tree with identifiers resolved and constants folded.
//!
//! Matches the output of cel-go's planner, since runtime cost is charged per node.

use std::collections::HashSet;
use std::sync::Arc;

use crate::charge::Charge;
use crate::check::Checked;
use crate::environment::Environment;
use crate::error::EvaluationError;
use crate::library::pattern::{Pattern, PatternError};
use crate::library::time::Time;
use crate::library::{Native, SearchFunction, native, searching};
use crate::syntax::{self, Expr, Kind, Literal, Name, RESULT, operator};
use crate::types::Type;
use crate::value::{Key, Text, Value};
use crate::work::Work;

/// Maximum number of arguments of any function.
pub(crate) const ARGS_MAX: usize = 4;

/// A node of the plan.
#[derive(Debug)]
pub(crate) enum Node {
    Constant(Constant),
    Attribute(Box<Attribute>),
    And(Box<[Node]>),
    Or(Box<[Node]>),
    /// `==` if the flag is true, else `!=`.
    Equal(Box<[Node; 2]>, bool),
    /// `@not_strictly_false`: errors count as true.
    Lenient(Box<Node>),
    Call(Box<Call>),
    /// Membership in a constant list.
    Within(Box<(Node, Set)>),
    /// `or`, or `orValue` if the flag is true: the first operand if it has a value, else the second.
    Otherwise(Box<[Node; 2]>, bool),
    /// An authorization check and its verb.
    Ask(Box<[Node; 2]>),
    List(Box<[(Node, bool)]>),
    Map(Box<[(Node, Node, bool)]>),
    Object(Box<(Name, Fields)>),
    Fold(Box<Fold>),
    /// A subexpression that is used twice, its cache slot, and the number of enclosing comprehension variables.
    Reused {
        once: Box<Node>,
        place: u32,
        locals: u32,
    },
    Again(u32),
}

/// The fields of an object literal; `true` for optional ones.
type Fields = Box<[(Name, Node, bool)]>;

/// A value that is known at compile time.
#[derive(Clone, Debug)]
pub(crate) enum Constant {
    Literal(Literal),
    Timestamp(Time),
    Duration(i64),
    Type(Name),
    List(Arc<[Constant]>),
    Map(Arc<[(Constant, Constant)]>),
}

/// A variable or conditional, followed by field selections and indexes.
#[derive(Debug)]
pub(crate) struct Attribute {
    pub(crate) root: Root,
    pub(crate) path: Vec<Step>,
    /// Whether the last step is a presence test.
    pub(crate) test: bool,
}

#[derive(Debug)]
pub(crate) enum Root {
    Variable(Name),
    /// A comprehension variable.
    Local(u32),
    Value(Node),
    If([Node; 3]),
}

#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) by: StepKey,
    pub(crate) optional: bool,
}

#[derive(Debug)]
pub(crate) enum StepKey {
    Name(Name),
    Constant(Constant),
    Node(Node),
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) function: Native,
    pub(crate) charge: Charge,
    pub(crate) args: Box<[Node]>,
    /// The accumulator that is moved into the first argument, so that it can grow in place.
    pub(crate) taken: Option<u32>,
    /// A precompiled literal regular expression.
    pub(crate) search: Option<(SearchFunction, Pattern)>,
}

/// The items of a constant list.
#[derive(Debug, Default)]
pub(crate) struct Set {
    pub(crate) texts: HashSet<Name>,
    pub(crate) others: Vec<Constant>,
}

#[derive(Debug)]
pub(crate) struct Fold {
    pub(crate) range: Node,
    pub(crate) first: u32,
    pub(crate) second: Option<u32>,
    pub(crate) accumulator: u32,
    pub(crate) condition: Node,
    pub(crate) step: Node,
    pub(crate) result: Node,
}

/// An executable form of an expression.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) root: Node,
    /// The initial value of each accumulator, evaluated on first use.
    pub(crate) starts: Vec<Option<Node>>,
    /// The number of cache slots for shared subexpressions.
    pub(crate) kept: u32,
    /// The variables that the expression names.
    pub(crate) variables: Vec<Name>,
}

impl Constant {
    pub(crate) fn value<'v>(&self) -> Value<'v> {
        match self {
            Constant::Literal(literal) => match literal {
                Literal::Null => Value::Null,
                Literal::Bool(value) => Value::Bool(*value),
                Literal::Int(number) => Value::Int(*number),
                Literal::Uint(number) => Value::Uint(*number),
                Literal::Double(number) => Value::Double(*number),
                Literal::String(text) => Value::String(Text::Owned(Arc::clone(text))),
                Literal::Bytes(bytes) => Value::Bytes(Arc::clone(bytes)),
            },
            Constant::Timestamp(time) => Value::Timestamp(*time),
            Constant::Duration(nanos) => Value::Duration(*nanos),
            Constant::Type(name) => Value::Type(Text::Owned(Arc::clone(name))),
            Constant::List(items) => Value::list(items.iter().map(Constant::value).collect()),
            Constant::Map(entries) => {
                let entry =
                    |(key, value): &(Constant, Constant)| Some((Key::new(&key.value())?, value.value()));
                Value::map(entries.iter().filter_map(entry).collect())
            }
        }
    }

    /// The total number of values in it.
    pub(crate) fn parts(&self) -> u64 {
        match self {
            Constant::List(items) => 1 + items.iter().map(Constant::parts).sum::<u64>(),
            Constant::Map(entries) => 1 + entries.iter().map(|(_, value)| 4 + value.parts()).sum::<u64>(),
            _ => 1,
        }
    }

    /// The constant for the result of a conversion.
    fn of(value: &Value<'_>) -> Option<Constant> {
        Some(match value {
            Value::Null => Constant::Literal(Literal::Null),
            Value::Bool(value) => Constant::Literal(Literal::Bool(*value)),
            Value::Int(number) => Constant::Literal(Literal::Int(*number)),
            Value::Uint(number) => Constant::Literal(Literal::Uint(*number)),
            Value::Double(number) => Constant::Literal(Literal::Double(*number)),
            Value::String(text) => Constant::Literal(Literal::String((**text).into())),
            Value::Bytes(bytes) => Constant::Literal(Literal::Bytes(Arc::clone(bytes))),
            Value::Timestamp(time) => Constant::Timestamp(*time),
            Value::Duration(nanos) => Constant::Duration(*nanos),
            Value::Type(name) => Constant::Type((**name).into()),
            _ => return None,
        })
    }

    /// The items as a set; `None` if one is not a primitive value.
    fn set(&self) -> Option<Set> {
        let Constant::List(items) = self else { return None };
        let mut set = Set::default();
        for item in items.iter() {
            match item {
                Constant::Literal(Literal::String(text)) => drop(set.texts.insert(Arc::clone(text))),
                Constant::Literal(Literal::Null | Literal::Bytes(_)) => return None,
                Constant::Literal(_) => set.others.push(item.clone()),
                _ => return None,
            }
        }
        Some(set)
    }
}

/// Why a type-checked expression cannot be turned into a plan.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error("no such overload: {0}")]
    NoOverload(String),
    #[error(transparent)]
    Conversion(EvaluationError),
    #[error("error parsing regexp: {0}")]
    Pattern(#[from] PatternError),
    #[error("malformed syntax tree")]
    Malformed,
}

/// Builds the plan of a type-checked expression.
///
/// # Errors
/// If a constant conversion or a literal pattern is invalid.
pub(crate) fn plan(checked: &Checked, environment: &Environment) -> Result<Plan, PlanError> {
    let mut planner = Planner {
        checked,
        environment,
        scopes: Vec::new(),
        starts: Vec::new(),
        kept: Vec::new(),
        variables: Vec::new(),
    };
    let root = planner.node(&checked.root)?;
    let kept = planner.kept.len() as u32;
    Ok(Plan { root, starts: planner.starts, kept, variables: planner.variables })
}

struct Planner<'c> {
    checked: &'c Checked,
    environment: &'c Environment,
    scopes: Vec<(&'c str, u32)>,
    starts: Vec<Option<Node>>,
    /// The node IDs of shared subexpressions, by cache slot.
    kept: Vec<u32>,
    variables: Vec<Name>,
}

fn attribute(root: Root) -> Node {
    Node::Attribute(Box::new(Attribute { root, path: Vec::new(), test: false }))
}

/// Appends a field selection or index to a node.
fn stepped(of: Node, by: StepKey, optional: bool, test: bool) -> Node {
    let mut attribute = match of {
        Node::Attribute(attribute) => attribute,
        other => Box::new(Attribute { root: Root::Value(other), path: Vec::new(), test: false }),
    };
    attribute.path.push(Step { by, optional });
    attribute.test = test;
    Node::Attribute(attribute)
}

impl<'c> Planner<'c> {
    fn place(&mut self, name: &'c str) -> u32 {
        let place = self.starts.len() as u32;
        self.starts.push(None);
        self.scopes.push((name, place));
        place
    }

    fn node(&mut self, of: &'c Expr) -> Result<Node, PlanError> {
        Ok(match &of.kind {
            Kind::Literal(literal) => Node::Constant(Constant::Literal(literal.clone())),
            Kind::Ident(name) => self.ident(name),
            Kind::Select { of, field, test } => {
                let operand = self.node(of)?;
                stepped(operand, StepKey::Name(Arc::clone(field)), false, *test)
            }
            Kind::Call { name, target, args } => return self.call(of, name, target.as_deref(), args),
            Kind::List(items) => {
                let planned = items.iter().map(|item| Ok((self.node(&item.value)?, item.optional)));
                let planned: Vec<(Node, bool)> = planned.collect::<Result<_, PlanError>>()?;
                let constants: Option<Vec<Constant>> =
                    planned.iter().map(|(item, _)| constant(item)).collect();
                match constants {
                    Some(items) => Node::Constant(Constant::List(items.into())),
                    None => Node::List(planned.into()),
                }
            }
            Kind::Map(entries) => {
                let planned = entries
                    .iter()
                    .map(|entry| Ok((self.node(&entry.key)?, self.node(&entry.value)?, entry.optional)));
                let planned: Vec<(Node, Node, bool)> = planned.collect::<Result<_, PlanError>>()?;
                let entry = |(key, value, _): &(Node, Node, bool)| Some((constant(key)?, constant(value)?));
                match planned.iter().map(entry).collect::<Option<Vec<_>>>() {
                    Some(entries) => Node::Constant(Constant::Map(entries.into())),
                    None => Node::Map(planned.into()),
                }
            }
            Kind::Struct { name, fields } => {
                let planned = fields
                    .iter()
                    .map(|field| Ok((Arc::clone(&field.name), self.node(&field.value)?, field.optional)));
                let planned: Vec<_> = planned.collect::<Result<_, PlanError>>()?;
                Node::Object(Box::new((Arc::clone(name), planned.into())))
            }
            Kind::Fold(fold) => return self.fold(fold),
            Kind::Reused(once) => {
                let locals = self.starts.len() as u32;
                let once = Box::new(self.node(once)?);
                self.kept.push(of.id);
                Node::Reused { once, place: self.kept.len() as u32 - 1, locals }
            }
            Kind::Again(first) => {
                let place = self.kept.iter().rposition(|kept| kept == first);
                Node::Again(place.ok_or(PlanError::Malformed)? as u32)
            }
        })
    }

    fn ident(&mut self, name: &'c Name) -> Node {
        let plain = name.trim_start_matches('.');
        let local = self.scopes.iter().rev().find(|(known, _)| *known == &**name);
        if let Some((_, place)) = local {
            return attribute(Root::Local(*place));
        }
        if self.environment.declared(plain).is_none() {
            return Node::Constant(Constant::Type(plain.into()));
        }
        let known = self.variables.iter().find(|known| ***known == *plain).cloned();
        let known = known.unwrap_or_else(|| {
            self.variables.push(plain.into());
            plain.into()
        });
        attribute(Root::Variable(known))
    }

    fn call(
        &mut self,
        of: &'c Expr,
        name: &str,
        target: Option<&'c Expr>,
        args: &'c [Expr],
    ) -> Result<Node, PlanError> {
        if name == operator::OPTIONAL_SELECT
            && let [operand, Expr { kind: Kind::Literal(Literal::String(field)), .. }] = args
        {
            return Ok(stepped(self.node(operand)?, StepKey::Name(Arc::clone(field)), true, false));
        }
        let planned = target.into_iter().chain(args).map(|arg| self.node(arg));
        let mut args: Vec<Node> = planned.collect::<Result<_, PlanError>>()?;
        match name {
            operator::AND => return Ok(Node::And(args.into())),
            operator::OR => return Ok(Node::Or(args.into())),
            operator::NOT_STRICTLY_FALSE => {
                return args.pop().map(|arg| Node::Lenient(arg.into())).ok_or(PlanError::Malformed);
            }
            operator::CONDITIONAL => {
                let branches = args.try_into().map_err(|_| PlanError::Malformed)?;
                return Ok(attribute(Root::If(branches)));
            }
            operator::INDEX | operator::OPTIONAL_INDEX => {
                let [operand, index] = <[Node; 2]>::try_from(args).map_err(|_| PlanError::Malformed)?;
                let by = match index {
                    Node::Constant(constant) => StepKey::Constant(constant),
                    node => StepKey::Node(node),
                };
                return Ok(stepped(operand, by, name == operator::OPTIONAL_INDEX, false));
            }
            operator::EQUALS | operator::NOT_EQUALS | "or" | "orValue" | "check" => {
                let both: Box<[Node; 2]> = Box::new(args.try_into().map_err(|_| PlanError::Malformed)?);
                return Ok(match name {
                    "check" => Node::Ask(both),
                    "or" | "orValue" => Node::Otherwise(both, name == "orValue"),
                    _ => Node::Equal(both, name == operator::EQUALS),
                });
            }
            operator::IN => {
                if let Some(Node::Constant(list)) = args.get(1)
                    && let Some(set) = list.set()
                {
                    return Ok(match &set {
                        set if set.texts.is_empty() && set.others.is_empty() => {
                            Node::Constant(Constant::Literal(Literal::Bool(false)))
                        }
                        _ => Node::Within(Box::new((args.swap_remove(0), set))),
                    });
                }
            }
            _ => {}
        }
        if name == "sum" {
            args.push(Node::Constant(match self.checked.ty(of) {
                Type::Double => Constant::Literal(Literal::Double(0.0)),
                Type::Uint => Constant::Literal(Literal::Uint(0)),
                Type::Duration => Constant::Duration(0),
                _ => Constant::Literal(Literal::Int(0)),
            }));
        }
        let function = native(name).ok_or_else(|| PlanError::NoOverload(name.to_owned()))?;
        if is_conversion(name)
            && let [Node::Constant(constant)] = &args[..]
        {
            let converted = function(&mut Work::default(), &mut [constant.value()]);
            let converted = converted.map_err(|fault| PlanError::Conversion(fault.into_error()))?;
            if let Some(constant) = Constant::of(&converted) {
                return Ok(Node::Constant(constant));
            }
            if name == "dyn" {
                return args.pop().ok_or(PlanError::Malformed);
            }
        }
        let search = match (searching(name), args.get(1)) {
            (Some(search), Some(Node::Constant(Constant::Literal(Literal::String(text))))) => {
                let pattern = Pattern::new(text)?;
                Some((search, pattern))
            }
            _ => None,
        };
        let id = match self.checked.overloads(of) {
            [overload] => Some(&*overload.id),
            _ => None,
        };
        let taken = match args.first() {
            Some(Node::Attribute(first)) if matches!(name, operator::ADD | "cel.@mapInsert") => {
                match first.root {
                    Root::Local(place) if first.path.is_empty() && self.gathers(place) => Some(place),
                    _ => None,
                }
            }
            _ => None,
        };
        Ok(Node::Call(Box::new(Call {
            function,
            charge: Charge::of(name, id),
            args: args.into(),
            taken,
            search,
        })))
    }

    /// Whether a comprehension variable is an accumulator.
    fn gathers(&self, place: u32) -> bool {
        self.scopes.iter().any(|(name, known)| *known == place && *name == RESULT)
    }

    fn fold(&mut self, fold: &'c syntax::Fold) -> Result<Node, PlanError> {
        let start = self.node(&fold.start)?;
        let range = self.node(&fold.range)?;
        let before = self.scopes.len();
        let accumulator = self.place(&fold.accumulator);
        self.starts[accumulator as usize] = Some(start);
        let first = self.place(&fold.first);
        let second = fold.second.as_ref().map(|second| self.place(second));
        let condition = self.node(&fold.condition)?;
        let step = self.node(&fold.step)?;
        self.scopes.truncate(before + 1);
        let result = self.node(&fold.result)?;
        self.scopes.truncate(before);
        Ok(Node::Fold(Box::new(Fold { range, first, second, accumulator, condition, step, result })))
    }
}

fn constant(node: &Node) -> Option<Constant> {
    match node {
        Node::Constant(constant) => Some(constant.clone()),
        _ => None,
    }
}

fn is_conversion(name: &str) -> bool {
    matches!(
        name,
        "bool" | "bytes" | "double" | "duration" | "dyn" | "int" | "string" | "timestamp" | "type" | "uint"
    )
}
