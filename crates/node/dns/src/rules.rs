//! The administrator's stub domains, hosts and rewrites: parsing and lookups. Pure.
//!
//! Each key of the ConfigMap has one rule a line. A bad line is skipped and the others apply, so what a node answers
//! depends on the ConfigMap alone and not on whether the node saw an earlier, valid version.
//!
//! A rewrite is answered with a CNAME, unlike in CoreDNS, which renames the records.

use crate::zone::Lookup;
use hickory_proto::rr::rdata::{CNAME, PTR};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

/// What is wrong with a line or a key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("unknown key, expected stubDomains, hosts or rewrites")]
    UnknownKey,
    #[error("expected {0}")]
    Syntax(&'static str),
    #[error("{0:?} is not a DNS name")]
    Name(String),
    #[error("{0:?} is not an IP address")]
    Address(String),
    #[error("{0} is the cluster DNS itself")]
    Loop(SocketAddr),
    #[error("{0:?} is in the cluster domain, which is never forwarded")]
    ClusterDomain(String),
    #[error("{0:?} already has a rule")]
    Duplicate(String),
}

/// A part of the ConfigMap that was skipped.
#[derive(Debug, thiserror::Error)]
#[error("{key}{}: {error}", .line.map(|line| format!(" line {line}")).unwrap_or_default())]
pub(crate) struct SkippedRule {
    key: String,
    line: Option<usize>,
    error: RuleError,
}

/// What rules need to know about the server.
pub(crate) struct RuleSettings {
    /// The cluster domain.
    pub(crate) domain: Name,
    /// The addresses at which queries reach this server.
    pub(crate) own: Vec<SocketAddr>,
    /// TTL of records, in seconds.
    pub(crate) ttl: u32,
}

/// A name, or with a leading `*.` the names below it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct NamePattern {
    name: Name,
    wildcard: bool,
}

/// The valid rules.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    ttl: u32,
    stub_domains: HashMap<Name, Vec<SocketAddr>>,
    hosts: HashMap<Name, Vec<IpAddr>>,
    /// The first name of each address in `hosts`, by its name below `arpa`.
    reverse: HashMap<Name, Name>,
    rewrites: HashMap<NamePattern, NamePattern>,
}

impl Rules {
    /// Parses the data of the ConfigMap.
    pub(crate) fn parse(
        data: &BTreeMap<String, String>,
        settings: &RuleSettings,
    ) -> (Self, Vec<SkippedRule>) {
        let (mut rules, mut skipped) = (Self::default(), Vec::new());
        for (key, text) in data {
            let add = match key.as_str() {
                "stubDomains" => Self::add_stub_domain,
                "hosts" => Self::add_host,
                "rewrites" => Self::add_rewrite,
                _ => {
                    skipped.push(SkippedRule { key: key.clone(), line: None, error: RuleError::UnknownKey });
                    continue;
                }
            };
            rules.ttl = settings.ttl;
            for (number, line) in (1..).zip(text.lines()) {
                let words: Vec<&str> =
                    line.split('#').next().unwrap_or_default().split_whitespace().collect();
                if !words.is_empty()
                    && let Err(error) = add(&mut rules, &words, settings)
                {
                    skipped.push(SkippedRule { key: key.clone(), line: Some(number), error });
                }
            }
        }
        (rules, skipped)
    }

    fn add_stub_domain(&mut self, words: &[&str], settings: &RuleSettings) -> Result<(), RuleError> {
        let [word, _, ..] = *words else { return Err(RuleError::Syntax("DOMAIN ADDRESS[:PORT]...")) };
        let domain = if word == "." { Name::root() } else { parse_name(word)? };
        if settings.domain.zone_of(&domain) {
            return Err(RuleError::ClusterDomain(word.to_owned()));
        }
        if self.stub_domains.contains_key(&domain) {
            return Err(RuleError::Duplicate(word.to_owned()));
        }
        let mut servers = Vec::new();
        for word in &words[1..] {
            let server =
                word.parse::<SocketAddr>().or_else(|_| parse_ip(word).map(|ip| SocketAddr::new(ip, 53)))?;
            if settings.own.contains(&server) {
                return Err(RuleError::Loop(server));
            }
            servers.push(server);
        }
        self.stub_domains.insert(domain, servers);
        Ok(())
    }

    fn add_host(&mut self, words: &[&str], _: &RuleSettings) -> Result<(), RuleError> {
        let [word, _, ..] = *words else { return Err(RuleError::Syntax("ADDRESS NAME...")) };
        let ip = parse_ip(word)?;
        let names: Result<Vec<Name>, RuleError> = words[1..].iter().copied().map(parse_name).collect();
        for name in names? {
            self.reverse.entry(Name::from(ip)).or_insert_with(|| name.clone());
            let ips = self.hosts.entry(name).or_default();
            if !ips.contains(&ip) {
                ips.push(ip);
            }
        }
        Ok(())
    }

