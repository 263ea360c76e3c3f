//! A socket filter that drops packets from disallowed sources.
//!
//! It is a classic BPF program (`SO_ATTACH_FILTER`), which every kernel supports without privileges. On a listening TCP
//! socket it drops the SYN, so the client gets no response, as with a firewall.

use ipnet::IpNet;
use isopod_proxy_core::AllowedSources;
use nix::libc::{self, sock_filter, sock_fprog};
use nix::sys::socket::setsockopt;
use nix::{setsockopt_impl, sockopt_impl};
use std::io;
use std::os::fd::AsFd;

sockopt_impl!(AttachFilter, SetOnly, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, sock_fprog);

/// The BPF return values that accept and drop a packet.
const PASS: u32 = u32::MAX;
const DROP: u32 = 0;

/// Attaches a socket filter that accepts only the allowed sources. Fails if they do not fit in a BPF program: about
/// 1,000.
pub(super) fn attach(socket: &impl AsFd, audience: &AllowedSources) -> io::Result<()> {
    let mut program = match audience {
        AllowedSources::All => vec![answer(PASS)],
        AllowedSources::Only(sources) => program(sources),
    };
    let len = program.len().try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok(setsockopt(socket, AttachFilter, &sock_fprog { len, filter: program.as_mut_ptr() })?)
}

/// One block per source: compare the words of the source address that the CIDR fixes, and accept on a match.
fn program(sources: &[IpNet]) -> Vec<sock_filter> {
    let mut out = Vec::new();
    for source in sources {
        // Where the source address begins in the header of its family.
        let (offset, network, mask) = match source {
            IpNet::V4(net) => (12, net.network().octets().to_vec(), net.netmask().octets().to_vec()),
            IpNet::V6(net) => (8, net.network().octets().to_vec(), net.netmask().octets().to_vec()),
        };
        let word = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("addresses are whole words"));
        let words = (0..).zip(network.chunks(4).zip(mask.chunks(4)));
        let fixed: Vec<_> =
            words.map(|(n, (net, mask))| (n, word(net), word(mask))).filter(|w| w.2 != 0).collect();
        for (number, (n, network, mask)) in (1..).zip(&fixed) {
            // The instructions left in this block after the comparison, including the return.
            let rest = (fixed.len() - number) * 3 + 1;
            let at = (libc::SKF_NET_OFF + offset + n * 4) as u32;
            out.push(instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at, 0));
            out.push(instruction(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, *mask, 0));
            out.push(instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, *network, rest as u8));
        }
        out.push(answer(PASS));
    }
    out.push(answer(DROP));
    out
}

fn answer(value: u32) -> sock_filter {
    instruction(libc::BPF_RET | libc::BPF_K, value, 0)
}

/// `otherwise` is how many instructions a comparison skips when it fails.
fn instruction(code: u32, k: u32, otherwise: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: otherwise, k }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind;
    use std::net::UdpSocket;
    use std::time::Duration;

    #[test]
    fn socket_filter_passes_only_allowed_sources() {
        let heard = |at: &str, sources: &[&str]| {
            let socket = UdpSocket::bind(at).unwrap();
            let sources = sources.iter().map(|source| source.parse().unwrap()).collect();
            attach(&socket, &AllowedSources::Only(sources)).unwrap();
            let client = UdpSocket::bind(at).unwrap();
            client.send_to(b"x", socket.local_addr().unwrap()).unwrap();
            // On loopback, a datagram has been delivered or dropped when the send returns.
            socket.set_nonblocking(true).unwrap();
            match socket.recv_from(&mut [0; 8]) {
                Ok(_) => true,
                Err(error) if error.kind() == ErrorKind::WouldBlock => false,
                Err(error) => panic!("{error}"),
            }
        };
        let v4 = "127.0.0.1:0";
        assert!(heard(v4, &["127.0.0.0/8"]));
        assert!(heard(v4, &["192.0.2.0/24", "127.0.0.1/32"]));
        assert!(heard(v4, &["0.0.0.0/0"]));
        assert!(!heard(v4, &["192.0.2.0/24", "127.0.0.2/32"]));
        assert!(!heard(v4, &[]));
        let v6 = "[::1]:0";
        assert!(heard(v6, &["2001:db8::/32", "::1/128"]));
        assert!(!heard(v6, &["2001:db8::/32", "::2/127"]));
    }

    #[test]
    fn new_socket_filter_replaces_the_old_one() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        attach(&socket, &AllowedSources::Only(Vec::new())).unwrap();
        attach(&socket, &AllowedSources::All).unwrap();
        socket.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        assert_eq!(socket.recv(&mut [0; 8]).unwrap(), 1);
    }
}
