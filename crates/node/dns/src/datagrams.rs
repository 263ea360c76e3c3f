//! Receives and answers UDP datagrams in batches, with one system call for each direction.
//!
//! A socket is bound to one address, which is therefore the source of its responses.
//!
//! This file is `unsafe` because nix's headers for `recvmmsg` and `sendmmsg` cannot be kept in a task, and would be
//! allocated for each batch.
#![allow(unsafe_code, reason = "see the header")]

use nix::errno::Errno;
use nix::libc;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Most datagrams in a batch. Its first response waits for the last, and more would save little.
const BATCH_MAX: usize = 16;

/// Longest request. A query with EDNS options is some hundred bytes.
const REQUEST_BYTES_MAX: usize = 4096;

/// A server's socket. It is watched only for reading, since the kernel would otherwise wake a thread for each response
/// that has left.
pub(crate) struct Socket(AsyncFd<UdpSocket>);

impl Socket {
    pub(crate) fn new(socket: tokio::net::UdpSocket) -> io::Result<Self> {
        let socket = socket.into_std()?;
        // SAFETY: a socket owns its descriptor until it is dropped.
        Ok(Self(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?))
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().local_addr()
    }

    /// Sends one datagram, or fails if the send buffer is full: nothing would limit the responses that wait for it.
    pub(crate) fn send_to(&self, bytes: &[u8], client: SocketAddr) -> io::Result<usize> {
        self.0.get_ref().send_to(bytes, client)
    }
}

/// An address of either family, as the kernel reads and writes it.
#[repr(C)]
union RawAddress {
    v4: libc::sockaddr_in,
    v6: libc::sockaddr_in6,
}

impl RawAddress {
    fn get(&self) -> SocketAddr {
        // SAFETY: all bytes are initialized, and both fields consist of integers, for which any bytes are valid.
        let (v4, v6) = unsafe { (self.v4, self.v6) };
        if i32::from(v4.sin_family) == libc::AF_INET {
            return (Ipv4Addr::from_bits(u32::from_be(v4.sin_addr.s_addr)), u16::from_be(v4.sin_port)).into();
        }
        let port = u16::from_be(v6.sin6_port);
        SocketAddrV6::new(v6.sin6_addr.s6_addr.into(), port, v6.sin6_flowinfo, v6.sin6_scope_id).into()
    }
}

/// The buffers for one request and its response.
struct Slot {
    client: RawAddress,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl Slot {
    fn new() -> Self {
        // SAFETY: it consists of integers.
        let client = unsafe { std::mem::zeroed() };
        Self { client, request: Vec::with_capacity(REQUEST_BYTES_MAX), response: Vec::new() }
    }
}

/// The arguments of one system call. They point into the slots, so they live only for that call.
struct Headers {
    messages: [libc::mmsghdr; BATCH_MAX],
    buffers: [libc::iovec; BATCH_MAX],
    count: usize,
}

impl Headers {
    fn new() -> Self {
        // SAFETY: it consists of integers and raw pointers.
        unsafe { std::mem::zeroed() }
    }

    fn push(&mut self, client: &mut RawAddress, bytes: *mut u8, length: usize) {
        self.buffers[self.count] = libc::iovec { iov_base: bytes.cast(), iov_len: length };
        let header = &mut self.messages[self.count].msg_hdr;
        header.msg_name = std::ptr::from_mut(client).cast();
        header.msg_namelen = size_of::<RawAddress>() as libc::socklen_t;
        self.count += 1;
    }

    /// The headers, each with its buffer.
    fn linked(&mut self) -> &mut [libc::mmsghdr] {
        let messages = &mut self.messages[..self.count];
        for (message, buffer) in messages.iter_mut().zip(&mut self.buffers) {
            (message.msg_hdr.msg_iov, message.msg_hdr.msg_iovlen) = (buffer, 1);
        }
        messages
    }
}

/// Requests and their responses. It grows only when a batch fills it, so an idle server has the buffers for one.
pub(crate) struct Batch {
    slots: Vec<Slot>,
    received: usize,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Self { slots: vec![Slot::new()], received: 0 }
    }

    /// Replaces the batch with the datagrams that are waiting, and returns their number, which is at least one.
    pub(crate) fn poll_receive(
        &mut self,
        socket: &Socket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if self.received == self.slots.len() {
            self.slots.resize_with((2 * self.received).min(BATCH_MAX), Slot::new);
        }
        self.received = 0;
        while self.received == 0 {
            let mut readiness = ready!(socket.0.poll_read_ready(context))?;
            match self.receive(socket) {
                Ok(count) => self.received = count,
                Err(Errno::EAGAIN) => {}
                Err(errno) => return Poll::Ready(Err(errno.into())),
            }
            // The kernel has found the queue empty, so another call would only fail.
            if self.received < self.slots.len() {
                readiness.clear_ready();
            }
        }
        Poll::Ready(Ok(self.received))
    }

