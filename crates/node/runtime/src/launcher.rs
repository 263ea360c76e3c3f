//! Starts shims, by asking their parent process to fork one. That process runs only while the runtime has sandboxes.

use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Interest};
use tokio::net::UnixStream;

use crate::processes::output_pipe;
use crate::runtime::Config;
use crate::sealed_binary::SealedBinary;
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::START_TIMEOUT;
use isopod_shim::protocol::{Ready, SETUP, Setup, send};

/// After a launch has taken this long, the next ones get a new parent.
const PARENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit of a shim's startup response.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Deserialize)]
#[serde(untagged)]
enum StartupResponse {
    Ready(Ready),
    Failed { error: String },
}

/// The connection to a parent, which exits when this is dropped.
struct Parent {
    /// A packet socket, of which only the readiness is used.
    socket: UnixStream,
    binary: SealedBinary,
}

impl Parent {
    fn start(config: &Config) -> Result<Self, Error> {
        let what = || format!("start {}", config.shim_exe.display());
        let (ours, theirs) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC).what(what)?;
        isopod_shim::set_nonblocking(&ours).what(what)?;
        let binary = SealedBinary::open(&config.shim_exe)?;
        let mut command = binary.command();
        command.args(&config.shim_args).arg(config.state.join("s")).env_clear();
        let mut child =
            command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::null()).spawn().what(what)?;
        // It exits at once, and its child goes on.
        tokio::spawn(async move { child.wait().await });
        Ok(Self { socket: UnixStream::from_std(ours.into()).what(what)?, binary })
    }

    async fn ask(&self, dir: &str, fds: &[RawFd]) -> std::io::Result<()> {
        let write = || Ok(send(self.socket.as_raw_fd(), dir.as_bytes(), fds)?);
        self.socket.async_io(Interest::WRITABLE, write).await.map(drop)
    }
}

#[derive(Default)]
pub(crate) struct Launcher(Mutex<Option<Arc<Parent>>>);

impl Launcher {
    /// Starts the shim of a new sandbox, and waits until it is ready.
    pub(crate) async fn launch(&self, config: &Config, setup: &Setup) -> Result<Ready, Error> {
        let mut forked = std::pin::pin!(self.fork(config, setup));
        if let Ok(ready) = tokio::time::timeout(PARENT_TIMEOUT, &mut forked).await {
            return ready;
        }
        tracing::warn!("a shim is slow to start: replacing the shims' parent process, which may be stuck");
        self.release();
        let ready = tokio::time::timeout(START_TIMEOUT - PARENT_TIMEOUT, forked).await;
        ready.unwrap_or_else(|_| {
            Err(Error::Timeout(format!("the shim was not ready within {START_TIMEOUT:?}")))
        })
    }

    async fn fork(&self, config: &Config, setup: &Setup) -> Result<Ready, Error> {
        let path = Path::new(&setup.dir).join(SETUP);
        let bytes = serde_json::to_vec(setup).map_err(Error::invalid)?;
        std::fs::write(&path, bytes).what(|| format!("write {}", path.display()))?;
        // The shim holds this lock through its stdin, which it closes once it is ready.
        let lock = File::open(&path).and_then(|file| file.lock().map(|()| file));
        let lock = lock.what(|| format!("lock {}", path.display()))?;
        let (response, stdout) = output_pipe()?;
        let fds = [lock.as_raw_fd(), stdout.as_raw_fd()];
        let mut parent = self.parent(config, None)?;
        if parent.ask(&setup.dir, &fds).await.is_err() {
            parent = self.parent(config, Some(&parent))?;
            parent.ask(&setup.dir, &fds).await.what(|| "reach the parent of the shims".to_owned())?;
        }
        drop((lock, stdout));
        let mut text = String::new();
        let mut lines = BufReader::new(response.take(RESPONSE_BYTES_MAX));
        lines.read_line(&mut text).await.what(|| "read the shim's response".to_owned())?;
        match serde_json::from_str(text.trim()) {
            Ok(StartupResponse::Ready(ready)) => parent.binary.forbid_execution().map(|()| ready),
            Ok(StartupResponse::Failed { error }) => {
                Err(Error::Shim(format!("failed to set up the sandbox: {error}")))
            }
            Err(_) => Err(Error::Shim(format!("invalid response from the shim: {text:?}"))),
        }
    }

    /// The current parent, or a new one if there is none or it is the `dead` one.
    fn parent(&self, config: &Config, dead: Option<&Arc<Parent>>) -> Result<Arc<Parent>, Error> {
        let mut current = self.0.lock();
        match current.as_ref().filter(|parent| dead.is_none_or(|dead| !Arc::ptr_eq(parent, dead))) {
            Some(parent) => Ok(parent.clone()),
            None => Ok(current.insert(Arc::new(Parent::start(config)?)).clone()),
        }
    }

    /// Lets the parent exit after the launches that have begun. Shims do not need it.
    pub(crate) fn release(&self) {
        self.0.lock().take();
    }
}
