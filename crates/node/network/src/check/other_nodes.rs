//! Finds where the traffic to another node's pods is lost: the path in use, and whether the node itself answers.

use crate::addresses::gateway;
use crate::reached::{self, Carrier};
use crate::{Error, links, neighbours};
use futures::future::join_all;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// The kubelet's default port, which nodes commonly open to each other. A refusal is an answer too.
pub(super) const NODE_PORT: u16 = 10250;
/// How long a node may take to answer, within the time of `isopod status`.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(400);

/// Another node whose pods cannot be reached.
#[derive(Debug, Clone, Copy)]
pub(super) struct OtherNode {
    pub(super) carrier: Carrier,
    /// Its node IP, and whether it answers there. Only the kernel's WireGuard state has that of a WireGuard peer.
    pub(super) address: Option<(IpAddr, bool)>,
}

/// Inspects the nodes that have these pod gateways. One without a route is left out.
pub(super) async fn inspect(
    handle: &Handle,
    gateways: &[IpAddr],
) -> Result<BTreeMap<IpAddr, OtherNode>, Error> {
    if gateways.is_empty() {
        return Ok(BTreeMap::new());
    }
    let table = neighbours::Table::read(handle).await?;
    let forwarding = links::neighbours(handle, AddressFamily::Bridge).await?;
    let remote_end = |link: u32, via: IpAddr| {
        let mac = table.mac(link, via)?;
        let mut on_link = forwarding.iter().filter(|entry| entry.header.ifindex == link);
        neighbours::address(on_link.find(|entry| neighbours::mac(entry) == Some(mac))?)
    };
    let routes = reached::routes(handle).await?;
    let cut = routes.iter().filter(|(route, _)| gateways.contains(&gateway(route.to)));
    let inspected = cut.map(|(route, carrier)| {
        let address = match carrier {
            Carrier::Direct => route.via,
            Carrier::Vxlan => route.link.zip(route.via).and_then(|(link, via)| remote_end(link, via)),
            Carrier::Wireguard => None,
        };
        let (gateway, carrier) = (gateway(route.to), *carrier);
        async move {
            let address = match address {
                Some(ip) => Some((ip, answers(ip).await)),
                None => None,
            };
            (gateway, OtherNode { carrier, address })
        }
    });
    Ok(join_all(inspected.collect::<Vec<_>>()).await.into_iter().collect())
}

async fn answers(ip: IpAddr) -> bool {
    match tokio::time::timeout(ANSWER_TIME_MAX, TcpStream::connect((ip, NODE_PORT))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}
