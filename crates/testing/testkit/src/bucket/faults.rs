//! Fails each request of a command in turn.

use std::collections::BTreeMap;

use super::Bucket;

/// The content of a bucket by key.
pub type Objects = BTreeMap<String, Vec<u8>>;

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// 403.
    Forbidden,
    /// 404 with S3's code for a missing object.
    NoSuchKey,
    /// 404 with a proxy's page.
    NoRoute,
    /// 200 with a proxy's page.
    WelcomePage,
    /// 503.
    Busy,
    /// The connection ends before the request has an effect.
    Cut,
    /// The connection ends in the middle of the response.
    LostResponse,
    /// A listing is that of an earlier time.
    StaleListing,
}

/// Which later requests fail too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    Once,
    SameRequest,
    AllLater,
}

/// The requests of one run, and which of them fail.
#[derive(Default)]
pub(super) struct Script {
    /// Such as `GET KEY` and `LIST PREFIX`.
    requests: Vec<String>,
    failure: Option<(usize, Fault, Extent)>,
    /// What a stale listing shows.
    pub(super) earlier: Objects,
}

impl Script {
    pub(super) fn fault(&mut self, request: String) -> Option<Fault> {
        let (number, is_listing) = (self.requests.len(), request.starts_with("LIST "));
        self.requests.push(request);
        let (first, fault, extent) = self.failure.filter(|(first, ..)| *first <= number)?;
        let applies = match extent {
            Extent::Once => number == first,
            Extent::SameRequest => self.requests[number] == self.requests[first],
            Extent::AllLater => true,
        };
        (applies && (is_listing || fault != Fault::StaleListing)).then_some(fault)
    }
}

impl Bucket {
    /// Runs `command` on the current objects without a fault, and then again for each of its requests and each fault:
    /// once, whenever that request is repeated, and for all later requests. `check` gets a description of each run and its
    /// result, while the bucket works and has what the run has left. `earlier` is what a stale listing shows.
    pub fn fail_each_request<T>(
        &self,
        earlier: &Objects,
        command: impl Fn() -> T,
        mut check: impl FnMut(&str, T),
    ) {
        use Fault::{Busy, Cut, Forbidden, LostResponse, NoRoute, NoSuchKey, StaleListing, WelcomePage};
        let objects = self.state().objects.clone();
        let mut run = |failure: Option<(usize, Fault, Extent)>| {
            let mut state = self.state();
            state.script = Some(Script { requests: Vec::new(), failure, earlier: earlier.clone() });
            state.objects.clone_from(&objects);
            drop(state);
            let result = command();
            let requests = self.state().script.take().unwrap_or_default().requests;
            let case = failure
                .map(|(at, fault, extent)| format!("{fault:?} {extent:?} at {at}: {:?}", requests.get(at)));
            check(case.as_deref().unwrap_or("no fault"), result);
            requests
        };
        for (number, request) in run(None).iter().enumerate() {
            for fault in [Forbidden, NoSuchKey, NoRoute, WelcomePage, Busy, Cut, LostResponse, StaleListing] {
                if fault != StaleListing || request.starts_with("LIST ") {
                    for extent in [Extent::Once, Extent::SameRequest, Extent::AllLater] {
                        run(Some((number, fault, extent)));
                    }
                }
            }
        }
    }
}
