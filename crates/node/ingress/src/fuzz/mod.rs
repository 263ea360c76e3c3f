//! Fuzz targets for what clients and backends send to the proxy. See fuzz/README.md.
//!
//! Each accepts arbitrary bytes and panics only if an invariant is violated. They are compiled only for tests or with
//! the `fuzzing` feature, and open no sockets.

mod handshakes;
#[cfg(test)]
mod headers_test;
mod in_memory;
mod pipe;
mod requests;
mod responses;

pub(crate) use pipe::{Pipe, connect};

use isopod_fuzzing::Target;

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    ("http-requests", requests::run, requests::seeds),
    ("http-responses", responses::run, responses::seeds),
    ("proxy-protocol", handshakes::proxy_header, handshakes::proxy_header_seeds),
    ("client-hello", handshakes::hello, handshakes::hello_seeds),
];

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_holds_on_mutations_of_its_seeds() {
        for (name, ..) in super::TARGETS {
            isopod_fuzzing::run_mutations(super::TARGETS, name, 1000);
        }
    }
}
