//! What docs/ci.md offers: the GitHub Action and the crate for kube-rs tests.

mod action;
mod rust;
