//! The IP address and CIDR libraries.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::value::{Fault, Outcome, Value};
use crate::work::Work;

use super::Native;
use super::opaque::{LibraryData, LibraryValue};
use super::standard::text;

pub(super) fn native(name: &str) -> Option<Native> {
    Some(match name {
        "ip" => ip,
        "isIP" => |_, args| Ok(Value::Bool(address(text(&args[0])?).is_ok())),
        "ip.isCanonical" => |_, args| {
            let text = text(&args[0])?;
            Ok(Value::Bool(address(text).map_err(Fault::failed)?.to_string() == text))
        },
        "family" => |_, args| Ok(Value::Int(if as_ip(&args[0])?.is_ipv4() { 4 } else { 6 })),
        "isUnspecified" => |_, args| Ok(Value::Bool(as_ip(&args[0])?.is_unspecified())),
        "isLoopback" => |_, args| Ok(Value::Bool(as_ip(&args[0])?.is_loopback())),
        "isLinkLocalMulticast" => |_, args| Ok(Value::Bool(is_link_local_multicast(as_ip(&args[0])?))),
        "isLinkLocalUnicast" => |_, args| Ok(Value::Bool(is_link_local(as_ip(&args[0])?))),
        "isGlobalUnicast" => |_, args| Ok(Value::Bool(is_global(as_ip(&args[0])?))),
        "cidr" => |_, args| network(text(&args[0])?).map(cidr).map_err(Fault::failed),
        "isCIDR" => |_, args| Ok(Value::Bool(network(text(&args[0])?).is_ok())),
        "containsIP" => contains_ip,
        "containsCIDR" => contains_cidr,
        "prefixLength" => |_, args| Ok(Value::Int(i64::from(prefix(&args[0])?.1))),
        "masked" => |_, args| {
            let (ip, bits) = prefix(&args[0])?;
            Ok(cidr((masked(ip, bits), bits)))
        },
        _ => return None,
    })
}

fn cidr<'v>((ip, bits): (IpAddr, u8)) -> Value<'v> {
    Value::LibraryValue(LibraryValue(LibraryData::Cidr(ip, bits)))
}

fn as_ip(value: &Value<'_>) -> Result<IpAddr, Fault> {
    match value {
        Value::LibraryValue(LibraryValue(LibraryData::Ip(ip))) => Ok(*ip),
        _ => Err(Fault::overload()),
    }
}

fn prefix(value: &Value<'_>) -> Result<(IpAddr, u8), Fault> {
    match value {
        Value::LibraryValue(LibraryValue(LibraryData::Cidr(ip, bits))) => Ok((*ip, *bits)),
        _ => Err(Fault::overload()),
    }
}

/// Why a string is not an IP address that CEL accepts.
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("IP address {0:?} with zone value is not allowed")]
    Zone(String),
    #[error("IPv4-mapped IPv6 address {0:?} is not allowed")]
    Ipv4Mapped(String),
    #[error("IP Address {0:?} parse error during conversion from string: ParseAddr({0:?}): {why}", why = syntax_error(.0))]
    Syntax(String),
}

const CIDR_ERROR: &str = "network address parse error during conversion from string";

/// Why a string is not a CIDR that CEL accepts.
#[derive(Debug, thiserror::Error)]
enum CidrError {
    #[error("{prefix}: {prefix}: netip.ParsePrefix({text:?}): {cause}", prefix = CIDR_ERROR)]
    Syntax { text: String, cause: PrefixError },
    #[error("{prefix}: IPv4-mapped IPv6 address {0:?} is not allowed", prefix = CIDR_ERROR)]
    Ipv4Mapped(String),
}

/// The errors of Go's `netip.ParsePrefix`.
#[derive(Debug, thiserror::Error)]
enum PrefixError {
    #[error("no '/'")]
    NoSlash,
    #[error("ParseAddr({0:?}): unable to parse IP")]
    Address(String),
    #[error("bad bits after slash: {0:?}")]
    Bits(String),
    #[error("prefix length out of range")]
    OutOfRange,
}

