//! The CEL function libraries of Kubernetes, one file per library.

mod authorizer;
mod declared;
mod format;
mod formats;
mod lists;
mod native;
mod net;
mod opaque;
pub(crate) mod pattern;
mod quantity;
mod semver;
mod standard;
mod strings;
pub(crate) mod time;
mod times;
mod url;

pub(crate) use authorizer::{complete_check, decision_value};
pub(crate) use declared::{FUNCTIONS, Overload};
pub(crate) use format::{Clause, FormatError, clause_type_error, clauses};
pub(crate) use native::Native;
pub(crate) use opaque::LibraryData;
pub use opaque::LibraryValue;
pub use semver::SemverError;
pub(crate) use strings::{SearchFunction, searching};
pub use url::is_request_uri;

/// The implementation of a function, which selects the overload by its arguments.
pub(crate) fn native(name: &str) -> Option<Native> {
    let libraries = [
        standard::native,
        times::native,
        strings::native,
        lists::native,
        net::native,
        url::native,
        quantity::native,
        semver::native,
        formats::native,
        authorizer::native,
    ];
    libraries.iter().find_map(|library| library(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_declared_function_is_implemented() {
        // These are not plain calls, and have their own plan nodes.
        let special = ["_?_:_", "_&&_", "_||_", "_==_", "_!=_", "_[_]", "_[?_]", "or", "orValue", "check"];
        let names = FUNCTIONS.keys().filter(|name| !special.contains(&&***name));
        let missing: Vec<_> = names.filter(|name| native(name).is_none()).collect();
        assert_eq!(missing, Vec::<&Box<str>>::new());
    }
}
