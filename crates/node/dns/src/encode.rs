//! Encodes a response within a size limit. Pure.
//!
//! hickory's encoder stops compressing after 120 names, because its search is linear. Here each label takes one hash
//! lookup, so all names are compressed. Labels match in any case (RFC 4343), so the part that a name shares with the
//! question is spelt as the client did, also in a cached answer.

use hickory_proto::op::{Header, HeaderCounts, Message};
use hickory_proto::rr::{Name, RData, Record};
use hickory_proto::serialize::binary::BinEncodable;
use std::collections::HashMap;

pub(crate) const HEADER_BYTES: usize = 12;
/// The two high bits that mark a compression pointer.
pub(crate) const POINTER: u16 = 0xc000;
/// The highest offset that a pointer can hold.
const OFFSET_MAX: usize = 0x3fff;
/// Stands for the root in place of an offset. No name begins there.
const ROOT: u16 = 0;

/// Encodes a response in at most `limit` bytes. Drops the additional records first; if it is still too long, keeps the
/// answers that fit and sets TC, so that the client retries over TCP.
pub(crate) fn encode(response: &Message, limit: usize) -> Option<Vec<u8>> {
    let mut options = Vec::new();
    if let Some(mut edns) = response.edns.clone() {
        edns.set_rcode_high(response.metadata.response_code.high());
        options = edns.to_bytes().ok()?;
    }
    let mut writer = Writer {
        bytes: vec![0; HEADER_BYTES],
        limit: limit.saturating_sub(options.len()),
        question: response.queries.first().map(|query| &query.name).filter(|name| !name.is_root()),
        suffixes: HashMap::new(),
    };
    for query in &response.queries {
        writer.name(&query.name);
        writer.numbers([u16::from(query.query_type), u16::from(query.query_class)]);
    }
    let answers = writer.records(&response.answers)?;
    let mut counts = HeaderCounts {
        queries: u16::try_from(response.queries.len()).ok()?,
        answers: u16::try_from(answers).ok()?,
        additionals: u16::from(response.edns.is_some()),
        ..HeaderCounts::default()
    };
    let is_complete = answers == response.answers.len() && writer.all_or_none(&response.authorities)?;
    if is_complete {
        counts.authorities = u16::try_from(response.authorities.len()).ok()?;
        if writer.all_or_none(&response.additionals)? {
            counts.additionals += u16::try_from(response.additionals.len()).ok()?;
        }
    }
    let mut metadata = response.metadata;
    metadata.truncation |= !is_complete;
    let mut bytes = writer.bytes;
    bytes[..HEADER_BYTES].copy_from_slice(&Header { metadata, counts }.to_bytes().ok()?);
    bytes.extend(options);
    Some(bytes)
}

/// Nothing may be written after a record that did not fit, since `suffixes` still has its names.
struct Writer<'a> {
    bytes: Vec<u8>,
    limit: usize,
    question: Option<&'a Name>,
    /// The offset of each name so far, by its first label in lower case and the offset of the rest.
    suffixes: HashMap<(Vec<u8>, u16), u16>,
}