fn address(text: &str) -> Result<IpAddr, AddressError> {
    if text.split_once('%').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok()) {
        return Err(AddressError::Zone(text.to_owned()));
    }
    match text.parse() {
        Ok(IpAddr::V6(ip)) if ip.to_ipv4_mapped().is_some() => Err(AddressError::Ipv4Mapped(text.to_owned())),
        Ok(ip) => Ok(ip),
        Err(_) => Err(AddressError::Syntax(text.to_owned())),
    }
}

/// Why a string is not an IP address, with the messages of Go's `netip` for IPv4.
fn syntax_error(text: &str) -> String {
    if !text.contains('.') || text.contains(':') {
        return "unable to parse IP".to_owned();
    }
    let mut start = 0;
    let fields: Vec<&str> = text.split('.').collect();
    for (number, field) in fields.iter().enumerate() {
        if let Some(at) = field.find(|c: char| !c.is_ascii_digit()) {
            return format!("unexpected character (at {:?})", &text[start + at..]);
        }
        let rest = &text[start.saturating_sub(usize::from(number > 0))..];
        match field.parse::<u32>() {
            _ if field.is_empty() => return format!("IPv4 field must have at least one digit (at {rest:?})"),
            _ if field.len() > 1 && field.starts_with('0') => {
                return "IPv4 field has octet with leading zero".to_owned();
            }
            Ok(0..=255) => {}
            _ => return "IPv4 field has value >255".to_owned(),
        }
        if number == 4 {
            return "IPv4 address too long".to_owned();
        }
        start += field.len() + 1;
    }
    "IPv4 address too short".to_owned()
}

fn network(text: &str) -> Result<(IpAddr, u8), CidrError> {
    let syntax = |cause| CidrError::Syntax { text: text.to_owned(), cause };
    let (ip, bits) = text.rsplit_once('/').ok_or_else(|| syntax(PrefixError::NoSlash))?;
    let address: IpAddr = ip.parse().map_err(|_| syntax(PrefixError::Address(ip.to_owned())))?;
    if matches!(address, IpAddr::V6(ip) if ip.to_ipv4_mapped().is_some()) {
        return Err(CidrError::Ipv4Mapped(text.to_owned()));
    }
    let is_plain = !bits.starts_with(['+', '0']) || bits == "0";
    let length = bits.parse::<u8>().ok().filter(|_| is_plain);
    let length = length.ok_or_else(|| syntax(PrefixError::Bits(bits.to_owned())))?;
    let most = if address.is_ipv4() { 32 } else { 128 };
    if length > most { Err(syntax(PrefixError::OutOfRange)) } else { Ok((address, length)) }
}

fn ip<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let ip = match &args[0] {
        Value::LibraryValue(LibraryValue(LibraryData::Cidr(ip, _))) => *ip,
        other => address(text(other)?).map_err(Fault::failed)?,
    };
    Ok(Value::LibraryValue(LibraryValue(LibraryData::Ip(ip))))
}

fn masked(ip: IpAddr, bits: u8) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(bits)).unwrap_or(0);
            Ipv4Addr::from_bits(ip.to_bits() & mask).into()
        }
        IpAddr::V6(ip) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(bits)).unwrap_or(0);
            Ipv6Addr::from_bits(ip.to_bits() & mask).into()
        }
    }
}

fn contains_ip<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let (network, bits) = prefix(&args[0])?;
    let ip = match args[1].as_str() {
        Some(text) => address(text).map_err(Fault::failed)?,
        None => as_ip(&args[1])?,
    };
    Ok(Value::Bool(ip.is_ipv4() == network.is_ipv4() && masked(ip, bits) == masked(network, bits)))
}

fn contains_cidr<'v>(_: &mut Work, args: &mut [Value<'v>]) -> Outcome<'v> {
    let (outer, bits) = prefix(&args[0])?;
    let (inner, inner_bits) = match args[1].as_str() {
        Some(text) => network(text).map_err(Fault::failed)?,
        None => prefix(&args[1])?,
    };
    let holds = inner.is_ipv4() == outer.is_ipv4()
        && bits <= inner_bits
        && masked(inner, bits) == masked(outer, bits);
    Ok(Value::Bool(holds))
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_global(ip: IpAddr) -> bool {
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    !is_broadcast && !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast() && !is_link_local(ip)
}
