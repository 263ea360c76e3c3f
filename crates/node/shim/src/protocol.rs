//! The protocol between server and shim, spoken over the shim's Unix socket.
//!
//! A message is a four-byte big-endian length followed by JSON. File descriptors are passed with the first byte of a
//! message. A connection carries one request; `Watch`, `Exec` and `Attach` keep it open for further messages. Since
//! shims outlive servers, the two ends may be of different versions: fields are only ever added, and [`VERSION`]
//! changes when an old shim could not serve a new server.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::path::PathBuf;

use nix::cmsg_space;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, UnixAddr, recvmsg, sendmsg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::open_files::FileLimit;
use crate::userns::Mapping;

/// Version of the protocol.
pub const VERSION: u32 = 1;
/// Size limit of a message. Start requests contain paths, and exec requests a command line.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Limit on the descriptors in one message: stdin, stdout, stderr.
pub const FDS_MAX: usize = 3;

/// The cgroup of the shims. It is separate from the server's, so that a supervisor that stops the server spares them.
pub const CGROUP: &str = "/isopod-shim";
/// Name of a shim's socket in its directory.
pub const SOCKET: &str = "shim.sock";
/// Tells a shim to create its socket again, if that was deleted. A shim of an older release ignores it.
pub const LISTEN_SIGNAL: nix::sys::signal::Signal = nix::sys::signal::Signal::SIGURG;
/// Name of the file in a shim's directory that holds its process ID.
pub const PID_FILE: &str = "shim.pid";
/// Name of the file in a shim's directory that holds its [`Setup`].
pub const SETUP: &str = "setup.json";
/// Name, in a shim's directory, of the file at which the pod's user namespace is mounted, if it has one.
pub const USERNS: &str = "userns";

/// The deadline for starting a process, which is the kubelet's default for any call.
pub const START_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

/// A mount source that the OCI spec has as `target`, and that the shim opens. See `stage.rs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedMount {
    pub source: PathBuf,
    pub target: PathBuf,
    /// Device and inode that the source must have.
    pub identity: Option<(u64, u64)>,
    /// Whether to idmap it into the pod's user namespace.
    #[serde(default)]
    pub mapped: bool,
}

impl Reply {
    pub fn checked(self) -> Result<Self, crate::Error> {
        match self {
            Self::Failed { message } => Err(crate::Error::Shim(message)),
            other => Ok(other),
        }
    }
}

impl StagedMount {
    /// A source that is neither checked nor idmapped.
    pub fn plain(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Self {
        Self { source: source.into(), target: target.into(), identity: None, mapped: false }
    }
}

/// A request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub version: u32,
    pub call: Call,
}

/// A call from the server to a shim.
#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    /// Streams the state of all containers, then each change, until either end closes.
    Watch,
    /// Creates and starts a container; answered by `Started`.
    Start(Start),
    /// Sends a signal to the first process of a container, or to all of its processes.
    Signal { id: String, signal: i32, all: bool },
    /// Runs a process in a container; answered by `Started` and, when it ends, `Exited`.
    Exec(Exec),
    /// Connects to the streams of a running container; answered by `Attached`, then `Exited`.
    Attach(Streams),
    /// Reopens the log file.
    ReopenLog { id: String },
    /// Removes an exited container and its OCI runtime state.
    Remove { id: String },
    /// Kills all processes and exits.
    Shutdown,
}

/// How to start a container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Start {
    pub id: String,
    /// Directory with `config.json`.
    pub bundle: String,
    /// Log file; empty for none.
    pub log_path: String,
    /// The container's cgroup.
    pub cgroup: String,
    /// The host UID of the process, which owns its stdio.
    pub uid: u32,
    pub tty: bool,
    pub stdin: bool,
    /// Close stdin when the first client that attached to it leaves.
    pub stdin_once: bool,
    /// The container has no PID namespace of its own, so its processes may outlive its init process.
    pub shared_pids: bool,
    /// An OCI runtime to use instead of the built-in one.
    pub oci_runtime: Option<PathBuf>,
    /// That runtime is gVisor's `runsc`.
    #[serde(default)]
    pub gvisor: bool,
}

/// A process to run in a container. The descriptors of its streams come with the request, in the order
/// stdin, stdout, stderr; with a terminal there are none, and the terminal's comes with the answer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exec {
    pub id: String,
    pub args: Vec<String>,
    pub tty: bool,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Kill the process when the connection closes, which means that the caller timed out.
    pub kill_on_close: bool,
    /// The caller need not be woken for `Started`. A shim of an older release sends it anyway.
    #[serde(default)]
    pub only_exit: bool,
}

/// The streams of a container to attach to. The request carries the output descriptors, and the reply the one for stdin
/// or the terminal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Streams {
    pub id: String,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

/// A reply from a shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Failed {
        message: String,
    },
    Started {
        pid: i32,
        at_nanos: i64,
    },
    Attached,
    Exited(Exit),
    /// The current state of a container.
    State(State),
    /// The initial state of all containers has been sent.
    Synced,
}

/// A container as its shim sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub id: String,
    pub pid: i32,
    pub started_at_nanos: i64,
    pub exit: Option<Exit>,
}

/// The exit status of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit code, or 128 plus the number of the fatal signal.
    pub code: i32,
    pub at_nanos: i64,
    pub oom_killed: bool,
}

