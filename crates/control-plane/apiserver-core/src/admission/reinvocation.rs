//! Reinvocation: which mutators run again because a later one changed the object.
//!
//! As in upstream, there are at most two passes, and the second runs only mutators that ran in the first.

use std::collections::HashSet;

use isopod_api::Value;

/// State carried from the first mutation pass to the second.
#[derive(Debug, Default)]
pub struct Reinvocation {
    /// Whether this is the second pass.
    pub again: bool,
    /// Whether a second pass was requested.
    pub wanted: bool,
    /// Mutating webhooks.
    pub webhooks: InvokedMutators,
    /// Mutating policies.
    pub policies: InvokedMutators,
}

/// The webhooks or policies that were invoked, and which of them must be reinvoked.
#[derive(Debug, Default)]
pub struct InvokedMutators {
    left: Option<Value>,
    before: HashSet<String>,
    again: HashSet<String>,
}

impl InvokedMutators {
    /// Whether a mutator from the first pass must be reinvoked.
    pub fn is_due(&self, key: &str) -> bool {
        self.again.contains(key)
    }

    /// Records the invocation of a mutator whose `reinvocationPolicy` is `IfNeeded`.
    pub fn note(&mut self, key: &str) {
        self.before.insert(key.to_owned());
    }

    /// Marks all mutators recorded so far for reinvocation, because the object changed.
    pub fn changed(&mut self) {
        self.again.extend(self.before.drain());
    }

    /// Starts a pass. If the object changed since [`InvokedMutators::leave`], marks the recorded mutators for reinvocation.
    pub fn enter(&mut self, object: &Value) {
        if self.left.as_ref() != Some(object) {
            self.changed();
        }
    }

    /// Ends a pass. The object is saved only if a mutator may need reinvocation.
    pub fn leave(&mut self, object: &Value) {
        self.left = (!self.before.is_empty()).then(|| object.clone());
    }
}
