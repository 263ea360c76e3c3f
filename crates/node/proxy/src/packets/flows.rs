//! Tests of UDP clients that keep their source port, and can detect a working Service only by its replies.

use super::world::{World, ask_udp, endpoint, here, put, put_endpoints};
use crate::proxier::Proxier;
use isopod_testkit::netns::ProbeResult;
use serde_json::json;
use std::io::{self, ErrorKind};
use std::net::UdpSocket;
use std::time::Duration;

const FRONTENDS: [&str; 2] = ["10.43.0.80:80", "192.0.2.1:30080"];

/// A timeout that no response should reach.
const LIMIT: Duration = Duration::from_secs(20);

/// One external client per frontend of the Service.
fn clients(world: &World) -> Vec<UdpSocket> {
    let client = |to: &&str| {
        let socket = world.outside.within(|| UdpSocket::bind(here("0.0.0.0:0"))).unwrap();
        socket.connect(here(to)).unwrap();
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        socket
    };
    FRONTENDS.iter().map(client).collect()
}

/// The name of the server that responds.
fn ask(client: &UdpSocket) -> io::Result<String> {
    client.send(b"?")?;
    let mut buffer = [0; 64];
    let length = client.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).split(' ').next().unwrap_or_default().to_owned())
}

pub(super) async fn udp_clients_move_when_their_endpoint_is_removed(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    put(proxier, json!({}), "UDP", 5353, &[2]);
    proxier.sync().await.unwrap();
    assert_eq!(ask_udp("10.43.0.80:80").server(), Some("pod2"));
    let clients = clients(&world);
    for pod in [2, 3] {
        put(proxier, json!({}), "UDP", 5353, &[pod]);
        proxier.sync().await.unwrap();
        for client in &clients {
            assert_eq!(ask(client).unwrap(), format!("pod{pod}"));
        }
    }
    put(proxier, json!({}), "UDP", 5353, &[]);
    proxier.sync().await.unwrap();
    for (client, to) in clients.iter().zip(FRONTENDS) {
        assert_eq!(ask(client).unwrap_err().kind(), ErrorKind::ConnectionRefused, "{to}");
        assert_eq!(ask_udp(to), ProbeResult::Refused, "{to}");
        assert_eq!(world.outside.ask_udp(to), ProbeResult::Refused, "{to}");
    }
}

/// Existing flows stay, as TCP connections do. New clients go to another endpoint.
pub(super) async fn udp_clients_stay_while_their_endpoint_drains(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    put(proxier, json!({}), "UDP", 5353, &[2]);
    proxier.sync().await.unwrap();
    let clients = clients(&world);
    let all_get = |server: &str| clients.iter().for_each(|client| assert_eq!(ask(client).unwrap(), server));
    all_get("pod2");
    let draining = endpoint(2, json!({"ready": false, "serving": true, "terminating": true}));
    put_endpoints(proxier, json!({}), "UDP", 5353, vec![draining, endpoint(3, json!({}))]);
    proxier.sync().await.unwrap();
    all_get("pod2");
    assert_eq!(World::servers(|| world.outside.ask_udp("10.43.0.80:80"), 8), super::set(&["pod3"]));
    put(proxier, json!({}), "UDP", 5353, &[3]);
    proxier.sync().await.unwrap();
    all_get("pod3");
}

/// A client that started while there were no endpoints, and keeps its source port, is served as soon as there is one.
pub(super) async fn early_udp_clients_are_served_once_an_endpoint_exists(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    proxier.sync().await.unwrap();
    let clients = clients(&world);
    for client in &clients {
        client.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert!(ask(client).is_err());
        client.set_read_timeout(Some(LIMIT)).unwrap();
    }
    put(proxier, json!({}), "UDP", 5353, &[2]);
    proxier.sync().await.unwrap();
    for client in &clients {
        assert_eq!(ask(client).unwrap(), "pod2");
    }
}
