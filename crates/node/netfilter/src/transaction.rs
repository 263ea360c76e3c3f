//! Applies a script to the kernel, in one transaction or, if it replaces whole tables, in
//! [stages](isopod_nftables::Stage).
//!
//! In a user namespace the socket's send buffer, and so a transaction, is limited to twice `net.core.wmem_max`. A
//! larger script that does not replace whole tables is refused unchanged, and the caller replaces its tables instead.

use crate::netlink::{Channel, Netlink, NetlinkError, Refusal};
use crate::ruleset;
use isopod_nftables::{Action, Batch, Script, TableFamily, staging_name};
use std::io;

/// The most of a command's text that an error has.
const COMMAND_BYTES_MAX: usize = 300;

/// Why rules were not applied.
#[derive(Debug, thiserror::Error)]
pub enum NftablesError {
    /// The netlink socket cannot be opened or used.
    #[error("cannot reach nftables over netlink: {0}")]
    Unreachable(io::Error),
    /// The kernel lacks a feature, denies access, or has other rules than the script expects.
    #[error("the kernel rejected {what}: {refusal}")]
    Refused {
        /// The first command that it rejected, or the transaction as a whole.
        what: String,
        /// Why.
        refusal: Refusal,
    },
    /// The script does not fit into one transaction.
    #[error("an nftables transaction of {0} bytes exceeds the socket's send buffer: raise net.core.wmem_max")]
    TooLarge(usize),
}

impl NftablesError {
    fn new(error: NetlinkError, script: &Script) -> Self {
        let refusal = match error {
            NetlinkError::Io(error) => return Self::Unreachable(error),
            NetlinkError::Refused(mut all) => all.swap_remove(0),
        };
        let what = match script.commands.get(refusal.sequence as usize) {
            Some(command) => {
                let text = command.to_string();
                format!("`{}`", &text[..text.floor_char_boundary(COMMAND_BYTES_MAX)])
            }
            None => "the nftables request".to_owned(),
        };
        Self::Refused { what, refusal }
    }
}

impl From<NetlinkError> for NftablesError {
    fn from(error: NetlinkError) -> Self {
        Self::new(error, &Script::default())
    }
}

/// Applies a script. After an error, packets still pass the old rules, the new rules or both.
pub async fn apply(netlink: &mut Netlink, script: Script) -> Result<(), NftablesError> {
    if script.is_empty() {
        return Ok(());
    }
    netlink.with(move |channel| Ok(apply_on(channel, script))).await?
}

fn apply_on(channel: &mut Channel, mut script: Script) -> Result<(), NftablesError> {
    let has_base_chains = script.has_base_chains();
    let replaced = script.replaced_tables().filter(|_| has_base_chains || channel.is_limited());
    let Some(replaced) = replaced else { return commit(channel, &script) };
    let mut staged = ruleset::tables(channel)?;
    let exists = staged.iter().any(|t| replaced.iter().any(|r| r.family == t.family && *r.name == t.name));
    // An earlier process may have ended between two stages.
    staged.retain(|table| {
        replaced.iter().any(|r| r.family == table.family && staging_name(&r.name) == table.name)
    });
    let is_staged = staged.iter().flat_map(|table| &table.chains).any(|chain| chain.hook.is_some());
    if !(has_base_chains && (exists || is_staged)) {
        let length = script.commands.len();
        staged.into_iter().for_each(|table| script.table(table.family, table.name).remove());
        match commit(channel, &script) {
            Err(NftablesError::TooLarge(_)) => script.commands.truncate(length),
            other => return other,
        }
    }
    if !is_staged {
        move_tables(channel, &script, true)?;
    }
    move_tables(channel, &script, false)
}

fn move_tables(channel: &mut Channel, script: &Script, is_to_staging: bool) -> Result<(), NftablesError> {
    let stage = script.stage(is_to_staging);
    for request in Batch::new(&stage.fill).split(channel.request_bytes_max()) {
        send(channel, &stage.fill, &request)?;
    }
    commit(channel, &stage.switch)?;
    wait_for_packets_in_flight(channel)?;
    commit(channel, &stage.sweep)
}

/// Returns when every packet that entered a netfilter hook before the call has left it, which takes an RCU grace
/// period. The kernel waits for one when it aborts a transaction, but not when it commits one.
fn wait_for_packets_in_flight(channel: &mut Channel) -> Result<(), NftablesError> {
    let mut script = Script::default();
    script.table(TableFamily::Ip, "isopod-wait").push(Action::AddTable(None));
    send(channel, &script, &Batch::new(&script).dry_run())
}

