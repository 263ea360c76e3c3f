//! Requests for links and routes over rtnetlink, and work in other network namespaces.
//!
//! The pod network, kube-proxy and local clusters decide which links and routes they need, and name them in their errors.
//! `isopod_connections::virtual_ip` sends its two requests itself, because it must remove an address in `Drop`, without a runtime.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use futures::TryStreamExt;
use nix::libc;
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkMessage};
use rtnetlink::{Error, Handle, LinkMessageBuilder, LinkUnspec, LinkVeth};

/// The index of `lo`, in every namespace.
pub const LOOPBACK: u32 = 1;

/// Opens a connection in the network namespace of the calling thread, where it stays. Must be called within a runtime, whose
/// task for it ends when the handle is dropped.
pub fn connect() -> io::Result<Handle> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    tokio::spawn(connection);
    Ok(handle)
}

/// The result that the kernel's response to a request reports.
pub fn outcome(response: NetlinkMessage<RouteNetlinkMessage>) -> Result<(), Error> {
    match response.payload {
        NetlinkPayload::Error(error) if error.code.is_some() => Err(Error::NetlinkError(error)),
        _ => Ok(()),
    }
}

/// Treats these error numbers as success.
pub fn tolerate(result: Result<(), Error>, numbers: &[i32]) -> Result<(), Error> {
    result.or_else(|error| if numbers.iter().any(|number| is(&error, *number)) { Ok(()) } else { Err(error) })
}

fn is(error: &Error, number: i32) -> bool {
    matches!(error, Error::NetlinkError(message) if message.raw_code() == -number)
}

/// The link with this name. A missing one is the kernel's error.
pub async fn get(handle: &Handle, name: &str) -> Result<LinkMessage, Error> {
    handle.link().get().match_name(name).execute().try_next().await?.ok_or(Error::RequestFailed)
}

/// The link with this name, if there is one.
pub async fn find(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, Error> {
    match get(handle, name).await {
        Err(error) if is(&error, libc::ENODEV) => Ok(None),
        link => link.map(Some),
    }
}

/// Brings a link up.
pub async fn set_up(handle: &Handle, index: u32) -> Result<(), Error> {
    handle.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await
}

/// Removes a link; it may be gone already.
pub async fn delete(handle: &Handle, index: u32) -> Result<(), Error> {
    tolerate(handle.link().del(index).execute().await, &[libc::ENODEV])
}

/// Describes a veth pair, of which the end with this name is up.
pub fn veth(name: &str, peer: LinkMessageBuilder<LinkUnspec>) -> LinkMessageBuilder<LinkVeth> {
    let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth);
    pair.name(name).set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build()))).up()
}

/// Runs `work` on a thread of its own, in this network namespace or else the caller's. A namespace is a property of a
/// thread, and async workers must never change theirs. Sockets that `work` opens register with the caller's runtime.
pub async fn in_namespace<T: Send + 'static>(
    namespace: Option<impl AsFd + Send + 'static>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (runtime, (sender, result)) = (tokio::runtime::Handle::current(), tokio::sync::oneshot::channel());
    std::thread::Builder::new().name("netns".into()).spawn(move || {
        let _entered = runtime.enter();
        let entered = namespace.map_or(Ok(()), |file| setns(file, CloneFlags::CLONE_NEWNET));
        // The receiver is gone if the caller was cancelled.
        let _ = sender.send(entered.map_err(io::Error::from).and_then(|()| work()));
    })?;
    result.await.map_err(|_| io::Error::other("the thread in the namespace panicked"))?
}

/// Creates a network namespace, and runs `work` in it. The file keeps the namespace alive.
pub async fn in_new_namespace<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<(File, T)> {
    let create = || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok((File::open("/proc/thread-self/ns/net")?, work()?))
    };
    in_namespace(None::<File>, create).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use rtnetlink::packet_route::link::LinkFlags;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_veth_pair_spans_namespaces_and_may_be_deleted_twice() {
        let steps = async || {
            let (outside, (namespace, ())) = (connect().unwrap(), in_new_namespace(|| Ok(())).await.unwrap());
            let peer = LinkUnspec::new_with_name("inner").setns_by_fd(namespace.as_raw_fd());
            outside.link().add(veth("outer", peer).build()).execute().await.unwrap();
            let inside = in_namespace(Some(namespace), connect).await.unwrap();
            assert!(find(&outside, "inner").await.unwrap().is_none());
            let index = get(&inside, "inner").await.unwrap().header.index;
            set_up(&inside, index).await.unwrap();
            assert!(get(&inside, "inner").await.unwrap().header.flags.contains(LinkFlags::Up));
            for _ in 0..2 {
                delete(&inside, index).await.unwrap();
            }
            assert!(tolerate(set_up(&inside, index).await, &[libc::EEXIST]).is_err());
        };
        isopod_testkit::netns::isolated(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(steps());
        });
    }
}
