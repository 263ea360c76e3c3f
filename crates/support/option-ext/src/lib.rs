//! Replaces the crate of this name, whose licence is not permissive, for `dirs-sys`, which `rustic_core` needs.
//!
//! It has the one method that `dirs-sys` calls. isopod uses no cache directory, so it never runs.

/// Methods of [`Option`].
pub trait OptionExt<T> {
    /// Whether it has a value that equals this one.
    fn contains<U: PartialEq<T>>(&self, value: &U) -> bool;
}

impl<T> OptionExt<T> for Option<T> {
    fn contains<U: PartialEq<T>>(&self, value: &U) -> bool {
        self.as_ref().is_some_and(|own| value == own)
    }
}
