//! Exec and attach deliver the input that a client sent before it closed, however slowly the command reads.
//!
//! The clock is paused, so the command's delays cost no time and a session that hangs fails the test.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{data, spdy, syn, websocket};
use futures::{SinkExt, StreamExt};
use isopod_streaming::spdy::Frame;
use isopod_streaming::{Backend, BackendFuture, Command, PortStream, Session, StreamingServer, Streams};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A slow `tee` that reports how many bytes it copied. With the argument `stay` it does not exit afterwards.
struct Tee(mpsc::Sender<usize>);

impl Backend for Tee {
    fn exec<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let (mut stdin, mut stdout) = (streams.stdin.unwrap(), streams.stdout.unwrap());
            let (mut buffer, mut copied) = (vec![0; 16 * 1024], 0);
            loop {
                sleep(Duration::from_secs(5)).await;
                match stdin.read(&mut buffer).await? {
                    0 => break,
                    n => {
                        stdout.write_all(&buffer[..n]).await?;
                        copied += n;
                    }
                }
            }
            drop(stdin);
            self.0.send(copied).await.unwrap();
            if command.args == ["stay"] {
                std::future::pending::<()>().await;
            }
            Ok(0)
        })
    }

    fn attach<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.exec(command, streams).await.map(drop) })
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

/// The receiver ends when the server is dropped and its sessions are over.
fn tee() -> (StreamingServer, mpsc::Receiver<usize>) {
    let (sender, copied) = mpsc::channel(1);
    (StreamingServer::new(Arc::new(Tee(sender)), "http://runtime"), copied)
}

fn sessions() -> [Session; 3] {
    let command = Command { stdin: true, stdout: true, ..Command::default() };
    let stays = Command { args: vec!["stay".into()], ..command.clone() };
    [Session::Exec(command), Session::Exec(stays.clone()), Session::Attach(stays)]
}

async fn assert_copied(mut copied: mpsc::Receiver<usize>, bytes: usize) {
    assert_eq!(timeout(DAY, copied.recv()).await.unwrap(), Some(bytes));
    assert_eq!(timeout(DAY, copied.recv()).await.expect("the session ends"), None);
}

/// Sends one message to stdin and a close frame, and reads until the server closes.
async fn send_and_close(session: Session, bytes: usize) -> mpsc::Receiver<usize> {
    let (server, copied) = tee();
    let (mut sink, mut source) = websocket(&server, session, "v4.channel.k8s.io").await.split();
    let send = async {
        sink.send(Message::binary(vec![0; bytes + 1])).await.unwrap();
        sink.send(Message::Close(None)).await.unwrap();
    };
    tokio::join!(send, async { while let Some(Ok(_)) = source.next().await {} });
    copied
}

#[tokio::test(start_paused = true)]
async fn websocket_input_survives_a_close_frame() {
    for session in sessions() {
        for bytes in [100, 1_000_000] {
            assert_copied(send_and_close(session.clone(), bytes).await, bytes).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn websocket_input_survives_a_dropped_connection() {
    for session in sessions() {
        let (server, copied) = tee();
        let mut ws = websocket(&server, session, "v5.channel.k8s.io").await;
        ws.send(Message::binary(vec![0; 300_001])).await.unwrap();
        drop((ws, server));
        assert_copied(copied, 300_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn websocket_messages_of_32_mib_are_accepted() {
    let [session, ..] = sessions();
    let bytes = (32 << 20) - 1;
    assert_copied(send_and_close(session, bytes).await, bytes).await;
}

#[tokio::test(start_paused = true)]
async fn spdy_input_survives_resets_and_a_dropped_connection() {
    static PIECE: [u8; 10_000] = [0; 10_000];
    for session in sessions() {
        let (server, copied) = tee();
        let (reader, mut writer) = spdy(&server, session, "v4.channel.k8s.io").await;
        for (id, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
            writer.write(&syn(id, &[("streamType", kind)])).await.unwrap();
        }
        for n in 0..18 {
            writer.write(&data(3, false, &PIECE)).await.unwrap();
            writer.write(&Frame::Ping(2 * n + 1)).await.unwrap();
        }
        // As client-go closes a connection.
        for id in [1, 3, 5] {
            writer.write(&Frame::Reset { id, status: 5 }).await.unwrap();
        }
        drop((reader, writer, server));
        assert_copied(copied, 18 * PIECE.len()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_spdy_connection_is_closed_without_waiting_for_the_command() {
    let ((server, _copied), [_, stays, _]) = (tee(), sessions());
    let (mut reader, mut writer) = spdy(&server, stays, "v4.channel.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
        writer.write(&syn(id, &[("streamType", kind)])).await.unwrap();
    }
    writer.shutdown().await.unwrap();
    let closed = async { while reader.next().await.unwrap().is_some() {} };
    timeout(Duration::from_secs(1), closed).await.unwrap();
}
