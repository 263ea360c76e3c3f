//! How a server, an agent or a standalone component runs as a long-lived process.
//!
//! It [notifies](notify) its service manager, stops at a [signal](shutdown), and can [`restart`] in place, with a
//! [`handover`] of its listening sockets. It may be a [`systemd`] service, or the main process of a [`container`].

pub mod container;
pub mod fatal_signal;
pub mod handover;
pub mod log_writer;
pub mod notify;
pub mod restart;
pub mod service;
pub mod shutdown;
pub mod systemd;
pub mod watchdog;
