//! The queries that systemd-resolved's stub does not answer as a nameserver would. Pure.
//!
//! The stub knows which link's nameservers a domain belongs to, so it is asked first. But it serves the host's programs:
//! it keeps single labels and `.local` for multicast, and answers from the host's `/etc/hosts`. Such queries go to the
//! nameservers behind it.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Name;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The address of the stub.
pub(crate) const STUB: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), 53);

/// The file that lists the nameservers behind the stub.
pub(crate) const UPLINKS_FILE: &str = "/run/systemd/resolve/resolv.conf";

/// Whether the stub would refuse the name, or try LLMNR. Every failed lookup of a Service's short name ends with such a
/// query, and musl waits out its timeout after a refusal.
pub(crate) fn is_single_label(name: &Name) -> bool {
    name.iter().count() == 1
}

/// Whether the stub's answer is of no use to a pod: a failure below `.local`, or the loopback address that Debian's
/// `/etc/hosts` has for the host's own name.
pub(crate) fn is_for_host_only(name: &Name, answer: &Message) -> bool {
    if matches!(answer.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused) {
        return name.iter().next_back().is_some_and(|label| label.eq_ignore_ascii_case(b"local"));
    }
    // Only the records that the stub makes up itself are authoritative.
    answer.metadata.authoritative
        && answer.answers.iter().any(|record| record.data.ip_addr().is_some_and(|ip| ip.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::{RData, Record};

    #[test]
    fn host_only_answers_of_the_resolved_stub_are_recognized() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        assert!(is_single_label(&name("db.")) && !is_single_label(&name("db.example.")));
        for (text, code, authoritative, address, want) in [
            ("db.corp.LOCAL.", ResponseCode::Refused, true, None, true),
            ("db.corp.local.", ResponseCode::NXDomain, false, None, false),
            ("db.vpn.example.", ResponseCode::ServFail, false, None, false),
            ("host.example.", ResponseCode::NoError, true, Some([127, 0, 1, 1]), true),
            ("host.example.", ResponseCode::NoError, true, Some([192, 0, 2, 1]), false),
            ("host.example.", ResponseCode::NoError, false, Some([127, 0, 0, 1]), false),
        ] {
            let mut answer = Message::response(1, OpCode::Query);
            (answer.metadata.response_code, answer.metadata.authoritative) = (code, authoritative);
            let record = |ip: [u8; 4]| Record::from_rdata(name(text), 0, RData::A(Ipv4Addr::from(ip).into()));
            answer.add_answers(address.map(record));
            assert_eq!(is_for_host_only(&name(text), &answer), want, "{text} {code}");
        }
    }
}
