//! Compares with Go.