    fn receive(&mut self, socket: &Socket) -> Result<usize, Errno> {
        let mut headers = Headers::new();
        for slot in &mut self.slots {
            headers.push(&mut slot.client, slot.request.as_mut_ptr(), REQUEST_BYTES_MAX);
        }
        let (messages, fd) = (headers.linked(), socket.0.as_raw_fd());
        // SAFETY: each header points to the address and the request of its own slot, and states their capacity.
        let count = Errno::result(unsafe {
            libc::recvmmsg(fd, messages.as_mut_ptr(), messages.len() as u32, 0, std::ptr::null_mut())
        })? as usize;
        for (slot, message) in self.slots.iter_mut().zip(&messages[..count]) {
            // SAFETY: the kernel has written that many bytes, which without MSG_TRUNC is at most the capacity.
            unsafe { slot.request.set_len(message.msg_len as usize) };
            slot.response.clear();
        }
        Ok(count)
    }

    /// Each client, its request, and an empty buffer for the response. One that stays empty is not sent.
    pub(crate) fn requests(&mut self) -> impl Iterator<Item = (SocketAddr, &[u8], &mut Vec<u8>)> {
        let slots = self.slots[..self.received].iter_mut();
        slots.map(|slot| (slot.client.get(), &slot.request[..], &mut slot.response))
    }

    /// Sends the responses. One that fails, as for a full send buffer or a missing route, is lost, and its client asks
    /// again.
    pub(crate) fn respond(&mut self, socket: &Socket) {
        let mut headers = Headers::new();
        for slot in self.slots[..self.received].iter_mut().filter(|slot| !slot.response.is_empty()) {
            headers.push(&mut slot.client, slot.response.as_mut_ptr(), slot.response.len());
        }
        let mut left = headers.linked();
        while !left.is_empty() {
            // SAFETY: each header points to the address and the response of a slot, and states their length.
            let sent =
                unsafe { libc::sendmmsg(socket.0.as_raw_fd(), left.as_mut_ptr(), left.len() as u32, 0) };
            // The call ends before the first that fails, and is an error only if it begins with that.
            left = &mut left[sent.max(1) as usize..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::net::UdpSocket;

    async fn server(at: &str) -> Socket {
        Socket::new(UdpSocket::bind(at).await.unwrap()).unwrap()
    }

    /// A connected socket accepts only responses from the address that it has sent to.
    async fn send(server: &Socket, request: &[u8]) -> UdpSocket {
        let client =
            UdpSocket::from_std(isopod_connections::udp::connect(server.address().unwrap()).unwrap());
        let client = client.unwrap();
        client.send(request).await.unwrap();
        client
    }

    async fn response(client: &UdpSocket) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * REQUEST_BYTES_MAX);
        client.recv_buf(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn each_client_of_a_burst_gets_its_own_response_from_the_address_that_it_asked() {
        for at in ["127.0.0.2:0", "[::1]:0"] {
            let (server, mut batch, mut clients) = (server(at).await, Batch::new(), Vec::new());
            for number in 0..50 {
                clients.push(send(&server, &vec![number; usize::from(50 - number)]).await);
            }
            let mut sizes = Vec::new();
            while sizes.iter().sum::<usize>() < clients.len() {
                sizes.push(poll_fn(|context| batch.poll_receive(&server, context)).await.unwrap());
                for (client, request, response) in batch.requests() {
                    assert_eq!(client, clients[usize::from(request[0])].local_addr().unwrap());
                    response.extend(request);
                }
                batch.respond(&server);
            }
            assert_eq!((sizes[0], sizes.iter().max()), (1, Some(&BATCH_MAX)));
            for (number, client) in (0..).zip(&clients) {
                assert_eq!(response(client).await, vec![number; usize::from(50 - number)]);
            }
        }
    }

    #[tokio::test]
    async fn a_missing_or_failed_response_does_not_lose_the_later_ones() {
        let server = server("127.0.0.1:0").await;
        let mut batch = Batch { slots: (0..BATCH_MAX).map(|_| Slot::new()).collect(), received: 0 };
        let mut clients = Vec::new();
        for request in [&b"first"[..], b"", b"fails", &[7; REQUEST_BYTES_MAX + 1]] {
            clients.push(send(&server, request).await);
        }
        assert_eq!(poll_fn(|context| batch.poll_receive(&server, context)).await.unwrap(), 4);
        for (_, request, response) in batch.requests() {
            // No datagram can be that long.
            response.extend(if request == b"fails" { &[0; 70_000] } else { request });
        }
        batch.respond(&server);
        assert_eq!(response(&clients[0]).await, b"first");
        assert_eq!(response(&clients[3]).await, [7; REQUEST_BYTES_MAX]);
        server.send_to(b"later", clients[1].local_addr().unwrap()).unwrap();
        assert_eq!(response(&clients[1]).await, b"later");
    }
}
