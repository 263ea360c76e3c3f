//! Parses an expression into a syntax tree with macros expanded.
//!
//! Matches the grammar and limits of cel-go 0.26. Parsing stops at an unrecoverable syntax error, so later errors are
//! reported only after it is fixed.

mod lexer;
mod literals;
mod macros;
mod parser;

use std::sync::Arc;

pub(crate) use parser::parse;

/// A name in an expression.
pub(crate) type Name = Arc<str>;

/// Maximum length of an expression, in characters.
pub(crate) const SIZE_MAX: usize = 100_000;
/// Maximum nesting depth. Upstream allows 250, which no real expression needs, and threads here have smaller stacks.
pub(crate) const NESTING_MAX: u16 = 125;
/// Maximum length of a chain of operators, field selections or indexes.
pub(crate) const CHAIN_MAX: u16 = 249;
/// Maximum height of the tree after macro expansion, which bounds the recursion of every traversal.
pub(crate) const HEIGHT_MAX: u16 = 300;
/// Maximum number of nodes after macro expansion.
pub(crate) const PARTS_MAX: u32 = 200_000;

/// The accumulator variable of macros. Expressions cannot spell its name.
pub(crate) const RESULT: &str = "@result";

/// Operators, by their names as functions.
pub(crate) mod operator {
    pub(crate) const CONDITIONAL: &str = "_?_:_";
    pub(crate) const AND: &str = "_&&_";
    pub(crate) const OR: &str = "_||_";
    pub(crate) const NOT: &str = "!_";
    pub(crate) const NEGATE: &str = "-_";
    pub(crate) const EQUALS: &str = "_==_";
    pub(crate) const NOT_EQUALS: &str = "_!=_";
    pub(crate) const IN: &str = "@in";
    pub(crate) const ADD: &str = "_+_";
    pub(crate) const INDEX: &str = "_[_]";
    pub(crate) const OPTIONAL_INDEX: &str = "_[?_]";
    pub(crate) const OPTIONAL_SELECT: &str = "_?._";
    pub(crate) const NOT_STRICTLY_FALSE: &str = "@not_strictly_false";
}

/// A node of the syntax tree.
#[derive(Clone, Debug)]
pub(crate) struct Expr {
    /// The node's ID within the expression.
    pub(crate) id: u32,
    /// The byte of the source that errors point at.
    pub(crate) at: u32,
    /// The height of the subtree, including this node.
    pub(crate) height: u16,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Literal(Literal),
    Ident(Name),
    Select {
        of: Box<Expr>,
        field: Name,
        /// Whether this is a presence test.
        test: bool,
    },
    Call {
        name: Name,
        target: Option<Box<Expr>>,
        args: Vec<Expr>,
    },
    List(Vec<Item>),
    Map(Vec<Entry>),
    Struct {
        name: Name,
        fields: Vec<Field>,
    },
    Fold(Box<Fold>),
    /// A subexpression that a macro uses twice. It is evaluated once and charged twice.
    Reused(Box<Expr>),
    /// The second use, with the node ID of the first, which has just been evaluated.
    Again(u32),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Name),
    Bytes(Arc<[u8]>),
}

/// An item of a list literal. An optional item without a value is omitted.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Expr,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) at: u32,
    pub(crate) name: Name,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A comprehension, to which every macro over lists and maps expands.
#[derive(Clone, Debug)]
pub(crate) struct Fold {
    pub(crate) range: Expr,
    /// The item or key; with a second variable, the index or key.
    pub(crate) first: Name,
    pub(crate) second: Option<Name>,
    pub(crate) accumulator: Name,
    pub(crate) start: Expr,
    pub(crate) condition: Expr,
    pub(crate) step: Expr,
    pub(crate) result: Expr,
}

impl Kind {
    /// Calls `see` for every direct child.
    pub(crate) fn each<'e>(&'e self, see: &mut dyn FnMut(&'e Expr)) {
        match self {
            Kind::Literal(_) | Kind::Ident(_) | Kind::Again(_) => {}
            Kind::Select { of, .. } | Kind::Reused(of) => see(of),
            Kind::Call { target, args, .. } => {
                target.iter().for_each(|target| see(target));
                args.iter().for_each(see);
            }
            Kind::List(items) => items.iter().for_each(|item| see(&item.value)),
            Kind::Map(entries) => entries.iter().for_each(|entry| {
                see(&entry.key);
                see(&entry.value);
            }),
            Kind::Struct { fields, .. } => fields.iter().for_each(|field| see(&field.value)),
            Kind::Fold(fold) => {
                let Fold { range, start, condition, step, result, .. } = &**fold;
                [range, start, condition, step, result].into_iter().for_each(see);
            }
        }
    }
}
