//! Typed nftables commands, shared by kube-proxy, NetworkPolicy and the pod network.
//!
//! A [`Script`] is encoded as the netlink messages that `nft` would send, including the user data that `nft list` needs
//! to print the rules in a form that `nft -f` loads again. It also displays as `nft` text, which is for error messages
//! and for the tests that compare the two.
//!
//! Only what isopod's rules use can be expressed. All of it exists in Linux 5.12.
//!
//! No clock, no files, no sockets, no randomness: `isopod-netfilter` sends the messages.

#![warn(missing_docs)]

mod batch;
mod expressions;
mod field;
mod packet;
mod rule;
mod script;
mod sets;
mod staging;
pub mod wire;

pub use batch::Batch;
pub use field::{Constant, Field};
pub use packet::{Family, Protocol};
pub use rule::{QueueSupport, Relation, Rule, Statement, Verdict, rule_text};
pub use script::{Action, BaseChain, Command, HookPoint, Script, TableFamily, TableId, TableWriter};
pub use sets::{Element, ElementData, Set, SetData, SetKind};
pub use staging::{Stage, staging_name};

use std::fmt::{self, Display};

/// Displays items with a separator between them.
fn joined<T: Display>(items: &[T], separator: &str) -> impl Display {
    fmt::from_fn(move |f| {
        for (at, item) in items.iter().enumerate() {
            write!(f, "{}{item}", if at == 0 { "" } else { separator })?;
        }
        Ok(())
    })
}
