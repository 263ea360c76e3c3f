//! Applies a script to the kernel. Packets see either all of it or none of it.
//!
//! In a user namespace the socket's send buffer, and so a transaction, is limited to twice `net.core.wmem_max`. A
//! larger script that replaces whole tables is applied in [stages](isopod_proxy_core::nftables::Stage). Any other is
//! refused unchanged, and the caller replaces its tables instead. Tables that only filter are always replaced in stages,
//! because a single transaction lets packets that are in flight pass neither version.

use crate::netlink::{Channel, Netlink, NetlinkError, Refusal};
use crate::ruleset;
use isopod_proxy_core::nftables::{Batch, Script, staging_name};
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

/// Applies a script. After an error, packets still pass either the old or the new rules.
pub async fn apply(netlink: &mut Netlink, script: Script) -> Result<(), NftablesError> {
    if script.is_empty() {
        return Ok(());
    }
    netlink.with(move |channel| Ok(apply_on(channel, script))).await?
}

fn apply_on(channel: &mut Channel, mut script: Script) -> Result<(), NftablesError> {
    let only_filters = script.only_filters();
    let replaced = script.replaced_tables().filter(|_| only_filters || channel.is_limited());
    let Some(replaced) = replaced else { return commit(channel, &script) };
    let mut staged = ruleset::tables(channel)?;
    let exists = staged.iter().any(|t| replaced.iter().any(|r| r.family == t.family && *r.name == t.name));
    // An earlier process may have ended between two stages.
    staged.retain(|table| {
        replaced.iter().any(|r| r.family == table.family && staging_name(&r.name) == table.name)
    });
    let is_staged = staged.iter().flat_map(|table| &table.chains).any(|chain| chain.hook.is_some());
    if !(only_filters && (exists || is_staged)) {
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
    if stage.sweep.is_empty() { Ok(()) } else { commit(channel, &stage.sweep) }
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
    use isopod_proxy_core::input::Family::V4;
    use isopod_proxy_core::nftables::{
        BaseChain, Constant, Element, ElementData, Field, HookPoint, Set, SetData, Statement,
    };
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::sync::atomic::{AtomicBool, Ordering};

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

    /// The kernel empties a deleted verdict map at once, also for a packet that is about to look it up.
    #[test]
    fn no_packet_slips_through_the_replacement_of_a_filter() {
        const REPLACEMENTS: usize = 100;
        let (mut script, key) = (Script::default(), [Field::Destination(V4)]);
        let mut table = script.table(V4, "t");
        table.recreate(None);
        table.set(Set::map("m", &key, SetData::Verdict));
        table.chain("deny", vec![vec![Statement::DROP]]);
        let rule = vec![Statement::Dispatch(key.to_vec(), "m".into())];
        table.base_chain("out", BaseChain::Filter(HookPoint::Output, 0), vec![rule]);
        let key = vec![Constant::Address(Ipv4Addr::LOCALHOST.into())];
        table.add_elements("m", vec![Element { key, data: ElementData::Goto("deny".into()) }]);
        isolated(|| {
            let mut channel = Channel::open().unwrap();
            apply_on(&mut channel, script.clone()).unwrap();
            let (socket, is_done) = (UdpSocket::bind("127.0.0.1:0").unwrap(), AtomicBool::new(false));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        socket.send_to(b"", (Ipv4Addr::LOCALHOST, 9)).unwrap_err();
                    }
                });
                let applied = (0..REPLACEMENTS).try_for_each(|_| apply_on(&mut channel, script.clone()));
                is_done.store(true, Ordering::Relaxed);
                applied.unwrap();
            });
            assert_eq!(run("nft list tables"), "table ip t\n");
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
