//! Transfers that are larger than every buffer: their order and end, and what a client that does not read costs.
//!
//! The clock is paused, so a sleep returns once everything else is blocked.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::{SinkExt, StreamExt};
use isopod_streaming::spdy::Frame;
use isopod_streaming::{Backend, BackendFuture, Command, PortStream, Session, StreamingServer, Streams};
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::Message;

use crate::support::{spdy, syn, websocket};

const BYTES: usize = 3_000_000;
const HOUR: Duration = Duration::from_secs(3600);

/// Its period is prime, so a piece that is lost, repeated or moved changes it.
fn pattern() -> Vec<u8> {
    (0..=250).cycle().take(BYTES).collect()
}

/// `cat` if there is a stdin, and otherwise `yes`, which counts its output.
#[derive(Default)]
struct Shell(AtomicUsize);

impl Backend for Shell {
    fn exec<'a>(&'a self, _: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let mut stdout = streams.stdout.unwrap();
            if let Some(mut stdin) = streams.stdin {
                tokio::io::copy_buf(&mut stdin, &mut stdout).await?;
                return Ok(0);
            }
            let lines = vec![b'y'; 100_000];
            loop {
                self.0.fetch_add(stdout.write(&lines).await?, SeqCst);
            }
        })
    }

    fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
        unreachable!("nothing is attached")
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

fn exec(stdin: bool) -> (StreamingServer, Arc<Shell>, Session) {
    let shell = Arc::new(Shell::default());
    let session = Session::Exec(Command { stdin, stdout: true, ..Command::default() });
    (StreamingServer::new(shell.clone(), "http://runtime"), shell, session)
}

#[tokio::test(start_paused = true)]
async fn websocket_output_is_whole_and_precedes_the_status_after_a_half_close() {
    let (server, _, session) = exec(true);
    let (mut sink, mut source) = websocket(&server, session, "v5.channel.k8s.io").await.split();
    let send = async {
        for piece in pattern().chunks(700_001) {
            sink.send(Message::binary([&[0], piece].concat())).await.unwrap();
            sink.send(Message::Ping("ping".into())).await.unwrap();
        }
        sink.send(Message::binary(vec![255, 0])).await.unwrap();
    };
    let receive = async {
        let (mut output, mut pongs) = (Vec::new(), 0);
        loop {
            match source.next().await.unwrap().unwrap() {
                Message::Binary(bytes) if bytes[0] == 1 => {
                    assert!(bytes.len() < 1 << 16);
                    output.extend_from_slice(&bytes[1..]);
                }
                Message::Binary(status) => break (output, pongs, status),
                message => pongs += usize::from(message.is_pong()),
            }
        }
    };
    let ((), (output, pongs, status)) = tokio::join!(send, receive);
    assert!(output == pattern());
    assert_eq!((pongs, status[0]), (5, 3));
    assert!(source.next().await.unwrap().unwrap().is_close());
}

#[tokio::test(start_paused = true)]
async fn spdy_output_is_whole_and_precedes_the_status_after_a_half_close() {
    let (server, _, session) = exec(true);
    let (mut reader, mut writer) = spdy(&server, session, "v4.channel.k8s.io").await;
    let send = async {
        for (id, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
            writer.write(&syn(id, &[("streamType", kind)])).await.unwrap();
        }
        writer.write(&Frame::Data { id: 3, fin: true, bytes: pattern().into() }).await.unwrap();
    };
    let receive = async {
        let (mut output, mut has_ended) = (Vec::new(), false);
        loop {
            match reader.next().await.unwrap().unwrap() {
                Frame::Data { id: 5, fin, bytes } => {
                    output.extend_from_slice(&bytes);
                    has_ended = fin;
                }
                Frame::Data { .. } => break (output, has_ended),
                _ => {}
            }
        }
    };
    let ((), (output, has_ended)) = tokio::join!(send, receive);
    assert!(output == pattern() && has_ended);
}

#[tokio::test(start_paused = true)]
async fn base64_output_is_sent_as_text_of_limited_size() {
    let (server, _, session) = exec(false);
    let mut ws = websocket(&server, session, "v4.base64.channel.k8s.io").await;
    assert_eq!(ws.next().await.unwrap().unwrap(), Message::text("1"));
    let Message::Text(text) = ws.next().await.unwrap().unwrap() else { panic!("it is not text") };
    let output = BASE64.decode(text.strip_prefix('1').unwrap()).unwrap();
    assert!(text.len() < 1 << 16 && output.len() > 1 << 15 && output.iter().all(|byte| *byte == b'y'));
}

/// `client` never reads, and then vanishes.
async fn assert_bounded(client: impl Sized, server: StreamingServer, shell: Arc<Shell>) {
    sleep(HOUR).await;
    let held = shell.0.load(SeqCst);
    assert!((1 << 16..400_000).contains(&held), "{held}");
    drop((client, server));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(Arc::strong_count(&shell), 1, "the session has ended");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_stops_the_command_and_frees_it_by_leaving() {
    let (server, shell, session) = exec(false);
    assert_bounded(websocket(&server, session, "v5.channel.k8s.io").await, server, shell).await;
    let (server, shell, session) = exec(false);
    let mut client = spdy(&server, session, "v4.channel.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "stdout")] {
        client.1.write(&syn(id, &[("streamType", kind)])).await.unwrap();
    }
    assert_bounded(client, server, shell).await;
}
