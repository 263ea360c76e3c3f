//! The signature of library functions.

use crate::value::{Outcome, Value};
use crate::work::Work;

/// A library function. It may consume its arguments.
pub(crate) type Native = for<'a, 'v> fn(&mut Work, &'a mut [Value<'v>]) -> Outcome<'v>;
