//! Creates and removes pods' veth pairs, in batches on a thread that may block.
//!
//! The kernel waits tens of milliseconds for RCU after it has removed links, however many one request removes. A batch is
//! what has queued up during the previous one, so a lone pod waits for no other, and an idle node has no thread.
//! A change that is queued takes place even if its caller has left, and the removal of a link follows its creation.
//!
//! A pod's address is released only after its link is gone, and a batch never waits for a timer.

use crate::error::Error;
use crate::names::BRIDGE;
use crate::requests::{BlockingSocket, Request};
use crate::{links, sysctl};
use ipnet::IpNet;
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use rtnetlink::packet_route::link::LinkAttribute::{NumRxQueues, NumTxQueues};
use rtnetlink::{LinkMessageBuilder, LinkUnspec};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Name of the link inside the pod.
const POD_LINK: &str = "eth0";
/// The most changes in a batch, during which the next one waits, and other programs may wait for RTNL.
const BATCH_MAX: usize = 64;
/// The link groups for links that are about to be removed, from "isop" in ASCII. One that has a link already is passed over.
const REMOVAL_GROUPS: Range<u32> = 0x6973_6f70..0x6973_6f78;

/// A veth pair to be created: one end in the bridge, the other in a network namespace.
pub(crate) struct Veth<'a> {
    pub(crate) name: &'a str,
    pub(crate) peer: &'a str,
    pub(crate) peer_netns: RawFd,
    pub(crate) peer_mac: &'a [u8],
    pub(crate) mtu: u32,
    pub(crate) bridge: u32,
}

/// Creates a veth pair with the bridge end up; the other end cannot be created up, as it has no peer yet.
pub(crate) fn add(socket: &BlockingSocket, veth: &Veth<'_>) -> Result<(), Error> {
    let peer = LinkMessageBuilder::<LinkUnspec>::new().name(veth.peer).mtu(veth.mtu);
    let peer = peer.address(veth.peer_mac.to_vec()).setns_by_fd(veth.peer_netns);
    // The kernel would create queues for each CPU, and then use one.
    let peer = peer.append_extra_attribute(NumTxQueues(1)).append_extra_attribute(NumRxQueues(1));
    let pair = isopod_netfilter::links::veth(veth.name, peer).mtu(veth.mtu).controller(veth.bridge);
    let pair = pair.append_extra_attribute(NumTxQueues(1)).append_extra_attribute(NumRxQueues(1));
    socket.send(Request::add_veth(veth.name, pair.build()))?;
    let port = Request::configure_port(veth.name, index(veth.name)?, veth.peer_mac);
    port.into_iter().try_for_each(|request| socket.send(request))
}

/// The index of a link in the calling thread's namespace. Unlike a netlink request, this does not wait for RTNL.
fn index(name: &str) -> Result<u32, Error> {
    nix::net::if_::if_nametoindex(name).map_err(|errno| match errno {
        nix::Error::ENODEV => Error::NoLink(name.into()),
        other => Error::io("look up link", name)(other.into()),
    })
}

/// What connects a pod to the bridge.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The node's end of the veth pair.
    pub(crate) link: String,
    pub(crate) netns_path: String,
    pub(crate) netns: File,
    pub(crate) mtu: u32,
    pub(crate) pod_mac: Vec<u8>,
    pub(crate) bridge_mac: Vec<u8>,
    /// The pod's addresses, each with its gateway.
    pub(crate) addresses: Vec<(IpAddr, IpAddr)>,
}

impl Connection {
    fn set_up_node(&self) -> Result<(), Error> {
        let (socket, bridge) = (BlockingSocket::open()?, index(BRIDGE)?);
        let (name, peer_netns) = (self.link.as_str(), self.netns.as_raw_fd());
        add(
            &socket,
            &Veth { name, peer: POD_LINK, peer_netns, peer_mac: &self.pod_mac, mtu: self.mtu, bridge },
        )?;
        // A bridge port needs no link-local address, and each new one makes the node list all its links again. It would
        // get one when the pod's end comes up.
        socket.send(Request::forbid_link_local(name))?;
        self.addresses
            .iter()
            .try_for_each(|(ip, _)| socket.send(Request::add_neighbour(bridge, *ip, &self.pod_mac)))
    }

