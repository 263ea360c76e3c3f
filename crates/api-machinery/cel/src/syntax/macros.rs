//! Macro expansion, mostly into comprehensions.
//!
//! Expansions match upstream's node for node, since cost is charged per node.

use isopod_api::release::Release;

use super::parser::{Parsed, Parser, Stop};
use super::{Expr, Fold, Item, Kind, Literal, Name, RESULT, operator};

/// The accumulator's name in older cel-go releases, which is still reserved.
const OLD_RESULT: &str = "__result__";
/// The iteration variable of a comprehension over an empty list, which only binds a value.
const UNUSED: &str = "#unused";
const SORTED: &str = "@__sortBy_input__";

/// The comprehension that a macro expands to, without its range.
struct Loop {
    first: Name,
    second: Option<Name>,
    start: Kind,
    condition: Condition,
    step: Expr,
}

enum Condition {
    Always,
    WhileTrue,
    WhileFalse,
}

/// The release that introduced the macro with this name and number of arguments. Before, it is an undeclared function.
fn introduced(name: &str, args: usize) -> Release {
    Release::from_minor(match (name, args) {
        ("all" | "exists" | "exists_one" | "existsOne", 3) => 32,
        ("transformList" | "transformMap" | "transformMapEntry", _) => 32,
        ("sortBy", _) => 34,
        _ => 0,
    })
}

impl Parser<'_, '_> {
    /// A call, or its macro expansion.
    pub(super) fn function(
        &mut self,
        at: u32,
        name: &str,
        target: Option<Expr>,
        mut args: Vec<Expr>,
    ) -> Parsed<Expr> {
        let Some(target) = target else {
            return match (name, args.len()) {
                ("has", 1) => self.presence(at, args.remove(0)),
                _ => self.call(at, name, args),
            };
        };
        match (name, args.len()) {
            (_, count) if self.release < introduced(name, count) => {
                self.make(at, Kind::Call { name: name.into(), target: Some(Box::new(target)), args })
            }
            ("all" | "exists" | "exists_one" | "existsOne", 2 | 3) => self.quantifier(at, name, target, args),
            ("map", 2 | 3) | ("filter", 2) => self.mapped(at, name, target, args),
            ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => {
                self.transformed(at, name, target, args)
            }
            ("optMap" | "optFlatMap", 2) => self.opt_map(at, name, target, args),
            ("sortBy", 2) => self.sort_by(at, target, args),
            ("bind", 3) if self.binds && matches!(&target.kind, Kind::Ident(name) if **name == *"cel") => {
                self.bind(at, args)
            }
            _ => self.make(at, Kind::Call { name: name.into(), target: Some(Box::new(target)), args }),
        }
    }

    fn fault(&mut self, at: u32, message: impl Into<String>) -> Parsed<Expr> {
        self.faults.add(at, message);
        self.nothing(at)
    }

    fn presence(&mut self, at: u32, of: Expr) -> Parsed<Expr> {
        match of.kind {
            Kind::Select { of, field, .. } => self.make(at, Kind::Select { of, field, test: true }),
            _ => self.fault(of.at, "invalid argument to has() macro"),
        }
    }

    fn ident(&mut self, at: u32, name: &str) -> Parsed<Expr> {
        self.make(at, Kind::Ident(name.into()))
    }

    fn literal(&mut self, at: u32, literal: Literal) -> Parsed<Expr> {
        self.make(at, Kind::Literal(literal))
    }

    /// Takes the iteration variables from a macro's arguments; `Err` if they are not valid identifiers.
    fn variables(
        &mut self,
        args: &mut Vec<Expr>,
        count: usize,
        wanted: &str,
    ) -> Result<Vec<Name>, Parsed<Expr>> {
        let mut names: Vec<Name> = Vec::new();
        for arg in args.drain(..count) {
            let Kind::Ident(name) = arg.kind else { return Err(self.fault(arg.at, wanted)) };
            if names.contains(&name) {
                return Err(self.fault(arg.at, format!("duplicate variable name: {name}")));
            }
            if matches!(&*name, RESULT | OLD_RESULT) {
                return Err(self.fault(arg.at, "iteration variable overwrites accumulator variable"));
            }
            names.push(name);
        }
        Ok(names)
    }

