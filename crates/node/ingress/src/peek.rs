//! Looks at the first bytes of a connection without consuming them, so that whoever serves it gets all of them.

use nix::sys::socket::{MsgFlags, recv};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Why a parser has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// More bytes are needed.
    Incomplete,
    /// No further bytes can make these valid.
    Invalid,
}

/// Waits until `parse` accepts what the client has sent. Fails if that takes more than `bytes_max` bytes.
pub(crate) async fn peek<T>(
    stream: &TcpStream,
    bytes_max: usize,
    parse: fn(&[u8]) -> Result<T, ParseError>,
) -> io::Result<T> {
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        let parsed = stream.try_io(Interest::READABLE, || {
            let mut buffer = vec![0; bytes_max];
            let length = recv(stream.as_raw_fd(), &mut buffer, MsgFlags::MSG_PEEK)?;
            parse(&buffer[..length]).map_err(|error| match error {
                // This clears the socket's readiness, which returns when more bytes arrive.
                ParseError::Incomplete if !is_closed && length < bytes_max => ErrorKind::WouldBlock.into(),
                ParseError::Incomplete | ParseError::Invalid => ErrorKind::InvalidData.into(),
            })
        });
        match parsed {
            Err(error) if error.kind() == ErrorKind::WouldBlock && !is_closed => {}
            parsed => return parsed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn line(bytes: &[u8]) -> Result<usize, ParseError> {
        bytes.iter().position(|byte| *byte == b'\n').ok_or(ParseError::Incomplete)
    }

    /// Peeks at a connection whose client sends `parts` one by one and closes. Also returns what is left to read.
    async fn peek_at(parts: &[&str]) -> (Option<usize>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let send = async move {
            for part in parts {
                client.write_all(part.as_bytes()).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let (found, ()) = tokio::join!(peek(&stream, 8, line), send);
        let mut left = String::new();
        stream.read_to_string(&mut left).await.unwrap();
        (found.ok(), left)
    }

    #[tokio::test]
    async fn waits_for_enough_bytes_and_consumes_none() {
        assert_eq!(peek_at(&["a", "b", "c\nd"]).await, (Some(3), "abc\nd".into()));
        assert_eq!(peek_at(&["ab"]).await, (None, "ab".into()));
        assert_eq!(peek_at(&[]).await, (None, String::new()));
        assert_eq!(peek_at(&["12345678\n"]).await.0, None);
    }
}
