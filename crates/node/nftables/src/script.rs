//! Scripts: the commands of one change to the rules, and their text in the syntax of `nft`.

use super::joined;
use super::rule::Rule;
use super::sets::{Element, Set, SetData};
use crate::Family;
use std::borrow::Cow;
use std::fmt;

/// The address family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum TableFamily {
    /// IPv4 and IPv6.
    Inet = 1,
    /// IPv4.
    Ip = 2,
    /// Bridged frames.
    Bridge = 7,
    /// IPv6.
    Ip6 = 10,
}

impl TableFamily {
    /// Its name in the syntax of `nft`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Inet => "inet",
            Self::Ip => "ip",
            Self::Bridge => "bridge",
            Self::Ip6 => "ip6",
        }
    }
}

impl From<Family> for TableFamily {
    fn from(family: Family) -> Self {
        if family == Family::V4 { Self::Ip } else { Self::Ip6 }
    }
}

/// Names a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableId {
    /// The address family.
    pub family: TableFamily,
    /// The name.
    pub name: Cow<'static, str>,
}

/// A netfilter hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookPoint {
    /// Incoming packets, before routing.
    Prerouting = 0,
    /// Packets for this machine.
    Input = 1,
    /// Packets that this machine routes.
    Forward = 2,
    /// Packets from this machine.
    Output = 3,
    /// Outgoing packets, after routing.
    Postrouting = 4,
}

/// Where a base chain sees packets. Of the chains at a hook, the one with the lowest priority is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BaseChain {
    /// It sees every packet.
    Filter(HookPoint, i32),
    /// It sees the first packet of a connection, and may translate its addresses.
    Nat(HookPoint, i32),
}

impl BaseChain {
    /// The chain type, the hook and the priority.
    pub(super) fn parts(self) -> (&'static str, HookPoint, i32) {
        match self {
            Self::Filter(hook, priority) => ("filter", hook, priority),
            Self::Nat(hook, priority) => ("nat", hook, priority),
        }
    }
}

/// A change to a table. A chain or set is named first. Adding what exists is no error; deleting what is missing is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Creates the table, with a comment.
    AddTable(Option<&'static str>),
    /// Deletes the table with all that is in it.
    DeleteTable,
    /// Creates a set or map.
    AddSet(Set),
    /// Deletes a set or map that no rule uses.
    DeleteSet(String),
    /// Creates a chain that is reached by jumps, with a comment of at most 127 bytes.
    AddChain(String, Option<String>),
    /// Creates a base chain.
    AddBaseChain(String, BaseChain),
    /// Deletes the rules of a chain.
    FlushChain(String),
    /// Deletes a chain that nothing refers to.
    DeleteChain(String),
    /// Appends a rule to a chain.
    AddRule(String, Rule),
    /// Adds a rule before the one with this handle.
    InsertRule(String, u64, Rule),
    /// Deletes the rule with this handle.
    DeleteRule(String, u64),
    /// Adds elements.
    AddElements(String, Vec<Element>),
    /// Deletes elements.
    DeleteElements(String, Vec<Element>),
}

/// A line of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The table.
    pub table: TableId,
    /// What happens to it.
    pub action: Action,
}

/// Commands that are applied together or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Script {
    /// The commands, in order.
    pub commands: Vec<Command>,
}

impl Script {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Appends commands for a table.
    pub fn table(
        &mut self,
        family: impl Into<TableFamily>,
        name: impl Into<Cow<'static, str>>,
    ) -> TableWriter<'_> {
        TableWriter { script: self, table: TableId { family: family.into(), name: name.into() } }
    }
}

/// Appends the commands for one table to a [`Script`].
#[derive(Debug)]
pub struct TableWriter<'a> {
    script: &'a mut Script,
    table: TableId,
}

