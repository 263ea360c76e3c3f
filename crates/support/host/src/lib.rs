//! The machine that the process runs on: its [`mounts`], its [`cgroups`], its [`name_service`], and the [`userns`] that may
//! limit the process.

pub mod cgroups;
pub mod mounts;
pub mod name_service;
pub mod userns;
