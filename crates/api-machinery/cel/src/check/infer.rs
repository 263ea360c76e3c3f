//! Type assignability and inference.
//!
//! Matches cel-go's `checker/types.go`, with two differences: bindings are rolled back instead of copied, and nesting
//! depth is limited, since some short expressions have arbitrarily large types.

use std::cell::Cell;
use std::sync::Arc;

use crate::types::Type;

/// Maximum nesting of list and map types that is tracked.
const DEPTH_MAX: usize = 8;
/// Maximum number of type comparisons per expression. Beyond it all types match, and mismatches fail at run time.
const STEPS_MAX: u32 = 5_000_000;

/// The bindings of type variables.
#[derive(Default)]
pub(super) struct Bindings {
    bound: Vec<Option<Type>>,
    steps: Cell<u32>,
    /// The undo log of bindings.
    changes: Vec<(u32, Option<Type>)>,
}

fn depth(of: &Type) -> usize {
    match of {
        Type::List(inner) | Type::Optional(inner) | Type::TypeOf(inner) => 1 + depth(inner),
        Type::Map(entry) => 1 + depth(&entry.0).max(depth(&entry.1)),
        _ => 0,
    }
}

/// Prepares a type for nesting in another, limiting the depth.
pub(super) fn inner(of: Type) -> Type {
    if depth(&of) < DEPTH_MAX { of } else { Type::Dyn }
}

fn is_dyn_or_fault(of: &Type) -> bool {
    matches!(of, Type::Dyn | Type::Fault)
}

/// Whether `null` is assignable to a type.
fn is_nullable(of: &Type) -> bool {
    matches!(
        of,
        Type::Null
            | Type::Optional(_)
            | Type::Opaque(_)
            | Type::Object(..)
            | Type::Timestamp
            | Type::Duration
            | Type::Dyn
    )
}

impl Bindings {
    /// A fresh type variable.
    pub(super) fn fresh(&mut self) -> Type {
        self.bound.push(None);
        Type::Variable(self.bound.len() as u32 - 1)
    }

    /// Allocates `count` type variables and returns the number of the first.
    pub(super) fn fresh_many(&mut self, count: u32) -> u32 {
        let first = self.bound.len() as u32;
        self.bound.resize(self.bound.len() + count as usize, None);
        first
    }

    fn bind(&mut self, number: u32, to: Type) {
        let before = self.bound[number as usize].replace(to);
        self.changes.push((number, before));
    }

    /// Whether each of `ones` is assignable to its counterpart. New bindings are kept only if all are.
    pub(super) fn fit(&mut self, ones: &[Type], others: &[Type]) -> bool {
        self.changes.clear();
        let fits = ones.len() == others.len()
            && ones.iter().zip(others).all(|(one, other)| self.is_assignable(one, other));
        if !fits {
            while let Some((number, before)) = self.changes.pop() {
                self.bound[number as usize] = before;
            }
        }
        fits
    }

    /// Counts a step, and returns whether the limit is exceeded.
    fn is_spent(&self) -> bool {
        self.steps.set(self.steps.get() + 1);
        self.steps.get() > STEPS_MAX
    }

    fn is_assignable(&mut self, one: &Type, other: &Type) -> bool {
        if self.is_spent() {
            return true;
        }
        if let Type::Variable(number) = other {
            let (valid, was_bound) = self.substitutes(one, *number);
            if valid || was_bound {
                return valid;
            }
        }
        if let Type::Variable(number) = one {
            return self.substitutes(other, *number).0;
        }
        if is_dyn_or_fault(one) || is_dyn_or_fault(other) {
            return true;
        }
        match (one, other) {
            (Type::Null, of) | (of, Type::Null) => is_nullable(of),
            (Type::Type | Type::TypeOf(_), Type::Type | Type::TypeOf(_)) => true,
            (Type::List(one), Type::List(other)) | (Type::Optional(one), Type::Optional(other)) => {
                Arc::ptr_eq(one, other) && !has_variable(one) || self.is_assignable(one, other)
            }
            (Type::Map(one), Type::Map(other)) => {
                Arc::ptr_eq(one, other) && !has_variable(&one.0) && !has_variable(&one.1)
                    || self.is_assignable(&one.0, &other.0) && self.is_assignable(&one.1, &other.1)
            }
            _ => one == other,
        }
    }

