//! Tests SCTP through kube-proxy in every mode: messages keep their boundaries, stream and payload protocol identifier,
//! and a Service without endpoints is refused.
//!
//! Container hosts often lack SCTP, so the test copies itself into a virtual machine with Debian's kernel. It is run by
//! `make test-all`, not by `make test`.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]
#![allow(clippy::disallowed_methods, reason = "runs the script that boots the machine")]

use isopod_proxy::{Config, Mode};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, isolated, run};
use nix::libc::{self, sctp_sndinfo};
use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage,
    bind, connect, listen, recvmsg, send, setsockopt, socket,
};
use nix::{cmsg_space, setsockopt_impl, sockopt_impl};
use serde_json::{Value, json};
use std::io::IoSliceMut;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

sockopt_impl!(TellOrigin, SetOnly, libc::IPPROTO_SCTP, libc::SCTP_RECVRCVINFO, bool);
sockopt_impl!(SendAs, SetOnly, libc::IPPROTO_SCTP, libc::SCTP_DEFAULT_SNDINFO, sctp_sndinfo);

const SERVICE: &str = "10.43.0.80:80";
const NODE_PORT: &str = "192.0.2.1:30080";
const INSIDE: &str = "inside";
const DONE: &str = "SCTP is served";

fn main() {
    if std::env::args().nth(1).as_deref() == Some(INSIDE) {
        for mode in [Mode::Nftables, Mode::Userspace] {
            check(mode);
        }
        println!("{DONE}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    std::fs::copy(std::env::current_exe().unwrap(), file("sctp")).unwrap();
    std::fs::write(file("programs"), "/usr/sbin/nft\n/usr/sbin/ip\n").unwrap();
    // BusyBox's `ip` cannot create a veth peer in another namespace.
    let run = format!("#!/bin/sh\nmodprobe sctp && PATH=/usr/sbin:$PATH exec /test/sctp {INSIDE} 2>&1\n");
    std::fs::write(file("run"), run).unwrap();
    std::fs::set_permissions(file("run"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/vm");
    let output = Command::new(script).arg(directory.path()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(DONE), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

fn open() -> OwnedFd {
    let socket =
        socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, SockProtocol::Sctp).unwrap();
    setsockopt(&socket, TellOrigin, &true).unwrap();
    socket
}

fn address(text: &str) -> SockaddrStorage {
    text.parse::<SocketAddr>().unwrap().into()
}

/// Stream, payload protocol and length of the next message; `None` at the end.
fn receive(socket: &impl AsFd) -> Option<(u16, u32, usize)> {
    let mut buffer = vec![0; 256 << 10];
    let mut control = cmsg_space!(libc::sctp_rcvinfo);
    let mut parts = [IoSliceMut::new(&mut buffer)];
    let message =
        recvmsg::<()>(socket.as_fd().as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty()).unwrap();
    let info = message.cmsgs().unwrap().next()?;
    let ControlMessageOwned::Unknown(info) = info else { panic!("{info:?}") };
    assert!(message.flags.contains(MsgFlags::MSG_EOR), "a message is whole");
    let bytes = info.data_bytes;
    let stream = u16::from_ne_bytes([bytes[0], bytes[1]]);
    Some((stream, u32::from_ne_bytes(bytes[8..12].try_into().unwrap()), message.bytes))
}

fn send_message(socket: &impl AsFd, (stream, protocol, length): (u16, u32, usize)) {
    let info =
        sctp_sndinfo { snd_sid: stream, snd_flags: 0, snd_ppid: protocol, snd_context: 0, snd_assoc_id: 0 };
    setsockopt(socket, SendAs, &info).unwrap();
    assert_eq!(send(socket.as_fd().as_raw_fd(), &vec![7; length], MsgFlags::empty()), Ok(length));
}

/// Replies to each message with one of the same kind that is one byte longer.
fn serve(pod: &Netns) {
    let socket = pod.within(open);
    bind(socket.as_raw_fd(), &address("10.42.0.2:8080")).unwrap();
    listen(&socket, Backlog::new(8).unwrap()).unwrap();
    std::thread::spawn(move || {
        for client in TcpListener::from(socket).incoming() {
            let client = client.unwrap();
            while let Some((stream, protocol, length)) = receive(&client) {
                send_message(&client, (stream, protocol, length + 1));
            }
        }
    });
}

fn check(mode: Mode) {
    isolated(|| {
        run("sysctl -qw net.ipv4.ip_forward=1");
        let (node, outside, pod) = (Netns::current(), Netns::new(), Netns::new());
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        node.join("pod2", "10.42.0.1/24", &pod, "eth0", "10.42.0.2/24");
        outside.run("ip route add default via 192.0.2.1");
        pod.run("ip route add default via 10.42.0.1");
        serve(&pod);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let api = FakeApi::default();
        put(&api, json!([{"addresses": ["10.42.0.2"]}]));
        let config = Config {
            mode: Some(mode),
            cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()],
            service_cidrs: vec!["10.43.0.0/16".parse().unwrap()],
            ..Config::new("node-1")
        };
        let entered = runtime.enter();
        runtime.spawn(isopod_proxy::run(config, api.client().into(), CancellationToken::new()));
        drop(entered);
        for to in [SERVICE, NODE_PORT] {
            let client = until(&format!("{mode} serves {to}"), || {
                let client = outside.within(open);
                connect(client.as_raw_fd(), &address(to)).is_ok().then_some(client)
            });
            for message in [(0, 0, 5), (7, 60, 1), (3, 46, 100_000), (7, 60, 1_400)] {
                send_message(&client, message);
                assert_eq!(receive(&client), Some((message.0, message.1, message.2 + 1)), "{mode} {to}");
            }
        }
        put(&api, json!([]));
        until(&format!("{mode} refuses"), || {
            connect(outside.within(open).as_raw_fd(), &address(SERVICE)).is_err().then_some(())
        });
    });
}

fn put(api: &FakeApi, endpoints: Value) {
    api.put(
        "api/v1/nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-1"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}),
    );
    api.put(
        "api/v1/services",
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "ns"},
            "spec": {"clusterIP": "10.43.0.80", "clusterIPs": ["10.43.0.80"],
                "ports": [{"port": 80, "protocol": "SCTP", "nodePort": 30080}]}}),
    );
    api.put(
        "apis/discovery.k8s.io/v1/endpointslices",
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": "web-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "ports": [{"port": 8080, "protocol": "SCTP"}], "endpoints": endpoints}),
    );
}

/// Waits until there is what `found` looks for.
fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(there) = found() {
            return there;
        }
        assert!(Instant::now() < deadline, "{what}: did not come true");
        std::thread::sleep(Duration::from_millis(10));
    }
}
