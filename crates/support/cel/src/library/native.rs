//! The signature of library functions.

use crate::value::{Outcome, Value};
use crate::work::Work;

/// A function. It may take its arguments away.
pub(crate) type Native = for<'a, 'v> fn(&mut Work, &'a mut [Value<'v>]) -> Outcome<'v>;
