//! Fuzz target for the node's end of a reverse tunnel. See fuzz/README.md.
//!
//! The input describes HTTP/2 frames. The tunnel and the kubelet's port are in memory, and the clock is paused.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use isopod_fuzzing::{Input, Target, piece};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Mutex;

use crate::tunnel::serve;

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("tunnel", |data| drop(forwarded(data)), seeds)];

/// The preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const FRAMES_MAX: usize = 64;
/// Buffer size of the in-memory connections.
const CONNECTION_BYTES: usize = 1 << 20;

/// Checks that the tunnel and all its streams end with the connection, and that the kubelet gets no more than the
/// content of the DATA frames. Returns what it got.
fn forwarded(data: &[u8]) -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let accepted: Arc<Mutex<Vec<DuplexStream>>> = Arc::default();
        let kubelet = Arc::clone(&accepted);
        let dial = move || {
            let kubelet = Arc::clone(&kubelet);
            async move {
                let (near, far) = duplex(CONNECTION_BYTES);
                kubelet.lock().await.push(far);
                Some(near)
            }
        };
        let (api_server, node) = duplex(CONNECTION_BYTES);
        let tunnel =
            async { tokio::join!(send(Input::new(data), api_server), serve(TokioIo::new(node), dial)) };
        let ended = async {
            let (sent, _) = tunnel.await;
            let (mut received, streams) = (Vec::new(), std::mem::take(&mut *accepted.lock().await));
            for mut stream in streams {
                stream.read_to_end(&mut received).await.expect("a stream in memory");
            }
            assert!(received.len() <= sent, "the kubelet got more than was sent");
            received
        };
        tokio::time::timeout(Duration::from_secs(3600), ended).await.expect("the tunnel and its streams end")
    })
}

/// Sends frames, each after the one before was handled, and closes the connection. Returns the bytes in DATA frames.
async fn send(mut input: Input<'_>, mut connection: DuplexStream) -> usize {
    let mut sent = 0;
    let _ = connection.write_all(PREFACE).await;
    for _ in 0..FRAMES_MAX {
        if input.is_empty() {
            break;
        }
        let (kind, flags, stream, payload) =
            (input.byte(), input.byte(), input.number() as u32, input.piece());
        let length = (payload.len() as u32).to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        // The node may have closed the connection.
        let _ = connection.write_all(&frame).await;
        sent += if kind == 0 { payload.len() } else { 0 };
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    sent
}

fn seeds() -> Vec<Vec<u8>> {
    let frame = |head: [u8; 3], payload: &[u8]| [head.to_vec(), piece(payload)].concat();
    let connect = |stream| frame([1, 4, stream], b"\x02\x07CONNECT\x01\x07kubelet");
    let data = |flags, stream| frame([0, flags, stream], b"abc");
    vec![
        [connect(1), data(0, 1), frame([8, 0, 1], &[0, 0, 1, 0]), data(1, 1)].concat(),
        // GET /, with a body.
        [frame([1, 4, 1], b"\x82\x86\x84\x01\x01a"), data(1, 1)].concat(),
        // RST_STREAM, PING, SETTINGS and GOAWAY.
        [
            connect(1),
            connect(3),
            frame([3, 0, 1], &[0, 0, 0, 8]),
            frame([6, 0, 0], &[0; 8]),
            frame([4, 0, 0], &[0, 4, 0, 0, 0, 1]),
            data(0, 3),
            frame([7, 0, 0], &[0; 8]),
        ]
        .concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_survives_mutated_frames() {
        assert_eq!(forwarded(&seeds()[0]), b"abcabc");
        assert_eq!(forwarded(&seeds()[1]), b"");
        isopod_fuzzing::run_mutations(TARGETS, "tunnel", 1000);
    }
}