    fn add_rewrite(&mut self, words: &[&str], _: &RuleSettings) -> Result<(), RuleError> {
        let [word, target] = *words else { return Err(RuleError::Syntax("NAME TARGET")) };
        let (from, to) = (parse_pattern(word)?, parse_pattern(target)?);
        if to.wildcard && !from.wildcard {
            return Err(RuleError::Syntax("\"*.\" in the target only if the name has it too"));
        }
        if self.rewrites.contains_key(&from) {
            return Err(RuleError::Duplicate(word.to_owned()));
        }
        self.rewrites.insert(from, to);
        Ok(())
    }

    /// How many stub domains, hosts and rewrites there are.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [self.stub_domains.len(), self.hosts.len(), self.rewrites.len()]
    }

    /// The nameservers of the longest stub domain that contains `name`.
    pub(crate) fn stub_servers(&self, name: &Name) -> Option<&[SocketAddr]> {
        if self.stub_domains.is_empty() {
            return None;
        }
        let mut suffixes = (0..=name.iter().count()).rev().map(|labels| name.trim_to(labels));
        suffixes.find_map(|suffix| self.stub_domains.get(&suffix)).map(Vec::as_slice)
    }

    /// Whether a host or a rewrite may apply to a name with its final dot.
    pub(crate) fn overrides(&self, name: &str) -> bool {
        if self.hosts.is_empty() && self.rewrites.is_empty() {
            return false;
        }
        let name = Name::from_labels(name.split_terminator('.').map(str::as_bytes)).ok();
        name.is_none_or(|name| self.hosts.contains_key(&name) || self.rewrite(&name).is_some())
    }

    /// The records of a name in `hosts`: none if it has no address of the wanted type.
    pub(crate) fn host(&self, name: &Name, wanted: RecordType) -> Option<Lookup> {
        let data = self.hosts.get(name)?.iter().map(|ip| match *ip {
            IpAddr::V4(ip) => RData::A(ip.into()),
            IpAddr::V6(ip) => RData::AAAA(ip.into()),
        });
        Some(self.records(name, wanted, data.collect()))
    }

    /// The PTR record of an address in `hosts`.
    pub(crate) fn reverse(&self, name: &Name, wanted: RecordType) -> Option<Lookup> {
        let host = self.reverse.get(name)?.clone();
        Some(self.records(name, wanted, vec![RData::PTR(PTR(host))]))
    }

    fn records(&self, name: &Name, wanted: RecordType, mut data: Vec<RData>) -> Lookup {
        data.retain(|data| wanted == RecordType::ANY || data.record_type() == wanted);
        let records = data.into_iter().map(|data| Record::from_rdata(name.clone(), self.ttl, data));
        Lookup::Records(records.collect(), Vec::new())
    }

    /// The alias of the most specific rewrite. A name that is rewritten to itself is exempt from wildcards.
    pub(crate) fn rewrite(&self, name: &Name) -> Option<Lookup> {
        if self.rewrites.is_empty() {
            return None;
        }
        let labels = name.iter().count();
        let (to, prefix) = (0..labels).find_map(|prefix| {
            let from = NamePattern { name: name.trim_to(labels - prefix), wildcard: prefix > 0 };
            Some((self.rewrites.get(&from)?, prefix))
        })?;
        let kept = if to.wildcard { prefix } else { 0 };
        let Ok(target) = Name::from_labels(name.iter().take(kept).chain(to.name.iter())) else {
            // It is longer than a name can be.
            return Some(Lookup::NoName);
        };
        let record = Record::from_rdata(name.clone(), self.ttl, RData::CNAME(CNAME(target.clone())));
        (target != *name).then_some(Lookup::Alias(record, target))
    }
}

fn parse_ip(word: &str) -> Result<IpAddr, RuleError> {
    word.parse().map_err(|_| RuleError::Address(word.to_owned()))
}

/// A fully qualified name. An IP address is refused, since it is a sign of swapped columns.
fn parse_name(word: &str) -> Result<Name, RuleError> {
    let labels = word.strip_suffix('.').unwrap_or(word).split('.');
    let plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name = Name::from_labels(labels.map(str::as_bytes)).ok();
    name.filter(|_| plain && parse_ip(word).is_err()).ok_or_else(|| RuleError::Name(word.to_owned()))
}