fn commit(channel: &mut Channel, script: &Script) -> Result<(), NftablesError> {
    send(channel, script, &Batch::new(script).commit())
}

/// Sends messages of `script`.
pub(crate) fn send(channel: &mut Channel, script: &Script, request: &[u8]) -> Result<(), NftablesError> {
    if request.len() > channel.request_bytes_max() {
        return Err(NftablesError::TooLarge(request.len()));
    }
    channel.ask(request, |_| {}).map_err(|error| NftablesError::new(error, script))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_nftables::Family::V4;
    use isopod_nftables::Protocol::Udp;
    use isopod_nftables::{
        BaseChain, Constant, Element, ElementData, Field, HookPoint, Set, SetData, Statement,
    };
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft;
    use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
    use nix::unistd::Pid;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::{TrySendError, sync_channel};

    /// The send buffer with the usual `net.core.wmem_max` is ten times this.
    const SMALL_BUFFER_BYTES: usize = 20_000;

    fn addresses(first: u32, count: u32) -> Vec<Element> {
        let address = |n| Constant::Address(Ipv4Addr::from_bits(0x7f01_0000 + n).into());
        (first..first + count).map(|n| Element::member(vec![address(n)])).collect()
    }

    /// Drops what is sent to the first `count` addresses from 127.1.0.0.
    fn table(count: u32) -> Script {
        let (mut script, key) = (Script::default(), [Field::Destination(V4)]);
        let mut table = script.table(V4, "t");
        table.recreate(Some("a comment"));
        table.set(Set::new("s", &key));
        let rule = vec![Statement::is_in(&key, "s"), Statement::DROP];
        table.base_chain("out", BaseChain::Filter(HookPoint::Output, 0), vec![rule]);
        table.add_elements("s", addresses(0, count));
        script
    }

    // All in network namespaces, which needs root.

    #[test]
    fn a_refused_script_changes_nothing_and_the_error_names_the_command() {
        isolated(|| {
            let mut channel = Channel::open().unwrap();
            apply_on(&mut channel, table(1)).unwrap();
            let (before, mut script) = (nft::state(), Script::default());
            script.table(V4, "t").add_elements("s", addresses(1, 1));
            script.table(V4, "t").delete_elements("s", addresses(2, 1));
            assert_eq!(
                apply_on(&mut channel, script).unwrap_err().to_string(),
                "the kernel rejected `delete element ip t s { 127.1.0.2 }`: No such file or directory (os error 2)"
            );
            assert_eq!(nft::state(), before);
        });
    }

    #[test]
    fn no_packet_slips_through_a_replacement_that_exceeds_the_send_buffer() {
        let expected = isolated(|| {
            apply_on(&mut Channel::open().unwrap(), table(20_001)).unwrap();
            nft::state()
        });
        isolated(|| {
            let mut channel = Channel::open().unwrap();
            channel.limit(SMALL_BUFFER_BYTES);
            apply_on(&mut channel, table(20_000)).unwrap();
            let (socket, is_done) = (UdpSocket::bind("127.0.0.1:0").unwrap(), AtomicBool::new(false));
            std::thread::scope(|scope| {
                // The address is in the last transaction of each stage. A dropped packet fails the send.
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        socket.send_to(b"", (Ipv4Addr::from_bits(0x7f01_0000 + 19_999), 9)).unwrap_err();
                    }
                });
                let applied = apply_on(&mut channel, table(20_001));
                is_done.store(true, Ordering::Relaxed);
                applied.unwrap();
            });
            assert!(nft::state() == expected);

            let mut more = Script::default();
            more.table(V4, "t").add_elements("s", addresses(30_000, 20_000));
            assert!(matches!(apply_on(&mut channel, more), Err(NftablesError::TooLarge(_))));
            assert!(nft::state() == expected);
        });
    }

    /// Keeps each packet in `base` for milliseconds, as a stalled CPU does. The kernel reads its list of filter chains
    /// and its list of NAT chains once for a packet, so `base` must be of the same type as the chain under test.
    fn delay(base: BaseChain) -> Script {
        let mut script = Script::default();
        let mut table = script.table(V4, "delay");
        table.recreate(None);
        let jumps = |chain| vec![vec![Statement::jump(chain)]; 60];
        table.chain("c", Vec::new());
        table.chain("b", jumps("c"));
        table.chain("a", jumps("b"));
        table.base_chain("out", base, jumps("a"));
        script
    }

    /// Restricts the calling thread to the first or the last of `cpus`.
    fn pin(cpus: &CpuSet, is_first: bool) {
        let mut allowed = (0..CpuSet::count()).filter(|cpu| cpus.is_set(*cpu).unwrap());
        let mut one = CpuSet::new();
        one.set(if is_first { allowed.next() } else { allowed.next_back() }.unwrap()).unwrap();
        sched_setaffinity(Pid::from_raw(0), &one).unwrap();
    }

    /// Replaces the table `t` repeatedly, each time while a packet to 127.0.0.1 is in flight on another CPU. Counts the
    /// packets that were not dropped.
    fn packets_passed_while_replacing(script: &Script, delay: Script) -> usize {
        const REPLACEMENTS: usize = 20;
        let mut channel = Channel::open().unwrap();
        apply_on(&mut channel, delay).unwrap();
        apply_on(&mut channel, script.clone()).unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let passes = || socket.send_to(b"", (Ipv4Addr::LOCALHOST, 9)).is_ok();
        let (cpus, mut passed) = (sched_getaffinity(Pid::from_raw(0)).unwrap(), 0);
        let (departure, departures) = sync_channel(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // Owned here, so that a panic ends the other thread's loop.
                let departure = departure;
                pin(&cpus, true);
                while departure.try_send(()) != Err(TrySendError::Disconnected(())) {
                    passed += usize::from(passes());
                }
            });
            pin(&cpus, false);
            for () in departures.into_iter().take(REPLACEMENTS) {
                apply_on(&mut channel, script.clone()).unwrap();
            }
        });
        assert!(!run("nft list tables").contains("staging"));
        run("nft delete table ip t");
        assert!(passes());
        passed
    }

    #[test]
    fn no_packet_slips_through_the_replacement_of_a_filter() {
        let (mut script, key) = (Script::default(), [Field::Destination(V4)]);
        let mut table = script.table(V4, "t");
        table.recreate(None);
        table.set(Set::map("m", &key, SetData::Verdict));
        table.chain("deny", vec![vec![Statement::DROP]]);
        let rule = vec![Statement::Dispatch(key.to_vec(), "m".into())];
        table.base_chain("out", BaseChain::Filter(HookPoint::Output, 0), vec![rule]);
        let key = vec![Constant::Address(Ipv4Addr::LOCALHOST.into())];
        table.add_elements("m", vec![Element { key, data: ElementData::Goto("deny".into()) }]);
        let delay = delay(BaseChain::Filter(HookPoint::Output, -150));
        assert_eq!(isolated(|| packets_passed_while_replacing(&script, delay)), 0);
    }

    #[test]
    fn no_packet_misses_its_translation_in_the_replacement_of_a_table_with_nat() {
        let (mut script, key) = (Script::default(), [Field::Destination(V4), Field::Port(Udp)]);
        let mut table = script.table(V4, "t");
        table.recreate(None);
        table.set(Set::map("m", &key, SetData::Endpoint(V4, Udp)));
        let rule = vec![Statement::Dnat(V4, key.to_vec(), "m".into())];
        table.base_chain("out", BaseChain::Nat(HookPoint::Output, -100), vec![rule]);
        let key = vec![Constant::Address(Ipv4Addr::LOCALHOST.into()), Constant::Port(9)];
        let data = ElementData::Endpoint((Ipv4Addr::LOCALHOST, 10).into());
        table.add_elements("m", vec![Element { key, data }]);
        isolated(|| {
            // A dropped packet leaves no conntrack entry, so each is the first of its flow.
            run("nft add table ip sink");
            run("nft add chain ip sink post { type filter hook postrouting priority 0 ; }");
            run("nft add rule ip sink post udp dport 10 drop");
            let delay = delay(BaseChain::Nat(HookPoint::Output, -150));
            assert_eq!(packets_passed_while_replacing(&script, delay), 0);
        });
    }

    #[test]
    fn an_interrupted_replacement_is_completed() {
        isolated(|| {
            let mut channel = Channel::open().unwrap();
            channel.limit(SMALL_BUFFER_BYTES);
            for count in [1, 5_000] {
                move_tables(&mut channel, &table(5_000), true).unwrap();
                assert_eq!(run("nft list tables"), "table ip t-staging\n");
                apply_on(&mut channel, table(count)).unwrap();
                assert_eq!(run("nft list tables"), "table ip t\n");
            }
        });
    }
}