impl TableWriter<'_> {
    /// Appends a command.
    pub fn push(&mut self, action: Action) {
        self.script.commands.push(Command { table: self.table.clone(), action });
    }

    /// Deletes the table, if it exists.
    pub fn remove(&mut self) {
        self.push(Action::AddTable(None));
        self.push(Action::DeleteTable);
    }

    /// Replaces the table with an empty one.
    pub fn recreate(&mut self, comment: Option<&'static str>) {
        self.remove();
        self.push(Action::AddTable(comment));
    }

    /// Creates a set or map.
    pub fn set(&mut self, set: Set) {
        self.push(Action::AddSet(set));
    }

    /// Creates a chain with its rules.
    pub fn chain(&mut self, name: &str, rules: Vec<Rule>) {
        self.push(Action::AddChain(name.to_owned(), None));
        self.rules(name, rules);
    }

    /// Creates a base chain with its rules.
    pub fn base_chain(&mut self, name: &str, base: BaseChain, rules: Vec<Rule>) {
        self.push(Action::AddBaseChain(name.to_owned(), base));
        self.rules(name, rules);
    }

    /// Appends rules to a chain.
    pub fn rules(&mut self, chain: &str, rules: Vec<Rule>) {
        rules.into_iter().for_each(|rule| self.push(Action::AddRule(chain.to_owned(), rule)));
    }

    /// Adds elements to a set or map, if there are any.
    pub fn add_elements(&mut self, set: &str, elements: Vec<Element>) {
        if !elements.is_empty() {
            self.push(Action::AddElements(set.to_owned(), elements));
        }
    }

    /// Deletes elements of a set or map, if there are any.
    pub fn delete_elements(&mut self, set: &str, elements: Vec<Element>) {
        if !elements.is_empty() {
            self.push(Action::DeleteElements(set.to_owned(), elements));
        }
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family.word(), self.name)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = &self.table;
        let list = |elements: &[Element], has_data| {
            elements.iter().map(|element| element.text(has_data)).collect::<Vec<_>>().join(", ")
        };
        match &self.action {
            Action::AddTable(None) => write!(f, "add table {table}"),
            Action::AddTable(Some(comment)) => write!(f, "add table {table} {{ comment \"{comment}\" ; }}"),
            Action::DeleteTable => write!(f, "delete table {table}"),
            Action::AddSet(set) if set.data == SetData::None => write!(f, "add set {table} {set}"),
            Action::AddSet(map) => write!(f, "add map {table} {map}"),
            Action::DeleteSet(set) => write!(f, "delete set {table} {set}"),
            Action::AddChain(chain, None) => write!(f, "add chain {table} {chain}"),
            Action::AddChain(chain, Some(comment)) => {
                write!(f, "add chain {table} {chain} {{ comment \"{comment}\" ; }}")
            }
            Action::AddBaseChain(chain, base) => {
                let (kind, hook, priority) = base.parts();
                let hook = ["prerouting", "input", "forward", "output", "postrouting"][hook as usize];
                write!(f, "add chain {table} {chain} {{ type {kind} hook {hook} priority {priority} ; }}")
            }
            Action::FlushChain(chain) => write!(f, "flush chain {table} {chain}"),
            Action::DeleteChain(chain) => write!(f, "delete chain {table} {chain}"),
            Action::AddRule(chain, rule) => write!(f, "add rule {table} {chain} {}", joined(rule, " ")),
            Action::InsertRule(chain, handle, rule) => {
                write!(f, "insert rule {table} {chain} handle {handle} {}", joined(rule, " "))
            }
            Action::DeleteRule(chain, handle) => write!(f, "delete rule {table} {chain} handle {handle}"),
            Action::AddElements(set, all) => write!(f, "add element {table} {set} {{ {} }}", list(all, true)),
            Action::DeleteElements(set, all) => {
                write!(f, "delete element {table} {set} {{ {} }}", list(all, false))
            }
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.commands.iter().try_for_each(|command| writeln!(f, "{command}"))
    }
}
