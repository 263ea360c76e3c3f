//! Baseline: the best that a single client can get from a minimal server.
//!
//! The server replies to HTTP/2 without parsing it and makes each write durable in the cheapest way available. What
//! remains is the cost of the client, the kernel and the disk, which no store can avoid.

use crate::h2load;
use anyhow::Result;
use isopod_etcd::storage::{DiskStorage, File, Storage};
use isopod_kv::{PutRequest, grpc::method};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
/// On settings: they are acknowledged. On anything else: the stream ends.
const END: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200`, as the static table has it.
const OK: u8 = 0x88;

/// Bytes that are made durable for each write, and how many the file has room for.
const BLOCK_BYTES: usize = 4096;
const FILE_BYTES: usize = 64 << 20;

/// Responses per second for one client: immediate, and after a synced write.
pub(crate) async fn rates(time: Duration) -> Result<[f64; 2]> {
    Ok([rate(false, time).await?, rate(true, time).await?])
}

async fn rate(durable: bool, time: Duration) -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    let server = std::thread::spawn(move || serve(&listener, durable));
    let request = PutRequest::new("/bench/put", vec![b'x'; 1000]);
    let rate = h2load::run(&url, method::PUT, &request, 1, 1, time).await;
    server.join().expect("the server does not panic")?;
    rate
}

/// Serves one connection, until the client closes it.
fn serve(listener: &TcpListener, durable: bool) -> Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut disk = if durable { Some(filled(&DiskStorage::open(directory.path())?)?) } else { None };
    stream.read_exact(&mut [0; PREFACE_BYTES])?;
    stream.write_all(&frame(SETTINGS, 0, [0; 4], &[]))?;
    let (mut received, mut offset) = (Vec::new(), 0);
    while let Some(answers) = answers(&mut stream, &mut received)? {
        if !answers.is_empty() {
            if let Some(file) = &mut disk {
                file.write_at(offset, &[b'x'; BLOCK_BYTES])?;
                file.sync()?;
                offset = (offset + BLOCK_BYTES as u64) % FILE_BYTES as u64;
            }
            stream.write_all(&answers)?;
        }
    }
    Ok(())
}

/// A file whose space has been written before.
fn filled(storage: &DiskStorage) -> Result<Box<dyn File>> {
    let mut file = storage.create("floor")?;
    file.write_at(0, &vec![0; FILE_BYTES])?;
    file.sync()?;
    Ok(file)
}

fn frame(kind: u8, flags: u8, stream: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream, payload].concat()
}

/// Reads once, and returns the responses to all complete requests; `None` once the client has disconnected.
fn answers(stream: &mut TcpStream, received: &mut Vec<u8>) -> Result<Option<Vec<u8>>> {
    let mut piece = [0; 16 << 10];
    let count = match stream.read(&mut piece) {
        Ok(count) if count > 0 => count,
        // The client may disconnect without GOAWAY.
        _ => return Ok(None),
    };
    received.extend_from_slice(&piece[..count]);
    let (mut answers, mut at) = (Vec::new(), 0);
    while let Some(head) = received[at..].first_chunk::<FRAME_HEAD_BYTES>() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let next = at + FRAME_HEAD_BYTES + length as usize;
        if received.len() < next {
            break;
        }
        let (kind, ends, id) = (head[3], head[4] & END != 0, [head[5], head[6], head[7], head[8]]);
        if kind == SETTINGS && !ends {
            stream.write_all(&frame(SETTINGS, END, [0; 4], &[]))?;
        }
        if kind == DATA && length > 0 {
            answers.extend(frame(WINDOW_UPDATE, 0, [0; 4], &length.to_be_bytes()));
        }
        if matches!(kind, DATA | HEADERS) && ends {
            answers.extend(frame(HEADERS, END_HEADERS, id, &[OK]));
            answers.extend(frame(DATA, END, id, &[0; 40]));
        }
        at = next;
    }
    received.drain(..at);
    Ok(Some(answers))
}
