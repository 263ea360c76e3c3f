//! Encodes a script as netlink messages, which the kernel applies as one transaction if they arrive in one send.

use super::expressions::{self, ANONYMOUS_SET};
use super::rule::Statement;
use super::script::{Action, Command, Script};
use super::sets::{AnonymousSet, Element, user_data};
use crate::wire::{self, ACK, CREATE, attribute, nested, number, text};

// linux/netfilter/nfnetlink.h and nf_tables.h
const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const APPEND: u16 = 0x800;
const NEW_TABLE: (u16, u16) = (0, CREATE);
const DELETE_TABLE: (u16, u16) = (2, 0);
const NEW_CHAIN: (u16, u16) = (3, CREATE);
const DELETE_CHAIN: (u16, u16) = (5, 0);
const INSERT_RULE: (u16, u16) = (6, CREATE);
const APPEND_RULE: (u16, u16) = (6, CREATE | APPEND);
const DELETE_RULE: (u16, u16) = (8, 0);
const NEW_SET: (u16, u16) = (9, CREATE);
const DELETE_SET: (u16, u16) = (11, 0);
const NEW_ELEMENTS: (u16, u16) = (12, CREATE);
const DELETE_ELEMENTS: (u16, u16) = (14, 0);
const TABLE_NAME: u16 = 1;
const TABLE_USERDATA: u16 = 6;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const CHAIN_USERDATA: u16 = 12;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const RULE_EXPRESSIONS: u16 = 4;
const RULE_POSITION: u16 = 6;
const RULE_USERDATA: u16 = 7;
const SET_NAME: u16 = 2;
const SET_ID: u16 = 10;
const LIST_ELEMENTS: u16 = 3;
const LIST_SET_ID: u16 = 4;

/// Elements per message. Their list must stay under 64 KiB, and the largest takes less than 200 bytes.
const ELEMENTS_MAX: usize = 256;

/// Bytes of the messages that begin and end a batch.
const EDGE_BYTES: usize = 20;

/// The longest comment that `nft` accepts.
const COMMENT_BYTES_MAX: usize = 127;

/// The messages of a script. Each has the index of its command as its sequence number.
#[derive(Debug, Default)]
pub struct Batch {
    messages: Vec<u8>,
    /// The offsets at which the messages may be split into transactions, each with that of the message before it.
    cuts: Vec<(usize, usize)>,
    /// The offset of the last message.
    last: usize,
    /// The ID of the last set. A rule names an anonymous set of its transaction by ID.
    set_id: u32,
}

impl Batch {
    /// Encodes a script.
    #[must_use]
    pub fn new(script: &Script) -> Self {
        let mut batch = Self::default();
        for (index, command) in (0..).zip(&script.commands) {
            Encoder { batch: &mut batch, index, command }.command();
            batch.cut();
        }
        batch
    }

    /// The size of [`commit`](Self::commit).
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.messages.len() + 2 * EDGE_BYTES
    }

    /// The request that applies all messages atomically.
    #[must_use]
    pub fn commit(&self) -> Vec<u8> {
        self.request(0, (self.messages.len(), self.last))
    }

    /// The request with which the kernel validates all messages, and then discards them.
    #[must_use]
    pub fn dry_run(&self) -> Vec<u8> {
        let mut request = self.commit();
        request.truncate(request.len() - EDGE_BYTES);
        request
    }

    /// Requests that apply the messages in several transactions, each of at most `bytes_max` if possible.
    #[must_use]
    pub fn split(&self, bytes_max: usize) -> Vec<Vec<u8>> {
        let (mut requests, mut start) = (Vec::new(), 0);
        for (at, cut) in self.cuts.iter().enumerate() {
            if self.cuts.get(at + 1).is_none_or(|next| next.0 - start + 2 * EDGE_BYTES > bytes_max) {
                requests.push(self.request(start, *cut));
                start = cut.0;
            }
        }
        requests
    }

    fn cut(&mut self) {
        if self.cuts.last().map_or(0, |cut| cut.0) < self.messages.len() {
            self.cuts.push((self.messages.len(), self.last));
        }
    }

    /// The last message asks for an acknowledgement, so that there is always a response.
    fn request(&self, start: usize, (end, last): (usize, usize)) -> Vec<u8> {
        let mut out = Vec::with_capacity(end - start + 2 * EDGE_BYTES);
        wire::message(&mut out, (BATCH_BEGIN, 0, u32::MAX), (0, SUBSYSTEM), |_| {});
        out.extend(&self.messages[start..end]);
        wire::add_flags(&mut out[EDGE_BYTES + last - start..], ACK);
        wire::message(&mut out, (BATCH_END, 0, u32::MAX), (0, SUBSYSTEM), |_| {});
        out
    }
}

struct Encoder<'a> {
    batch: &'a mut Batch,
    index: u32,
    command: &'a Command,
}

