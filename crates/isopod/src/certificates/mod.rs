//! The certificates of `isopod server` while it runs, and `isopod certificate`.

pub(crate) mod command;
mod rotate;
mod served;

pub(crate) use served::{ServedCertificates, write_kubeconfig};
