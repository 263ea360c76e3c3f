//! Exec, attach and port-forward on real containers, over kubectl's protocol.

use crate::support::{Node, container};
use futures::{SinkExt, StreamExt};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

async fn connect(node: &Node, url: &str, protocol: &str) -> WebSocketStream<DuplexStream> {
    let mut io = node.runtime.streaming_server().unwrap().dial();
    let path = url.strip_prefix("http://runtime").unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: runtime\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: {protocol}\r\n\r\n"
    );
    io.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(io.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
    WebSocketStream::from_raw_socket(io, Role::Client, None).await
}

/// What arrives on each channel until the end, or until `until` is in the output.
async fn read(ws: &mut WebSocketStream<DuplexStream>, until: &str) -> [String; 4] {
    let mut out: [String; 4] = Default::default();
    let all = async {
        while let Some(Ok(message)) = ws.next().await {
            if let Message::Binary(bytes) = message {
                out[usize::from(bytes[0])].push_str(&String::from_utf8_lossy(&bytes[1..]));
            }
            if !until.is_empty() && out[1].contains(until) {
                return;
            }
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), all).await.expect("output arrives");
    out
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_and_attach_stream_stdio_over_websocket() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", "while read line; do echo got $line; done; echo end; exit 4");
    (config.stdin, config.stdin_once) = (true, true);
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let exec = async |tty: bool, stdin: bool, script: &str| {
        let request = ExecRequest {
            container_id: id.clone(),
            cmd: vec!["sh".into(), "-c".into(), script.into()],
            tty,
            stdin,
            stdout: true,
            stderr: !tty,
        };
        let url = node.runtime.exec(request).await.unwrap().url;
        connect(&node, &url, "v5.channel.k8s.io").await
    };
    let mut ws = exec(false, true, "cat; echo err >&2; exit 9").await;
    ws.send(Message::binary(b"\0some input".to_vec())).await.unwrap();
    ws.send(Message::binary(vec![255, 0])).await.unwrap();
    let [_, out, err, status] = read(&mut ws, "").await;
    assert_eq!((out.as_str(), err.as_str()), ("some input", "err\n"));
    assert!(status.contains(r#"{"message":"9","reason":"ExitCode"}"#), "{status}");

    let mut ws = exec(true, true, "tty; while read x; do stty size; done").await;
    assert!(read(&mut ws, "\r\n").await[1].starts_with("/dev/pts/"));
    ws.send(Message::binary(b"\x04{\"Width\":123,\"Height\":45}".to_vec())).await.unwrap();
    // Resize events and input use different channels, so retry until the size applies. Wait for each reply, since the
    // terminal echoes the command much faster than the shell runs it.
    let mut seen = String::new();
    for _ in 0..100 {
        ws.send(Message::binary(b"\0\n".to_vec())).await.unwrap();
        seen.push_str(&read(&mut ws, " ").await[1]);
        if seen.contains("45 123") {
            break;
        }
    }
    assert!(seen.contains("45 123"), "{seen}");
    ws.send(Message::binary(b"\0\x04".to_vec())).await.unwrap();
    assert!(read(&mut ws, "").await[3].contains("\"Success\""));

    // A child keeps the pipes for as long as it likes, but not a terminal.
    let mut ws = exec(false, true, "exec 3<&0; (sleep 1; echo late; cat <&3) & exit 3").await;
    assert_eq!(read(&mut ws, "late\n").await[1], "late\n");
    ws.send(Message::binary(b"\0input".to_vec())).await.unwrap();
    ws.send(Message::binary(vec![255, 0])).await.unwrap();
    let [_, out, _, status] = read(&mut ws, "").await;
    assert!(out == "input" && status.contains("exit code: 3"), "{out} {status}");
    let mut ws = exec(true, false, "trap '' HUP; sleep 1000 & echo last").await;
    let [_, out, _, status] = read(&mut ws, "").await;
    assert!(out == "last\r\n" && status.contains("\"Success\""), "{out} {status}");

    let mut ws = exec(false, false, "nothere").await;
    assert!(read(&mut ws, "").await[3].contains(r#""message":"127""#));

    let request =
        AttachRequest { container_id: id.clone(), stdin: true, tty: false, stdout: true, stderr: true };
    let url = node.runtime.attach(request).await.unwrap().url;
    let mut ws = connect(&node, &url, "v4.channel.k8s.io").await;
    ws.send(Message::binary(b"\0hello\n".to_vec())).await.unwrap();
    assert_eq!(read(&mut ws, "got hello\n").await[1], "got hello\n");
    // Detaching closes the stdin of a container with `stdin_once`.
    drop(ws);
    assert_eq!(node.wait_exit(&id).await.exit_code, 4);
    assert_eq!(node.log("main.log"), ["stdout F got hello", "stdout F end"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stdin_eof_detaches_from_a_container_without_stdin_once() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut ids = Vec::new();
    for (name, tty) in [("pipes", false), ("terminal", true)] {
        let mut config = container(name, "cat");
        (config.stdin, config.tty) = (true, tty);
        let id = node.create(&sandbox, config).await;
        node.start(&id).await;
        ids.extend([(id.clone(), tty), (id, tty)]);
    }
    for (container_id, tty) in ids {
        let request = AttachRequest { container_id, stdin: true, tty, stdout: true, stderr: !tty };
        let url = node.runtime.attach(request).await.unwrap().url;
        let mut ws = connect(&node, &url, "v5.channel.k8s.io").await;
        ws.send(Message::binary(b"\0hello\n".to_vec())).await.unwrap();
        assert!(read(&mut ws, "hello").await[1].contains("hello"));
        ws.send(Message::binary(vec![255, 0])).await.unwrap();
        assert!(read(&mut ws, "").await[3].contains("\"Success\""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attach_to_a_tty_container_streams_and_logs_its_output() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", "tty; read x; stty size; echo bye");
    (config.stdin, config.tty) = (true, true);
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let request =
        AttachRequest { container_id: id.clone(), stdin: true, tty: true, stdout: true, stderr: false };
    let url = node.runtime.attach(request).await.unwrap().url;
    let mut ws = connect(&node, &url, "v5.channel.k8s.io").await;
    ws.send(Message::binary(b"\x04{\"Width\":99,\"Height\":33}".to_vec())).await.unwrap();
    ws.send(Message::binary(b"\0\n".to_vec())).await.unwrap();
    assert!(read(&mut ws, "").await[1].ends_with("bye\r\n"));
    node.wait_exit(&id).await;
    // The echo of the input may come before it.
    let log = node.log("main.log");
    assert!(log.iter().any(|line| line == "stdout F /dev/pts/0"), "{log:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn port_forward_relays_data_and_reports_closed_ports() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    // Loopback is down in a sandbox without a network: the container brings it up.
    let script = "busybox ip link set lo up; nc -l -p 8081 -e echo bye & exec nc -l -p 8080 -e cat";
    let mut config = container("main", script);
    let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
    security.privileged = true;
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let listening = async {
        loop {
            let sockets = node.exec(&id, "cat /proc/net/tcp /proc/net/tcp6").await.0;
            if sockets.contains(":1F90 ") && sockets.contains(":1F91 ") {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), listening).await.expect("the server listens");
    let request = PortForwardRequest { pod_sandbox_id: sandbox.clone(), port: vec![8080] };
    let url = node.runtime.port_forward(request).await.unwrap().url;
    let mut ws = connect(&node, &url, "v4.channel.k8s.io").await;
    ws.send(Message::binary(b"\0echo".to_vec())).await.unwrap();
    let mut data = Vec::new();
    while !data.ends_with(b"echo") {
        if let Message::Binary(bytes) = ws.next().await.unwrap().unwrap()
            && bytes[0] == 0
        {
            data.extend_from_slice(&bytes[1..]);
        }
    }
    assert_eq!(data, [&8080u16.to_le_bytes()[..], b"echo"].concat());

    // One connection that the pod closes, and one to a closed port: the client sees EOF on both without closing them.
    let request = PortForwardRequest { pod_sandbox_id: sandbox.clone(), port: vec![8081, 8082] };
    let url = node.runtime.port_forward(request).await.unwrap().url;
    let [data, _, _, error] = read(&mut connect(&node, &url, "v4.channel.k8s.io").await, "").await;
    assert!(data.ends_with("bye\n"), "{data:?}");
    assert!(
        error.contains("error forwarding port 8082 to pod") && error.contains("connection refused"),
        "{error:?}"
    );
}

/// What Ansible's `k8s_cp` does: it writes a file to stdin and closes the WebSocket without waiting.
#[tokio::test(flavor = "multi_thread")]
async fn input_sent_before_a_close_reaches_the_command() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    for bytes in [100, 4 << 20] {
        // `tee` also writes to the client that is gone.
        let script = format!("tee /dev/shm/part && mv /dev/shm/part /dev/shm/{bytes}");
        let cmd = vec!["sh".into(), "-c".into(), format!("busybox {script}")];
        let request = ExecRequest {
            container_id: id.clone(),
            cmd,
            tty: false,
            stdin: true,
            stdout: true,
            stderr: true,
        };
        let url = node.runtime.exec(request).await.unwrap().url;
        let (mut sink, mut source) = connect(&node, &url, "v4.channel.k8s.io").await.split();
        let send = async {
            sink.send(Message::binary(vec![0; bytes + 1])).await.unwrap();
            sink.send(Message::Close(None)).await.unwrap();
        };
        tokio::join!(send, async { while let Some(Ok(_)) = source.next().await {} });
        let size = async {
            loop {
                let size = node.exec(&id, &format!("busybox wc -c < /dev/shm/{bytes}")).await.0;
                if let Ok(size) = size.trim().parse::<usize>() {
                    return size;
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        let size = tokio::time::timeout(std::time::Duration::from_secs(60), size).await;
        assert_eq!(size.expect("the command finishes"), bytes);
    }
}

/// What `kubectl run -i --rm ... -- pg_dump > file` relies on.
#[tokio::test(flavor = "multi_thread")]
async fn an_attached_client_gets_all_output_of_a_faster_container() {
    const BYTES: usize = 8 << 20;
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", &format!("read go; busybox head -c {BYTES} /dev/zero"));
    config.stdin = true;
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let request =
        AttachRequest { container_id: id.clone(), stdin: true, tty: false, stdout: true, stderr: true };
    let url = node.runtime.attach(request).await.unwrap().url;
    let mut ws = connect(&node, &url, "v5.channel.k8s.io").await;
    ws.send(Message::binary(b"\0go\n".to_vec())).await.unwrap();
    let mut received = 0;
    while let Some(Ok(message)) = ws.next().await {
        if let Message::Binary(bytes) = message
            && bytes[0] == 1
        {
            received += bytes.len() - 1;
            // Makes the client the slower side.
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }
    assert_eq!(received, BYTES);
}

/// What `kubectl run -it` does when its own input is not a terminal.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_terminal_waits_for_the_output_of_a_container_with_one() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", "read go; sleep 1; echo done");
    (config.stdin, config.stdin_once, config.tty) = (true, true, true);
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let request = AttachRequest { container_id: id, stdin: true, tty: false, stdout: true, stderr: true };
    let url = node.runtime.attach(request).await.unwrap().url;
    let mut ws = connect(&node, &url, "v5.channel.k8s.io").await;
    ws.send(Message::binary(b"\0\n".to_vec())).await.unwrap();
    ws.send(Message::binary(vec![255, 0])).await.unwrap();
    assert!(read(&mut ws, "").await[1].ends_with("done\r\n"));
}