    fn fold(&mut self, at: u32, range: Expr, of: Loop, result: Expr) -> Parsed<Expr> {
        let start = self.make(at, of.start)?;
        let condition = match of.condition {
            Condition::Always => self.literal(at, Literal::Bool(true))?,
            Condition::WhileTrue => {
                let result = self.ident(at, RESULT)?;
                self.call(at, operator::NOT_STRICTLY_FALSE, vec![result])?
            }
            Condition::WhileFalse => {
                let result = self.ident(at, RESULT)?;
                let not = self.call(at, operator::NOT, vec![result])?;
                self.call(at, operator::NOT_STRICTLY_FALSE, vec![not])?
            }
        };
        let Loop { first, second, step, .. } = of;
        let accumulator = RESULT.into();
        self.make(
            at,
            Kind::Fold(Box::new(Fold { range, first, second, accumulator, start, condition, step, result })),
        )
    }

    fn quantifier(&mut self, at: u32, name: &str, target: Expr, mut args: Vec<Expr>) -> Parsed<Expr> {
        let count = args.len() - 1;
        let mut names = match self.variables(&mut args, count, "argument must be a simple name") {
            Ok(names) => names.into_iter(),
            Err(fault) => return fault,
        };
        let (first, second) = (names.next().ok_or(Stop)?, names.next());
        let predicate = args.remove(0);
        let gathered = self.ident(at, RESULT)?;
        let (start, condition, step) = match name {
            "all" => {
                let step = self.call(at, operator::AND, vec![gathered, predicate])?;
                (Literal::Bool(true), Condition::WhileTrue, step)
            }
            "exists" => {
                let step = self.call(at, operator::OR, vec![gathered, predicate])?;
                (Literal::Bool(false), Condition::WhileFalse, step)
            }
            _ => {
                let one = self.literal(at, Literal::Int(1))?;
                let more = self.call(at, operator::ADD, vec![gathered, one])?;
                let same = self.ident(at, RESULT)?;
                let step = self.call(at, operator::CONDITIONAL, vec![predicate, more, same])?;
                (Literal::Int(0), Condition::Always, step)
            }
        };
        let mut result = self.ident(at, RESULT)?;
        if start == Literal::Int(0) {
            let one = self.literal(at, Literal::Int(1))?;
            result = self.call(at, operator::EQUALS, vec![result, one])?;
        }
        self.fold(at, target, Loop { first, second, start: Kind::Literal(start), condition, step }, result)
    }

    /// `map` with or without a condition, and `filter`.
    fn mapped(&mut self, at: u32, name: &str, target: Expr, mut args: Vec<Expr>) -> Parsed<Expr> {
        let variable = match args.first().map(|arg| (&arg.kind, arg.at)) {
            Some((Kind::Ident(name), at)) => Some((name.clone(), at)),
            _ => None,
        };
        let first = match self.variables(&mut args, 1, "argument is not an identifier") {
            Ok(mut names) => names.pop().ok_or(Stop)?,
            Err(fault) => return fault,
        };
        let item = match (name, variable) {
            ("filter", Some((name, at))) => self.ident(at, &name)?,
            _ => args.pop().ok_or(Stop)?,
        };
        let step = self.gathered(at, item, args.pop())?;
        let result = self.ident(at, RESULT)?;
        let start = Kind::List(Vec::new());
        self.fold(at, target, Loop { first, second: None, start, condition: Condition::Always, step }, result)
    }

    /// Adds an item to the result, if a condition holds.
    fn gathered(&mut self, at: u32, item: Expr, condition: Option<Expr>) -> Parsed<Expr> {
        let so_far = self.ident(at, RESULT)?;
        let one = self.make(at, Kind::List(vec![Item { value: item, optional: false }]))?;
        let more = self.call(at, operator::ADD, vec![so_far, one])?;
        self.only_if(at, condition, more)
    }

    fn only_if(&mut self, at: u32, condition: Option<Expr>, more: Expr) -> Parsed<Expr> {
        let Some(condition) = condition else { return Ok(more) };
        let same = self.ident(at, RESULT)?;
        self.call(at, operator::CONDITIONAL, vec![condition, more, same])
    }

