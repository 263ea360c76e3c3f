//! The shim as a standalone binary. This crate's tests run it.

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    isopod_runtime::shim::main(&args)
}
