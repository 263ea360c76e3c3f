//! Bounded work: left alone, a cluster creates, writes, requests and restarts only at the rate of a back-off.
//!
//! Each rule keeps [budgets](budget). A budget holds a whole exponential back-off, which needs about 14 tries from 5 ms to
//! a minute, so a loop without one is caught after a few dozen turns. Every user's write and every fault renews all
//! budgets.

mod budget;
mod creations;
mod restarts;
mod traffic;

use super::Check;

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![
        Box::<creations::Creations>::default(),
        Box::<restarts::Restarts>::default(),
        Box::<traffic::Traffic>::default(),
    ]
}
