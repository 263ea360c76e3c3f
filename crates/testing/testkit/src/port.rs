//! Loopback ports for tests that run beside others.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A loopback address for a server that binds it later or more than once, or for a client that must be refused.
///
/// The kernel may give a closed port to the next socket, so one stays bound here until the process ends. It does not
/// listen and has `SO_REUSEADDR`, which lets in a server that asks for this very port as those of Rust and Go do.
///
/// # Panics
///
/// If no port is free.
pub fn reserved_address() -> SocketAddr {
    let reserve = || {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Box::leak(Box::new(socket)).local_addr()
    };
    reserve().expect("a free port on loopback")
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reserved_address_refuses_clients_unless_a_server_has_bound_it() {
        let address = reserved_address();
        for _ in 0..2 {
            assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
            let listener = TcpListener::bind(address).unwrap();
            let _client = TcpStream::connect(address).unwrap();
            listener.accept().unwrap();
        }
    }

    /// Without the reservation, about a hundred of these listeners would get one of the ports.
    #[test]
    fn reserved_address_is_given_to_no_other_listener() {
        let reserved: HashSet<SocketAddr> = (0..200).map(|_| reserved_address()).collect();
        assert_eq!(reserved.len(), 200);
        for _ in 0..4000 {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            assert!(!reserved.contains(&listener.local_addr().unwrap()));
        }
    }
}