impl Encoder<'_> {
    fn command(&mut self) {
        match &self.command.action {
            Action::AddTable(note) => self.message(NEW_TABLE, &|out| comment(out, TABLE_USERDATA, *note)),
            Action::DeleteTable => self.message(DELETE_TABLE, &|_| {}),
            Action::AddSet(set) => self.new_set(&set.name, &|out| set.write(out)),
            Action::DeleteSet(set) => self.message(DELETE_SET, &|out| text(out, SET_NAME, set)),
            Action::AddChain(chain, note) => self.message(NEW_CHAIN, &|out| {
                text(out, CHAIN_NAME, chain);
                comment(out, CHAIN_USERDATA, note.as_deref());
            }),
            Action::AddBaseChain(chain, base) => self.message(NEW_CHAIN, &|out| {
                let (kind, hook, priority) = base.parts();
                text(out, CHAIN_NAME, chain);
                text(out, CHAIN_TYPE, kind);
                nested(out, CHAIN_HOOK, |out| {
                    number(out, HOOK_NUMBER, hook as u32);
                    number(out, HOOK_PRIORITY, priority.cast_unsigned());
                });
            }),
            Action::FlushChain(chain) => self.message(DELETE_RULE, &|out| text(out, RULE_CHAIN, chain)),
            Action::DeleteChain(chain) => self.message(DELETE_CHAIN, &|out| text(out, CHAIN_NAME, chain)),
            Action::AddRule(chain, rule) => self.rule(chain, None, rule),
            Action::InsertRule(chain, before, rule) => self.rule(chain, Some(*before), rule),
            Action::DeleteRule(chain, handle) => self.message(DELETE_RULE, &|out| {
                text(out, RULE_CHAIN, chain);
                attribute(out, RULE_HANDLE, |out| out.extend(handle.to_be_bytes()));
            }),
            Action::AddElements(set, elements) => self.elements(NEW_ELEMENTS, set, elements),
            Action::DeleteElements(set, elements) => self.elements(DELETE_ELEMENTS, set, elements),
        }
    }

    /// Writes a message about the command's table.
    fn message(&mut self, (kind, flags): (u16, u16), attributes: &dyn Fn(&mut Vec<u8>)) {
        let (table, header) = (&self.command.table, (SUBSYSTEM << 8 | kind, flags, self.index));
        self.batch.last = self.batch.messages.len();
        wire::message(&mut self.batch.messages, header, (table.family as u8, 0), |out| {
            text(out, TABLE_NAME, &table.name);
            attributes(out);
        });
    }

    fn new_set(&mut self, name: &str, attributes: &dyn Fn(&mut Vec<u8>)) {
        self.batch.set_id += 1;
        let id = self.batch.set_id;
        self.message(NEW_SET, &|out| {
            text(out, SET_NAME, name);
            number(out, SET_ID, id);
            attributes(out);
        });
    }

    fn elements(&mut self, kind: (u16, u16), set: &str, elements: &[Element]) {
        for part in elements.chunks(ELEMENTS_MAX) {
            self.message(kind, &|out| {
                text(out, SET_NAME, set);
                nested(out, LIST_ELEMENTS, |out| {
                    part.iter().for_each(|one| one.write(out, kind == NEW_ELEMENTS))
                });
            });
            self.batch.cut();
        }
    }

    fn anonymous_set(&mut self, set: &AnonymousSet) {
        self.new_set(ANONYMOUS_SET, &|out| set.write(out));
        let id = self.batch.set_id;
        for part in set.elements.chunks(ELEMENTS_MAX) {
            self.message(NEW_ELEMENTS, &|out| {
                text(out, SET_NAME, ANONYMOUS_SET);
                number(out, LIST_SET_ID, id);
                nested(out, LIST_ELEMENTS, |out| part.iter().for_each(|one| set.write_element(out, one)));
            });
        }
    }

    fn rule(&mut self, chain: &str, before: Option<u64>, rule: &[Statement]) {
        let (first_set_id, mut note) = (self.batch.set_id + 1, None);
        for statement in rule {
            match statement {
                Statement::AnyOf(field, _, values) if values.len() != 1 => {
                    self.anonymous_set(&AnonymousSet::new(*field, values));
                }
                Statement::Comment(text) => note = Some(text.as_str()),
                _ => {}
            }
        }
        let family = self.command.table.family;
        self.message(if before.is_some() { INSERT_RULE } else { APPEND_RULE }, &|out| {
            text(out, RULE_CHAIN, chain);
            if let Some(handle) = before {
                attribute(out, RULE_POSITION, |out| out.extend(handle.to_be_bytes()));
            }
            nested(out, RULE_EXPRESSIONS, |out| expressions::write(out, family, rule, first_set_id));
            comment(out, RULE_USERDATA, note);
        });
    }
}

/// Writes the user data of a table, chain or rule that has a comment.
fn comment(out: &mut Vec<u8>, kind: u16, comment: Option<&str>) {
    if let Some(comment) = comment {
        let comment = &comment[..comment.floor_char_boundary(COMMENT_BYTES_MAX)];
        attribute(out, kind, |out| user_data(out, 0, |out| out.extend(comment.bytes().chain([0]))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Constant, Field, Relation};
    use crate::{Family, Protocol};

    #[test]
    fn split_batch_keeps_a_rule_with_its_set_and_requests_one_ack_per_part() {
        let mut script = Script::default();
        let mut table = script.table(Family::V4, "t");
        let ports = || (0..1_000).map(Constant::Port);
        table.add_elements("s", ports().map(|port| Element::member(vec![port])).collect());
        let list = Statement::AnyOf(Field::Port(Protocol::Tcp), Relation::Is, ports().collect());
        table.rules("c", vec![vec![list], vec![Statement::DROP]]);
        let batch = Batch::new(&script);
        assert_eq!(batch.split(batch.bytes()), [batch.commit()]);
        let summary = |request: &Vec<u8>| {
            let all: Vec<_> = wire::messages(request).collect();
            let asking: Vec<_> = (0..all.len()).filter(|at| all[*at].flags & ACK != 0).collect();
            assert_eq!(asking, [all.len() - 2]);
            all[1..all.len() - 1].iter().map(|message| message.sequence).collect::<Vec<_>>()
        };
        let parts: Vec<_> = batch.split(9_000).iter().map(summary).collect();
        assert_eq!(parts, [vec![0; 2], vec![0; 2], vec![1; 6], vec![2]]);
    }
}
