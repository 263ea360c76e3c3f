//! Fuzz targets for SPDY and WebSocket connections. See fuzz/README.md.
//!
//! Each accepts arbitrary bytes and panics only if an invariant is violated. They are compiled only for tests or with
//! the `fuzzing` feature.

use tokio::io::AsyncWriteExt;

use crate::spdy::{Frame, FrameReader, FrameWriter, Headers};
use crate::websocket;

/// A fuzz target: name, function and seed corpus.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("spdy", spdy, spdy_seeds), ("websocket", websocket, websocket_seeds)];

/// Buffer size of the in-memory connection.
const CONNECTION_BYTES: usize = 1 << 20;

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

async fn read(bytes: &[u8]) -> Vec<Frame> {
    let mut reader = FrameReader::new(bytes);
    let mut frames = Vec::new();
    while let Ok(Some(frame)) = reader.next().await {
        frames.push(frame);
    }
    frames
}

/// Fuzzes SPDY frames: decoded frames must round-trip.
pub fn spdy(data: &[u8]) {
    block_on(async {
        let frames: Vec<Frame> =
            read(data).await.into_iter().filter(|frame| *frame != Frame::Ignored).map(lower).collect();
        let mut written = Vec::new();
        let mut writer = FrameWriter::new(&mut written);
        for frame in &frames {
            writer.write(frame).await.expect("what was read can be written");
        }
        assert_eq!(read(&written).await, frames);
    });
}

/// Normalizes a frame as the encoder does: lower-case names, and stream IDs without the reserved bit.
fn lower(frame: Frame) -> Frame {
    let lower = |headers: Headers| {
        Headers(headers.0.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect())
    };
    match frame {
        Frame::SynStream { id, fin, headers } => Frame::SynStream { id, fin, headers: lower(headers) },
        Frame::SynReply { id, fin, headers } => Frame::SynReply { id, fin, headers: lower(headers) },
        Frame::Headers { id, fin, headers } => Frame::Headers { id, fin, headers: lower(headers) },
        frame => frame,
    }
}

/// Fuzzes the client side of a WebSocket after the handshake: it is read completely or rejected.
pub fn websocket(data: &[u8]) {
    let [form, data @ ..] = data else { return };
    block_on(async {
        let (mut client, server) = tokio::io::duplex(CONNECTION_BYTES);
        client.write_all(&data[..data.len().min(CONNECTION_BYTES)]).await.expect("there is room");
        client.shutdown().await.expect("it is open");
        let read = websocket::read_all(server, form % 2 == 1).await;
        let bytes: usize = read.iter().map(|(_, bytes)| bytes.len()).sum();
        assert!(bytes <= data.len(), "more was read than was sent");
    });
}

fn spdy_seeds() -> Vec<Vec<u8>> {
    let headers =
        Headers(vec![("streamtype".to_owned(), "stdin".to_owned()), ("port".to_owned(), "80".to_owned())]);
    let frames = [
        Frame::SynStream { id: 1, fin: false, headers: headers.clone() },
        Frame::SynReply { id: 1, fin: false, headers: Headers::default() },
        Frame::Data { id: 1, fin: false, bytes: "abc".into() },
        Frame::Headers { id: 1, fin: true, headers },
        Frame::Ping(7),
        Frame::Reset { id: 1, status: 5 },
        Frame::GoAway { last: 1 },
    ];
    let write = |frames: &[Frame]| {
        block_on(async {
            let mut bytes = Vec::new();
            let mut writer = FrameWriter::new(&mut bytes);
            for frame in frames {
                writer.write(frame).await.expect("a vector grows");
            }
            bytes
        })
    };
    let mut seeds: Vec<Vec<u8>> = frames.iter().map(|frame| write(std::slice::from_ref(frame))).collect();
    seeds.push(write(&frames));
    // Settings, and a window.
    seeds
        .push(vec![0x80, 3, 0, 4, 0, 0, 0, 4, 0, 0, 0, 0, 0x80, 3, 0, 9, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 1, 0]);
    seeds
}

fn websocket_seeds() -> Vec<Vec<u8>> {
    // Masked with zeros: binary "\0abc", text "0YWJj", ping, close, a message in two pieces.
    let binary = [0x82, 0x84, 0, 0, 0, 0, 0, b'a', b'b', b'c'];
    let text = [0x81, 0x85, 0, 0, 0, 0, b'0', b'Y', b'W', b'J', b'j'];
    let ping = [0x89, 0x81, 0, 0, 0, 0, 1];
    let close = [0x88, 0x82, 0, 0, 0, 0, 3, 0xe8];
    let pieces = [0x02, 0x81, 0, 0, 0, 0, 4, 0x80, 0x81, 0, 0, 0, 0, b'{'];
    vec![
        [&[0][..], &binary, &ping, &pieces, &close].concat(),
        [&[1][..], &text, &ping, &text, &close].concat(),
        [&[0, 0x82, 0xfe, 0, 4, 0, 0, 0, 0][..], &[0, 1, 2, 3]].concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_spdy_frames_do_not_panic() {
        isopod_fuzzing::run_mutations(TARGETS, "spdy", 1000);
    }

    #[test]
    fn fuzzed_websocket_messages_do_not_panic() {
        isopod_fuzzing::run_mutations(TARGETS, "websocket", 1000);
    }
}