    /// Whether a type can be substituted for a type variable, and whether the variable was already bound.
    fn substitutes(&mut self, one: &Type, number: u32) -> (bool, bool) {
        if *one == Type::Variable(number) {
            return (true, true);
        }
        if let Some(bound) = self.bound[number as usize].clone() {
            if *one == bound {
                return (true, true);
            }
            if !self.is_assignable(one, &bound) {
                return (false, true);
            }
            let general = if is_less_specific(one, &bound) { one.clone() } else { bound };
            if !self.occurs(number, &general) {
                self.bind(number, general);
            }
            return (true, true);
        }
        let possible = !self.occurs(number, one);
        if possible {
            self.bind(number, one.clone());
        }
        (possible, false)
    }

    /// Whether a type variable occurs in a type.
    fn occurs(&self, number: u32, within: &Type) -> bool {
        match within {
            _ if self.is_spent() => true,
            Type::Variable(other) if *other == number => true,
            Type::Variable(other) => {
                self.bound[*other as usize].as_ref().is_some_and(|bound| self.occurs(number, bound))
            }
            Type::List(inner) | Type::Optional(inner) | Type::TypeOf(inner) => self.occurs(number, inner),
            Type::Map(entry) => self.occurs(number, &entry.0) || self.occurs(number, &entry.1),
            _ => false,
        }
    }

    /// Substitutes all bound variables. Unbound ones become `dyn` if `last` is true.
    pub(super) fn filled(&self, of: &Type, last: bool) -> Type {
        self.fill(of, last, DEPTH_MAX)
    }

    fn fill(&self, of: &Type, last: bool, levels: usize) -> Type {
        let Some(below) = levels.checked_sub(1) else { return Type::Dyn };
        match of {
            Type::Variable(number) => match &self.bound[*number as usize] {
                Some(bound) => self.fill(bound, last, levels),
                None if last => Type::Dyn,
                None => of.clone(),
            },
            Type::List(item) => Type::list(self.fill(item, last, below)),
            Type::Optional(of) => Type::optional(self.fill(of, last, below)),
            Type::TypeOf(of) => Type::TypeOf(self.fill(of, last, below).into()),
            Type::Map(entry) => Type::map(self.fill(&entry.0, last, below), self.fill(&entry.1, last, below)),
            plain => plain.clone(),
        }
    }
}

fn has_variable(of: &Type) -> bool {
    match of {
        Type::Variable(_) => true,
        Type::List(inner) | Type::Optional(inner) | Type::TypeOf(inner) => has_variable(inner),
        Type::Map(entry) => has_variable(&entry.0) || has_variable(&entry.1),
        _ => false,
    }
}

/// Whether a type is at most as specific as another to which it is assignable.
pub(super) fn is_less_specific(one: &Type, other: &Type) -> bool {
    match (one, other) {
        (Type::Dyn | Type::Variable(_), _) => true,
        (_, Type::Dyn | Type::Variable(_)) => false,
        (Type::List(one), Type::List(other)) | (Type::Optional(one), Type::Optional(other)) => {
            is_less_specific(one, other)
        }
        (Type::Map(one), Type::Map(other)) => {
            is_less_specific(&one.0, &other.0) && is_less_specific(&one.1, &other.1)
        }
        (Type::Type | Type::TypeOf(_), Type::Type | Type::TypeOf(_)) => true,
        _ => one == other,
    }
}

/// A declared type with its variables renumbered from `first`.
pub(super) fn renumbered(of: &Type, first: u32) -> Type {
    match of {
        Type::Variable(number) => Type::Variable(first + number),
        Type::List(item) => Type::list(renumbered(item, first)),
        Type::Optional(of) => Type::optional(renumbered(of, first)),
        Type::TypeOf(of) => Type::TypeOf(renumbered(of, first).into()),
        Type::Map(entry) => Type::map(renumbered(&entry.0, first), renumbered(&entry.1, first)),
        plain => plain.clone(),
    }
}