/// The sandbox configuration that a shim reads at startup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Setup {
    pub id: String,
    /// Directory of the shim, in which it makes `shim.sock`.
    pub dir: String,
    /// Where to pin the network namespace; none for the node's network.
    pub netns: Option<String>,
    /// A new IPC namespace (else the node's).
    pub new_ipc: bool,
    /// Host name in a new UTS namespace; none for the node's.
    pub hostname: Option<String>,
    /// One PID namespace for all containers.
    pub shared_pid_namespace: bool,
    /// The sysctls of the new namespaces.
    pub sysctls: Vec<(String, String)>,
    /// The ID mapping of the pod's user namespace.
    #[serde(default)]
    pub users: Option<Mapping>,
    /// The open file limit of the shim and its containers; none for the server's.
    #[serde(default)]
    pub open_files: Option<FileLimit>,
}

/// What a shim prints when it is ready.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ready {
    pub pid: i32,
    /// The init process of the shared PID namespace.
    pub pause_pid: Option<i32>,
}

/// Encodes a message.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_vec(message).expect("messages are plain data");
    let mut bytes = u32::try_from(json.len()).expect("messages are small").to_be_bytes().to_vec();
    bytes.extend(json);
    bytes
}

/// Takes a whole message off the front of `buffer`, if one is there.
pub fn decode<T: DeserializeOwned>(buffer: &mut Vec<u8>) -> io::Result<Option<T>> {
    let Some(header) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_be_bytes(*header) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other(format!("message of {length} bytes is too long")));
    }
    let Some(json) = buffer.get(4..4 + length) else { return Ok(None) };
    let message = serde_json::from_slice(json).map_err(io::Error::other)?;
    buffer.drain(..4 + length);
    Ok(Some(message))
}

/// Sends as much of `bytes` as the socket takes, with descriptors.
pub fn send(socket: RawFd, bytes: &[u8], fds: &[RawFd]) -> nix::Result<usize> {
    let rights = [ControlMessage::ScmRights(fds)];
    let control: &[ControlMessage<'_>] = if fds.is_empty() { &[] } else { &rights };
    sendmsg::<UnixAddr>(socket, &[IoSlice::new(bytes)], control, MsgFlags::MSG_NOSIGNAL, None)
}

/// Receives the available bytes and descriptors. Zero bytes means that the other end closed.
pub fn receive(socket: RawFd, buffer: &mut Vec<u8>, fds: &mut Vec<OwnedFd>) -> nix::Result<usize> {
    let mut chunk = [0u8; 8192];
    let mut control = cmsg_space!([RawFd; FDS_MAX]);
    let (n, received) = {
        let mut slices = [IoSliceMut::new(&mut chunk)];
        let message =
            recvmsg::<UnixAddr>(socket, &mut slices, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
        let mut received = Vec::new();
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(rights) = control {
                received.extend(rights);
            }
        }
        (message.bytes, received)
    };
    for fd in received {
        fds.push(own(fd));
    }
    buffer.extend_from_slice(&chunk[..n]);
    Ok(n)
}

#[allow(unsafe_code, reason = "descriptors arrive as numbers")]
fn own(fd: RawFd) -> OwnedFd {
    // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn message_is_decoded_only_once_all_its_bytes_arrive() {
        let sent = Request { version: VERSION, call: Call::ReopenLog { id: "x".into() } };
        let bytes = encode(&sent);
        let mut buffer = Vec::new();
        for (i, byte) in bytes.iter().enumerate() {
            assert!(decode::<Request>(&mut buffer).unwrap().is_none(), "after {i} bytes");
            buffer.push(*byte);
        }
        assert!(matches!(decode::<Request>(&mut buffer).unwrap().unwrap().call, Call::ReopenLog { .. }));
        assert!(buffer.is_empty());
    }

    /// Whether `now` has every field of `released`, with the same value.
    fn includes(now: &Value, released: &Value) -> bool {
        match released {
            Value::Object(fields) => {
                fields.iter().all(|(name, value)| now.get(name).is_some_and(|now| includes(now, value)))
            }
            _ => now == released,
        }
    }

    fn assert_kept<T: Serialize + DeserializeOwned>(released: &Value) {
        let now = serde_json::to_value(T::deserialize(released).unwrap()).unwrap();
        assert!(includes(&now, released), "{released} became {now}");
    }

    #[test]
    fn messages_of_released_shims_keep_their_names_and_fields() {
        let start = json!({"id": "c", "bundle": "/b", "log_path": "/l", "cgroup": "/g", "uid": 7, "tty": true,
            "stdin": true, "stdin_once": true, "shared_pids": true, "oci_runtime": "/runsc", "gvisor": true});
        let exec = json!({"id": "c", "args": ["sh"], "tty": true, "stdin": true, "stdout": true, "stderr": true,
            "kill_on_close": true});
        for call in [
            json!("Watch"),
            json!({"Start": start}),
            json!({"Signal": {"id": "c", "signal": 15, "all": true}}),
            json!({"Exec": exec}),
            json!({"Attach": {"id": "c", "stdin": true, "stdout": true, "stderr": true}}),
            json!({"ReopenLog": {"id": "c"}}),
            json!({"Remove": {"id": "c"}}),
            json!("Shutdown"),
        ] {
            assert_kept::<Request>(&json!({"version": VERSION, "call": call}));
        }
        let exit = json!({"code": 137, "at_nanos": 2, "oom_killed": true});
        for reply in [
            json!("Done"),
            json!({"Failed": {"message": "why"}}),
            json!({"Started": {"pid": 9, "at_nanos": 1}}),
            json!("Attached"),
            json!({"Exited": exit}),
            json!({"State": {"id": "c", "pid": 9, "started_at_nanos": 1, "exit": exit}}),
            json!("Synced"),
        ] {
            assert_kept::<Reply>(&reply);
        }
    }

    #[test]
    fn a_length_beyond_the_limit_is_an_error() {
        assert!(decode::<Request>(&mut vec![0xff; 8]).is_err());
    }
}