impl Writer<'_> {
    /// Writes as many records as fit, and returns their number.
    fn records(&mut self, records: &[Record]) -> Option<usize> {
        for (count, record) in records.iter().enumerate() {
            let start = self.bytes.len();
            self.record(record)?;
            if self.bytes.len() > self.limit {
                self.bytes.truncate(start);
                return Some(count);
            }
        }
        Some(records.len())
    }

    /// Writes the records if all of them fit, and returns whether they do.
    fn all_or_none(&mut self, records: &[Record]) -> Option<bool> {
        let start = self.bytes.len();
        let fits = self.records(records)? == records.len();
        if !fits {
            self.bytes.truncate(start);
        }
        Some(fits)
    }

    fn record(&mut self, record: &Record) -> Option<()> {
        // Most records have the question's name, which needs no lookup.
        if self.question == Some(&record.name) {
            self.numbers([POINTER | HEADER_BYTES as u16]);
        } else {
            self.name(&record.name);
        }
        self.numbers([u16::from(record.record_type()), u16::from(record.dns_class)]);
        self.bytes.extend(record.ttl.to_be_bytes());
        self.numbers([0]);
        let start = self.bytes.len();
        self.data(&record.data)?;
        let length = u16::try_from(self.bytes.len() - start).ok()?;
        self.bytes[start - 2..start].copy_from_slice(&length.to_be_bytes());
        Some(())
    }

    /// Only the types of RFC 1035 may have compressed names in their data (RFC 3597).
    fn data(&mut self, data: &RData) -> Option<()> {
        match data {
            RData::A(address) => self.bytes.extend(address.0.octets()),
            RData::AAAA(address) => self.bytes.extend(address.0.octets()),
            RData::CNAME(target) => self.name(&target.0),
            RData::NS(server) => self.name(&server.0),
            RData::PTR(target) => self.name(&target.0),
            RData::MX(mx) => {
                self.numbers([mx.preference]);
                self.name(&mx.exchange);
            }
            RData::SOA(soa) => {
                self.name(&soa.mname);
                self.name(&soa.rname);
                self.bytes.extend(soa.serial.to_be_bytes());
                self.bytes
                    .extend([soa.refresh, soa.retry, soa.expire].into_iter().flat_map(i32::to_be_bytes));
                self.bytes.extend(soa.minimum.to_be_bytes());
            }
            RData::SRV(srv) => {
                self.numbers([srv.priority, srv.weight, srv.port]);
                self.uncompressed_name(&srv.target);
            }
            other => self.bytes.extend(other.to_bytes().ok()?),
        }
        Some(())
    }

    fn name(&mut self, name: &Name) {
        let (new_labels, suffix) = self.remember(name);
        self.labels(name, new_labels);
        if suffix == ROOT { self.bytes.push(0) } else { self.numbers([POINTER | suffix]) }
    }

    /// Later names may still point to it.
    fn uncompressed_name(&mut self, name: &Name) {
        self.remember(name);
        self.labels(name, name.iter().len());
        self.bytes.push(0);
    }

    /// Records the suffixes of the name that is written next. Returns how many labels precede the longest suffix that the
    /// message already has, and the offset of that.
    fn remember(&mut self, name: &Name) -> (usize, u16) {
        let (mut new_labels, mut suffix) = (name.iter().len(), ROOT);
        for label in name.iter().rev() {
            let Some(&offset) = self.suffixes.get(&(label.to_ascii_lowercase(), suffix)) else { break };
            (new_labels, suffix) = (new_labels - 1, offset);
        }
        let labels: Vec<&[u8]> = name.iter().take(new_labels).collect();
        let mut offset = self.bytes.len() + labels.iter().map(|label| 1 + label.len()).sum::<usize>();
        if offset <= OFFSET_MAX {
            let mut rest = suffix;
            for label in labels.into_iter().rev() {
                offset -= 1 + label.len();
                self.suffixes.insert((label.to_ascii_lowercase(), rest), offset as u16);
                rest = offset as u16;
            }
        }
        (new_labels, suffix)
    }

    fn labels(&mut self, name: &Name, count: usize) {
        for label in name.iter().take(count) {
            self.bytes.push(label.len() as u8);
            self.bytes.extend_from_slice(label);
        }
    }

    fn numbers<const N: usize>(&mut self, numbers: [u16; N]) {
        self.bytes.extend(numbers.into_iter().flat_map(u16::to_be_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::{Edns, OpCode, Query, ResponseCode};
    use hickory_proto::rr::RecordType;
    use hickory_proto::rr::rdata::{CNAME, MX, NS, PTR, SOA, SRV, TXT};
    use std::net::{Ipv4Addr, Ipv6Addr};

    const QUESTION: &str = "many.example.org.";
    const STREAM: usize = 65_535;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn record(owner: &str, data: RData) -> Record {
        Record::from_rdata(name(owner), 5, data)
    }

    fn addresses(owner: &str, count: u32) -> Vec<Record> {
        (0..count).map(|n| record(owner, RData::A(Ipv4Addr::from(n).into()))).collect()
    }

    fn response(question: &str, answers: Vec<Record>) -> Message {
        let mut response = Message::response(1, OpCode::Query);
        response.add_query(Query::query(name(question), RecordType::A));
        response.add_answers(answers);
        response.set_edns(Edns::new());
        response
    }

    fn received(response: &Message, limit: usize) -> Message {
        let bytes = encode(response, limit).unwrap();
        assert!(bytes.len() <= limit, "{} bytes", bytes.len());
        Message::from_vec(&bytes).unwrap()
    }

    #[test]
    fn a_short_response_has_the_bytes_that_hickory_writes() {
        let (mail, target) = (name("mail.example.org."), "a.b.example.net.");
        let data = [
            RData::CNAME(CNAME(name("www.example.org."))),
            RData::NS(NS(name("ns.example.net."))),
            RData::PTR(PTR(Name::root())),
            RData::MX(MX::new(7, mail.clone())),
            RData::SOA(SOA::new(name("ns.example.com."), mail, 1, 2, 3, 4, 5)),
            RData::SRV(SRV::new(1, 2, 80, name(target))),
            RData::TXT(TXT::new(vec!["text".into()])),
        ];
        let mut response = response(QUESTION, data.map(|data| record(QUESTION, data)).into());
        response.add_authorities(addresses("example.org.", 1));
        response.add_additional(record(target, RData::AAAA(Ipv6Addr::LOCALHOST.into())));
        response.metadata.response_code = ResponseCode::BADVERS;
        assert_eq!(encode(&response, STREAM), Some(response.to_vec().unwrap()));
    }

    #[test]
    fn each_address_takes_sixteen_bytes_and_as_many_as_fit_are_sent() {
        // The header, the question and the OPT record take 45 bytes.
        for (count, limit, sent) in
            [(2000, STREAM, 2000), (5000, STREAM, 4093), (300, 1232, 74), (29, 509, 29)]
        {
            let response = response(QUESTION, addresses(QUESTION, count));
            let found = received(&response, limit);
            assert_eq!(found.answers, response.answers[..sent]);
            assert_eq!((found.metadata.truncation, found.edns.is_some()), (sent < count as usize, true));
        }
    }

    #[test]
    fn the_addresses_of_an_alias_are_compressed_too() {
        let mut response =
            response(QUESTION, vec![record(QUESTION, RData::CNAME(CNAME(name("a.example.net."))))]);
        response.add_answers(addresses("a.example.net.", 4000));
        assert_eq!(received(&response, STREAM).answers, response.answers);
    }

    #[test]
    fn names_beyond_the_reach_of_a_pointer_stay_intact() {
        let answers = (0..1000).flat_map(|n| addresses(&format!("a.pod-{n}.example.org."), 2));
        let response = response(QUESTION, answers.collect());
        assert_eq!(received(&response, STREAM).answers, response.answers);
    }

    #[test]
    fn only_additional_records_are_dropped_without_the_tc_bit() {
        let mut response = response(QUESTION, addresses(QUESTION, 2));
        response.add_authorities(addresses(QUESTION, 2)).add_additionals(addresses(QUESTION, 2));
        let sent = |records: usize| {
            let found = received(&response, 45 + 16 * records);
            (found.answers.len(), found.authorities.len(), found.additionals.len(), found.metadata.truncation)
        };
        assert_eq!(
            [6, 5, 3, 1].map(sent),
            [(2, 2, 2, false), (2, 2, 0, false), (2, 0, 0, true), (1, 0, 0, true)]
        );
    }

    #[test]
    fn names_are_spelt_as_in_the_question() {
        let answers = [addresses("One.Example.", 1), addresses("Www.One.Example.", 1)].concat();
        let found = received(&response("oNE.eXAMPLE.", answers), STREAM);
        let owners: Vec<String> = found.answers.iter().map(|record| record.name.to_ascii()).collect();
        assert_eq!(owners, ["oNE.eXAMPLE.", "Www.oNE.eXAMPLE."]);
    }
}