    /// Leaves the calling thread in the pod's namespace.
    fn set_up_pod(&self) -> Result<(), Error> {
        setns(&self.netns, CloneFlags::CLONE_NEWNET).map_err(|errno| self.netns_error(errno.into()))?;
        // Other pods must not reconfigure this one, and it must not reach them by link-local addresses, bypassing the
        // node and its policies. Both are set while the link is down.
        for scope in ["all", "default", POD_LINK] {
            match sysctl::set(&format!("net/ipv6/conf/{scope}/accept_ra"), "0") {
                // The kernel has no IPv6: nothing to protect.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(|error| self.netns_error(error))?,
            }
        }
        let (socket, eth0) = (BlockingSocket::open()?, index(POD_LINK)?);
        let mut requests =
            vec![Request::forbid_link_local(POD_LINK), Request::up("lo"), Request::up(POD_LINK)];
        for &(ip, via) in &self.addresses {
            let any: IpAddr =
                if via.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            requests.extend([
                Request::add_address(eth0, IpNet::from(ip)),
                Request::add_route(links::route(IpNet::from(via), None, Some(eth0)), "to gateway"),
                Request::add_neighbour(eth0, via, &self.bridge_mac),
                Request::add_route(links::route(IpNet::new_assert(any, 0), Some(via), Some(eth0)), "default"),
            ]);
        }
        requests.into_iter().try_for_each(|request| socket.send(request))
    }

    fn netns_error(&self, source: io::Error) -> Error {
        Error::Netns { path: self.netns_path.clone(), source }
    }
}

/// Connects pods, with one thread for all their namespaces.
fn connect_all(pods: &[Connection]) -> Vec<Result<(), Error>> {
    let mut results: Vec<_> = pods.iter().map(Connection::set_up_node).collect();
    let mut advance = |step: &(dyn Fn(&Connection) -> Result<(), Error> + Sync)| {
        for (pod, result) in pods.iter().zip(&mut results).filter(|(_, result)| result.is_ok()) {
            *result = step(pod);
        }
    };
    let spawned = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("netns".into());
        thread.spawn_scoped(scope, || advance(&Connection::set_up_pod)).map(drop)
    });
    match spawned {
        Ok(()) => advance(&|pod| BlockingSocket::open()?.send(Request::settle(&pod.link))),
        Err(error) => advance(&|pod| Err(pod.netns_error(io::Error::new(error.kind(), error.to_string())))),
    }
    results
}

/// What a pod may have on the node.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The node's end of the veth pair.
    pub(crate) link: String,
    pub(crate) ips: Vec<IpAddr>,
}

impl Removal {
    fn finish(&self) -> Result<(), Error> {
        let socket = BlockingSocket::open()?;
        socket.send(Request::remove_link(&self.link))?;
        let bridge = match index(BRIDGE) {
            Err(Error::NoLink(_)) => return Ok(()),
            found => found?,
        };
        self.ips.iter().try_for_each(|ip| socket.send(Request::remove_neighbour(bridge, *ip)))
    }
}

/// A group may have links of another program, or those of a process that crashed before it removed them.
fn empty_group(socket: &BlockingSocket) -> Option<u32> {
    let mut groups = REMOVAL_GROUPS;
    groups.find(|group| socket.send(Request::require_empty_group(*group)).is_ok())
}

fn remove_all(pods: &[Removal]) -> Vec<Result<(), Error>> {
    // Only a shortcut: a link that it misses is removed by name, which reports the error.
    if pods.len() > 1
        && let Ok(socket) = BlockingSocket::open()
        && let Some(group) = empty_group(&socket)
    {
        for pod in pods {
            let _ = socket.send(Request::set_group(&pod.link, group));
        }
        let _ = socket.send(Request::remove_group(group));
    }
    pods.iter().map(Removal::finish).collect()
}

/// A change of one pod's links.
#[derive(Debug)]
pub(crate) enum Change {
    Connect(Connection),
    Remove(Removal),
}

type Reply = oneshot::Sender<Result<(), Error>>;

#[derive(Debug, Default)]
struct State {
    /// Bounded by the pods that start or stop at once.
    waiting: VecDeque<(Change, Reply)>,
    has_thread: bool,
}

/// The changes that wait for the next batch.
#[derive(Debug, Default)]
pub(crate) struct VethQueue(Arc<Mutex<State>>);

impl VethQueue {
    /// Returns when the kernel has completed the change.
    pub(crate) async fn apply(&self, change: Change) -> Result<(), Error> {
        let (reply, result) = oneshot::channel();
        let has_thread = {
            let mut state = self.0.lock();
            state.waiting.push_back((change, reply));
            std::mem::replace(&mut state.has_thread, true)
        };
        if !has_thread {
            let state = self.0.clone();
            tokio::task::spawn_blocking(move || {
                while let Some(batch) = next_batch(&state) {
                    // A panic fails the changes of one batch.
                    let _ = catch_unwind(AssertUnwindSafe(|| apply_batch(batch)));
                }
            });
        }
        result.await.map_err(|ended| Error::io("change", "a pod's link")(io::Error::other(ended)))?
    }
}

