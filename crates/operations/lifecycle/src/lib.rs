//! Starts and stops the server or agent on this machine: the steps of `isopod up`, `check`, `down` and `rejoin`.
//!
//! `isopod up` [checks](check) the machine, starts the process as its [`service`] or in the [`background`], and waits for
//! [a server](up_server) or [an agent](up_agent). The binary puts these steps in order, since it has the server's flags.
//! [`down`] and [`rejoin`] need only the data directory. An [`upgrade`] restarts each node with another binary.
//!
//! `isopod up` starts no server or agent of its own while the system service is enabled. It applies each flag, warns or
//! fails.

#![warn(missing_docs)]

#[macro_use]
extern crate isopod_cli;

pub mod background;
pub mod check;
pub mod down;
pub mod node_ip;
mod purge;
pub mod rejoin;
pub mod service;
mod teardown;
pub mod up_agent;
pub mod up_server;
pub mod upgrade;