    /// The two-variable macros, which get an index or key with each item and build a list or a map.
    fn transformed(&mut self, at: u32, name: &str, target: Expr, mut args: Vec<Expr>) -> Parsed<Expr> {
        let mut names = match self.variables(&mut args, 2, "argument must be a simple name") {
            Ok(names) => names.into_iter(),
            Err(fault) => return fault,
        };
        let (first, second) = (names.next().ok_or(Stop)?, names.next());
        let item = args.pop().ok_or(Stop)?;
        let condition = args.pop();
        let (start, step) = if name == "transformList" {
            (Kind::List(Vec::new()), self.gathered(at, item, condition)?)
        } else {
            let mut inserted = vec![self.ident(at, RESULT)?];
            if name == "transformMap" {
                inserted.push(self.ident(at, &first)?);
            }
            inserted.push(item);
            let more = self.call(at, "cel.@mapInsert", inserted)?;
            (Kind::Map(Vec::new()), self.only_if(at, condition, more)?)
        };
        let result = self.ident(at, RESULT)?;
        self.fold(at, target, Loop { first, second, start, condition: Condition::Always, step }, result)
    }

    /// Binds a name to a value within an expression.
    fn bound(&mut self, at: u32, name: Name, value: Expr, inner: Expr) -> Parsed<Expr> {
        let range = self.make(at, Kind::List(Vec::new()))?;
        let condition = self.literal(at, Literal::Bool(false))?;
        let step = self.ident(at, &name)?;
        let (first, second) = (UNUSED.into(), None);
        let fold =
            Fold { range, first, second, accumulator: name, start: value, condition, step, result: inner };
        self.make(at, Kind::Fold(Box::new(fold)))
    }

    fn bind(&mut self, at: u32, mut args: Vec<Expr>) -> Parsed<Expr> {
        let (inner, value) = (args.pop().ok_or(Stop)?, args.pop().ok_or(Stop)?);
        let variable = args.pop().ok_or(Stop)?;
        match variable.kind {
            Kind::Ident(name) => self.bound(at, name, value, inner),
            _ => self.fault(variable.at, "cel.bind() variable names must be simple identifiers"),
        }
    }

    fn opt_map(&mut self, at: u32, name: &str, target: Expr, mut args: Vec<Expr>) -> Parsed<Expr> {
        let inner = args.pop().ok_or(Stop)?;
        let variable = args.pop().ok_or(Stop)?;
        let Kind::Ident(variable) = variable.kind else {
            return self.fault(variable.at, format!("{name}() variable name must be a simple identifier"));
        };
        let at_target = target.at;
        let target = self.make(at_target, Kind::Reused(Box::new(target)))?;
        let again = self.make(at_target, Kind::Again(target.id))?;
        let method =
            |name: &str, of: Expr| Kind::Call { name: name.into(), target: Some(Box::new(of)), args: vec![] };
        let value = self.make(at, method("value", again))?;
        let mut mapped = self.bound(at, variable, value, inner)?;
        if name == "optMap" {
            mapped = self.call(at, "optional.of", vec![mapped])?;
        }
        let has_value = self.make(at, method("hasValue", target))?;
        let none = self.call(at, "optional.none", Vec::new())?;
        self.call(at, operator::CONDITIONAL, vec![has_value, mapped, none])
    }

    fn sort_by(&mut self, at: u32, target: Expr, args: Vec<Expr>) -> Parsed<Expr> {
        if matches!(target.kind, Kind::Literal(_) | Kind::Map(_) | Kind::Struct { .. }) {
            let message =
                "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
            return self.fault(target.at, message);
        }
        let input = self.ident(at, SORTED)?;
        let keys = self.mapped(at, "map", input, args)?;
        let list = Some(Box::new(self.ident(at, SORTED)?));
        let sorted = Kind::Call { name: "@sortByAssociatedKeys".into(), target: list, args: vec![keys] };
        let sorted = self.make(at, sorted)?;
        self.bound(at, SORTED.into(), target, sorted)
    }
}
