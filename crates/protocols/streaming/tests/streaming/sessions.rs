//! Exec and attach from the HTTP request to the last byte, with a scripted client.

use std::sync::Arc;

use crate::support::{Connection, WEBSOCKET, data, spdy, syn, upgrade, websocket};
use futures::{SinkExt, StreamExt};
use isopod_streaming::spdy::{Frame, FrameReader};
use isopod_streaming::{Backend, BackendFuture, Command, PortStream, Session, StreamingServer, Streams};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

/// Echoes its input in upper case, says something on stderr, tells the last size, and ends with code 3.
struct Echo;

impl Backend for Echo {
    fn exec<'a>(&'a self, command: &'a Command, mut streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let mut input = Vec::new();
            if let Some(mut stdin) = streams.stdin {
                stdin.read_to_end(&mut input).await?;
            }
            let mut stdout = streams.stdout.ok_or_else(|| std::io::Error::other("no stdout"))?;
            stdout.write_all(&input.to_ascii_uppercase()).await?;
            if let Ok(size) = streams.resize.try_recv() {
                stdout.write_all(format!(" {}x{}", size.width, size.height).as_bytes()).await?;
            }
            stdout.shutdown().await?;
            if let Some(mut stderr) = streams.stderr {
                stderr.write_all(command.args.join(" ").as_bytes()).await?;
                stderr.shutdown().await?;
            }
            Ok(3)
        })
    }

    fn attach<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.exec(command, streams).await.map(drop) })
    }

    fn connect<'a>(&'a self, _sandbox: &'a str, _port: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

fn server() -> StreamingServer {
    StreamingServer::new(Arc::new(Echo), "http://runtime")
}

fn exec(tty: bool) -> Session {
    Session::Exec(Command {
        container: "c".into(),
        args: vec!["the".into(), "args".into()],
        tty,
        stdin: true,
        stdout: true,
        stderr: !tty,
    })
}

async fn channels(mut ws: WebSocketStream<Connection>) -> Vec<(u8, String)> {
    let mut out: Vec<(u8, String)> = Vec::new();
    while let Some(Ok(message)) = ws.next().await {
        if let Message::Binary(bytes) = message {
            let text = String::from_utf8_lossy(&bytes[1..]).into_owned();
            match out.iter_mut().find(|(channel, _)| *channel == bytes[0]) {
                Some((_, known)) => known.push_str(&text),
                None => out.push((bytes[0], text)),
            }
        }
    }
    out.sort();
    out
}

const EXIT_3: &str = r#"{"details":{"causes":[{"message":"3","reason":"ExitCode"}]},"message":"command terminated with non-zero exit code: 3","metadata":{},"reason":"NonZeroExitCode","status":"Failure"}"#;

#[tokio::test]
async fn exec_over_websocket_v5_streams_stdio_and_exit_status() {
    let mut ws = websocket(&server(), exec(false), "v5.channel.k8s.io").await;
    ws.send(Message::binary(b"\0hel".to_vec())).await.unwrap();
    ws.send(Message::binary(b"\0lo".to_vec())).await.unwrap();
    ws.send(Message::binary(vec![255, 0])).await.unwrap();
    let expected = [(1, "HELLO"), (2, "the args"), (3, EXIT_3)].map(|(c, t)| (c, t.to_owned()));
    assert_eq!(channels(ws).await, expected);
}

#[tokio::test]
async fn terminal_resize_messages_set_the_size() {
    for size in [
        r#"{"Width":80,"Height":24}"#,
        r#"{"height":24,"width":80}"#,
        r#"{"Width":1,"Height":1} {"Width":80,"Height":24}"#,
    ] {
        let mut ws = websocket(&server(), exec(true), "v5.channel.k8s.io").await;
        ws.send(Message::binary(format!("\x04{size}").into_bytes())).await.unwrap();
        ws.send(Message::binary(vec![255, 0])).await.unwrap();
        assert_eq!(channels(ws).await[0], (1, " 80x24".to_owned()), "{size}");
    }
}

#[tokio::test]
async fn websocket_upgrade_without_a_subprotocol_selects_none() {
    let server = server();
    let (_, head) = upgrade(&server, &server.url(exec(false)).unwrap(), WEBSOCKET).await;
    assert!(head[0].starts_with("http/1.1 101"), "{head:?}");
    assert!(!head.iter().any(|line| line.starts_with("sec-websocket-protocol")), "{head:?}");
}

async fn collect(
    reader: &mut FrameReader<impl tokio::io::AsyncRead + Unpin>,
    streams: usize,
) -> std::collections::BTreeMap<u32, String> {
    let mut out = std::collections::BTreeMap::new();
    let mut finished = 0;
    while finished < streams {
        match reader.next().await.unwrap() {
            Some(Frame::Data { id, fin, bytes }) => {
                let text = String::from_utf8_lossy(&bytes).into_owned();
                out.entry(id).or_insert_with(String::new).push_str(&text);
                finished += usize::from(fin);
            }
            Some(_) => {}
            None => break,
        }
    }
    out
}

#[tokio::test]
async fn exec_over_spdy_streams_stdio_and_exit_status() {
    let (mut reader, mut writer) = spdy(&server(), exec(false), "v4.channel.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "stderr")] {
        writer.write(&syn(id, &[("streamType", kind)])).await.unwrap();
    }
    writer.write(&data(3, false, b"hel")).await.unwrap();
    writer.write(&data(3, true, b"lo")).await.unwrap();
    let out = collect(&mut reader, 3).await;
    assert_eq!((out[&1].as_str(), out[&5].as_str(), out[&7].as_str()), (EXIT_3, "HELLO", "the args"));
    assert_eq!(reader.next().await.unwrap(), None);
}

#[tokio::test]
async fn bad_upgrades_tokens_and_protocol_versions_are_refused() {
    let server = server();
    let url = server.url(exec(false)).unwrap();
    let (_, head) = upgrade(&server, &url, "").await;
    assert!(head[0].starts_with("http/1.1 400"), "{head:?}");
    let (_, head) = upgrade(&server, "http://runtime/exec/wrong", WEBSOCKET).await;
    assert!(head[0].starts_with("http/1.1 404"), "{head:?}");
    let headers = "Upgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: v9.channel.k8s.io\r\n";
    let (_, head) = upgrade(&server, &url, headers).await;
    assert!(head[0].starts_with("http/1.1 403"), "{head:?}");
    // The token is spent.
    let (_, head) = upgrade(&server, &url, WEBSOCKET).await;
    assert!(head[0].starts_with("http/1.1 404"), "{head:?}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_finish_its_request_is_disconnected() {
    let mut connection = server().dial();
    connection.write_all(b"POST /exec/").await.unwrap();
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(std::time::Duration::from_secs(60), connection.read_to_end(&mut rest));
    assert!(closed.await.is_ok());
}
