//! Upstream's etcd as a single member on loopback.

use crate::{Process, reserved_address, until};
use anyhow::{Result, ensure};
use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const START_TIME_MAX: Duration = Duration::from_secs(60);

/// A running etcd, killed when this is dropped.
#[derive(Debug)]
pub struct Etcd {
    /// The client URL.
    pub url: String,
    _process: Process,
}

impl Etcd {
    /// Starts `program` on a new or restored data directory, and waits until it has a leader.
    pub fn start(program: impl AsRef<Path>, data_dir: &Path) -> Result<Self> {
        let address = reserved_address();
        let [url, peer] = [address, reserved_address()].map(|address| format!("http://{address}"));
        let mut command = Command::new(program.as_ref());
        command.arg("--data-dir").arg(data_dir).stdout(Stdio::null()).stderr(Stdio::null());
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        let process = Process::start(command.arg(format!("--initial-cluster=default={peer}")))?;
        until("etcd is healthy", START_TIME_MAX, || {
            let mut stream = TcpStream::connect(address)?;
            stream.set_read_timeout(Some(START_TIME_MAX))?;
            stream.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
            let response = read_to_string(stream)?;
            ensure!(response.contains(r#""health":"true""#), "{response}");
            Ok(())
        })?;
        Ok(Self { url, _process: process })
    }
}
