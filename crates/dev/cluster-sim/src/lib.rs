//! A deterministic simulation of a whole cluster: see crates/dev/cluster-sim/README.md.
//!
//! The product's API servers, controller managers, schedulers and kubelets run on one thread, with a virtual clock. Only
//! their edges are simulated: the store, the network, the container runtime and a storage driver. A seed
//! [generates](generate) a [script](script::Script) of actions and faults, [`run`] plays it, and [`checks`] see every
//! [occurrence](world::Occurrence).

pub mod actions;
pub mod checks;
pub mod cluster;
pub mod generate;
pub mod isolation;
pub mod nodes;
pub mod observer;
pub mod program;
pub mod run;
pub mod script;
pub mod search;
pub mod world;