fn next_batch(state: &Mutex<State>) -> Option<Vec<(Change, Reply)>> {
    let mut state = state.lock();
    let count = state.waiting.len().min(BATCH_MAX);
    state.has_thread = count > 0;
    (count > 0).then(|| state.waiting.drain(..count).collect())
}

fn apply_batch(batch: Vec<(Change, Reply)>) {
    let (mut connections, mut removals) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
    for (change, reply) in batch {
        match change {
            Change::Connect(pod) => connections.extend([(pod, reply)]),
            Change::Remove(pod) => removals.extend([(pod, reply)]),
        }
    }
    let answer = |replies: Vec<Reply>, results: Vec<Result<(), Error>>| {
        // A caller may have left.
        replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(result)));
    };
    if !connections.0.is_empty() {
        answer(connections.1, connect_all(&connections.0));
    }
    answer(removals.1, remove_all(&removals.0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{Netns, isolated, run};

    fn connection(link: &str, netns_path: &str, host: u8) -> Connection {
        let (ip, gateway) = (IpAddr::from([10, 42, 0, host]), IpAddr::from([10, 42, 0, 1]));
        Connection {
            link: link.into(),
            netns_path: netns_path.into(),
            netns: File::open(netns_path).unwrap(),
            mtu: 1500,
            pod_mac: links::mac(ip),
            bridge_mac: links::mac(gateway),
            addresses: vec![(ip, gateway)],
        }
    }

    fn removal(link: &str, host: u8) -> Removal {
        Removal { link: link.into(), ips: vec![[10, 42, 0, host].into()] }
    }

    #[test]
    fn a_pod_that_fails_does_not_affect_the_others_of_its_batch() {
        isolated(|| {
            run("ip link add isopod0 up address 0a:58:0a:2a:00:01 type bridge");
            let (a, b) = (Netns::new(), Netns::new());
            let pods = [
                connection("pod-a", &a.path(), 2),
                connection("bad", "/dev/null", 3),
                connection("pod-b", &b.path(), 4),
            ];
            assert_eq!(Vec::from_iter(connect_all(&pods).iter().map(Result::is_ok)), [true, false, true]);
            for (pod, address) in [(&a, "10.42.0.2/32"), (&b, "10.42.0.4/32")] {
                assert!(pod.run("ip -4 address show dev eth0 up").contains(address));
                assert_eq!(pod.run("cat /proc/sys/net/ipv6/conf/eth0/accept_ra"), "0\n");
            }
            assert_eq!(run("cat /proc/sys/net/ipv6/conf/pod-a/addr_gen_mode"), "1\n");
        });
    }

    #[test]
    fn links_are_removed_as_a_group_and_others_stay() {
        isolated(|| {
            run("ip link add isopod0 up address 0a:58:0a:2a:00:01 type bridge");
            let namespaces = [Netns::new(), Netns::new(), Netns::new()];
            let pods = [("pod-a", 2), ("pod-b", 3), ("pod-c", 4)].into_iter().zip(&namespaces);
            let pods =
                Vec::from_iter(pods.map(|((link, host), netns)| connection(link, &netns.path(), host)));
            assert!(connect_all(&pods).iter().all(Result::is_ok));
            // Another program's link, and two pods that a process marked before it crashed.
            run("ip link add foreign type veth peer name other");
            let (socket, first) = (BlockingSocket::open().unwrap(), REMOVAL_GROUPS.start);
            for (link, group) in [("foreign", first), ("pod-a", first + 1), ("pod-b", first + 1)] {
                socket.send(Request::set_group(link, group)).unwrap();
            }
            assert_eq!(empty_group(&socket), Some(first + 2));
            let results = remove_all(&[removal("pod-a", 2), removal("gone", 9), removal("pod-c", 4)]);
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            let exists = ["pod-a", "pod-b", "pod-c", "foreign"].map(|link| index(link).is_ok());
            assert_eq!(exists, [false, true, false, true]);
            assert_eq!(run("ip -4 neighbour show nud permanent").split(' ').next(), Some("10.42.0.3"));
            assert_eq!(run("ip -4 neighbour show nud permanent").lines().count(), 1);
        });
    }
}