fn parse_pattern(word: &str) -> Result<NamePattern, RuleError> {
    let below = word.strip_prefix("*.");
    Ok(NamePattern { name: parse_name(below.unwrap_or(word))?, wildcard: below.is_some() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn name(text: &str) -> Name {
        Name::from_ascii(format!("{text}.")).unwrap()
    }

    fn parse(data: &[(&str, &str)]) -> (Rules, String) {
        let own = vec![([10, 43, 0, 10], 53).into()];
        let settings = RuleSettings { domain: name("cluster.local"), own, ttl: 5 };
        let data = data.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect();
        let (rules, skipped) = Rules::parse(&data, &settings);
        (rules, skipped.iter().map(|rule| rule.to_string() + "\n").collect())
    }

    fn show(lookup: Option<Lookup>) -> String {
        match lookup {
            None => "none".to_owned(),
            Some(Lookup::Alias(_, target)) => target.to_ascii(),
            Some(Lookup::Records(records, _)) => {
                records.iter().map(|record| record.data.to_string()).collect::<Vec<_>>().join(" ")
            }
            Some(other) => format!("{other:?}"),
        }
    }

    #[test]
    fn the_longest_stub_domain_wins() {
        let text = "corp.example 192.0.2.1 [2001:db8::1]:5353 # two\n\nLab.corp.example. 2001:db8::2";
        let servers = |rules: &Rules, text: &str| format!("{:?}", rules.stub_servers(&name(text)));
        let (rules, skipped) = parse(&[("stubDomains", text)]);
        assert_eq!(skipped, "");
        assert_eq!(servers(&rules, "corp.example"), "Some([192.0.2.1:53, [2001:db8::1]:5353])");
        assert_eq!(servers(&rules, "a.b.lab.CORP.example"), "Some([[2001:db8::2]:53])");
        assert_eq!(servers(&rules, "notcorp.example"), "None");
        assert_eq!(
            servers(&parse(&[("stubDomains", ". 192.0.2.9")]).0, "any.example"),
            "Some([192.0.2.9:53])"
        );
    }

    #[test]
    fn host_entries_answer_forward_and_reverse_lookups() {
        let (rules, _) =
            parse(&[("hosts", "192.0.2.1 git.example git\n192.0.2.2 git.example\n2001:db8::1 git")]);
        assert_eq!(show(rules.host(&name("GIT.example"), RecordType::A)), "192.0.2.1 192.0.2.2");
        assert_eq!(show(rules.host(&name("git.example"), RecordType::AAAA)), "");
        assert_eq!(show(rules.host(&name("git"), RecordType::ANY)), "192.0.2.1 2001:db8::1");
        assert_eq!(show(rules.host(&name("a.git"), RecordType::A)), "none");
        assert_eq!(show(rules.reverse(&name("1.2.0.192.in-addr.arpa"), RecordType::PTR)), "git.example.");
    }

    #[test]
    fn the_most_specific_rewrite_wins() {
        let text = "db.old.example db.svc\n*.old.example *.longer.example\n*.apps.old.example in.svc\n\
            same.old.example same.old.example";
        let (rules, _) = parse(&[("rewrites", text)]);
        let long = format!("{0}.{0}.{0}.{1}.old.example", "a".repeat(63), "b".repeat(48));
        for (from, to) in [
            ("db.old.example", "db.svc."),
            ("a.db.old.example", "a.db.longer.example."),
            ("a.b.apps.old.example", "in.svc."),
            ("old.example", "none"),
            ("same.old.example", "none"),
            (long.as_str(), "NoName"),
        ] {
            assert_eq!(show(rules.rewrite(&name(from))), to, "{from}");
        }
    }

    #[test]
    fn bad_lines_are_skipped_and_named() {
        let (rules, skipped) = parse(&[
            ("Corefile", ".:53 {}"),
            ("hosts", "git.example 192.0.2.1\n192.0.2.1\n192.0.2.1 good a..b\n192.0.2.1 *.a\n192.0.2.1 good"),
            ("rewrites", "a\na *.b\na 192.0.2.1\na b\nA. c"),
            ("stubDomains", "a\na: 192.0.2.1\na ns.a\na 10.43.0.10\nx.cluster.local ::1\na ::1\na ::2"),
        ]);
        assert_eq!(rules.counts(), [1, 1, 1]);
        expect![[r#"
            Corefile: unknown key, expected stubDomains, hosts or rewrites
            hosts line 1: "git.example" is not an IP address
            hosts line 2: expected ADDRESS NAME...
            hosts line 3: "a..b" is not a DNS name
            hosts line 4: "*.a" is not a DNS name
            rewrites line 1: expected NAME TARGET
            rewrites line 2: expected "*." in the target only if the name has it too
            rewrites line 3: "192.0.2.1" is not a DNS name
            rewrites line 5: "A." already has a rule
            stubDomains line 1: expected DOMAIN ADDRESS[:PORT]...
            stubDomains line 2: "a:" is not a DNS name
            stubDomains line 3: "ns.a" is not an IP address
            stubDomains line 4: 10.43.0.10:53 is the cluster DNS itself
            stubDomains line 5: "x.cluster.local" is in the cluster domain, which is never forwarded
            stubDomains line 7: "a" already has a rule
        "#]]
        .assert_eq(&skipped);
    }
}
