//! What a simulated container does. The runtime acts on it, and the checks derive from it which pods can run.
//!
//! The container's `args` are the program, such as `[run-for=10s, exit=1]`. An image whose name contains
//! [`MISSING_IMAGE`] cannot be pulled.

use std::time::Duration;

use isopod_api::duration;
use isopod_api::view::core::Container;

/// Marks an image that no registry has.
pub const MISSING_IMAGE: &str = "missing";

/// The behaviour of a container. The default runs until it is stopped, and passes its probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Program {
    /// `run-for=10s`: it exits by itself.
    pub run_for: Option<Duration>,
    /// `exit=1`: the code with which it exits by itself.
    pub exit_code: i32,
    /// `ready-after=5s`: its exec probes fail until then.
    pub ready_after: Duration,
    /// `never-ready`: its exec probes always fail.
    pub is_never_ready: bool,
    /// `stop-after=20s`: how long it takes to exit on SIGTERM.
    pub stop_after: Duration,
    /// `stop-code=0`: the code with which it then exits, instead of 143.
    pub stop_code: Option<i32>,
}

impl Program {
    /// Reads arguments. Others than the above are the business of a real image, and have no effect.
    pub fn parse<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Self {
        let mut program = Self::default();
        for argument in arguments {
            let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
            let time = duration::parse(value).ok();
            match name {
                "run-for" => program.run_for = time,
                "exit" => program.exit_code = value.parse().unwrap_or_default(),
                "ready-after" => program.ready_after = time.unwrap_or_default(),
                "never-ready" => program.is_never_ready = true,
                "stop-after" => program.stop_after = time.unwrap_or_default(),
                "stop-code" => program.stop_code = value.parse().ok(),
                _ => {}
            }
        }
        program
    }

    /// The program of a container.
    pub fn of(container: &Container) -> Self {
        Self::parse(container.args())
    }
}
