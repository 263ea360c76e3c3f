//! Files that hold state or orders: [`atomic`] replacement, a [checksum](checksummed) against damage, and a check that no
//! other user can have written one ([`trusted`]).

pub mod atomic;
pub mod checksummed;
pub mod trusted;
