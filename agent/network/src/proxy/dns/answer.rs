//! From a query to its response, as far as the node's own names go. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::message::{
    A, AAAA, ANY, AXFR, FORMAT_ERROR, HEADER, IXFR, NO_ERROR, NO_NAME, NOT_IMPLEMENTED, PTR, Query,
    RESPONSE, Response, SERVER_FAILURE, encoded,
};
use super::zone::Zones;

/// What to do about a packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Send this.
    Response(Vec<u8>),
    /// Not a name of this node's: ask the host's resolvers.
    Forward,
    /// No query; an answer could start a loop.
    Ignore,
}

pub(super) fn answer(zones: &Zones, client: IpAddr, packet: &[u8], datagram: bool) -> Answer {
    let Some(query) = Query::read(packet) else {
        return malformed(packet);
    };
    if query.is_response() {
        return Answer::Ignore;
    }
    let refuse = |code| Answer::Response(Response::new(&query, code).finish(datagram));
    if !query.is_standard() {
        return refuse(NOT_IMPLEMENTED);
    }
    if query.questions != 1 {
        return refuse(FORMAT_ERROR);
    }
    // The host's resolver would take it for the host's, to which it may give its zones.
    if [AXFR, IXFR].contains(&query.kind) {
        return refuse(NOT_IMPLEMENTED);
    }
    let Some(name) = query.name() else { return Answer::Forward };
    let mut response = Response::new(&query, NO_ERROR).authoritative();
    if query.kind == PTR {
        let Some(found) = pointer(&name).and_then(|address| zones.name_of(client, address)) else {
            return Answer::Forward;
        };
        if let Some(found) = encoded(found) {
            response.add(PTR, &found);
        }
        return Answer::Response(response.finish(datagram));
    }
    let Some(found) = zones.lookup(client, &name) else { return Answer::Forward };
    // A name that is known has no records of other types, and says so: no search goes on.
    if [A, ANY].contains(&query.kind) {
        in_turn(&found.four, query.id).for_each(|address| response.add(A, &address.octets()));
    }
    if [AAAA, ANY].contains(&query.kind) {
        in_turn(&found.six, query.id).for_each(|address| response.add(AAAA, &address.octets()));
    }
    Answer::Response(response.finish(datagram))
}

/// All of them, each query's beginning with another.
fn in_turn<T>(addresses: &BTreeSet<T>, id: u16) -> impl Iterator<Item = &T> {
    let turn = usize::from(id).checked_rem(addresses.len()).unwrap_or_default();
    addresses.iter().cycle().skip(turn).take(addresses.len())
}

/// FORMERR for a packet that has at least a query's header.
fn malformed(packet: &[u8]) -> Answer {
    match packet {
        [a, b, flags, ..] if packet.len() >= HEADER && flags & RESPONSE == 0 => {
            let mut error = vec![*a, *b, RESPONSE, FORMAT_ERROR];
            error.resize(HEADER, 0);
            Answer::Response(error)
        }
        _ => Answer::Ignore,
    }
}

/// The response when nobody could be asked.
pub(super) fn server_failure(packet: &[u8]) -> Option<Vec<u8>> {
    refusal(packet, SERVER_FAILURE)
}

/// The response to one who may not ask anybody else.
pub(super) fn no_such_name(packet: &[u8]) -> Option<Vec<u8>> {
    refusal(packet, NO_NAME)
}

fn refusal(packet: &[u8], code: u8) -> Option<Vec<u8>> {
    Some(Response::new(&Query::read(packet)?, code).finish(true))
}

/// `4.3.2.1.in-addr.arpa` is 1.2.3.4; of IPv6 there is a label for each half byte (RFC 3596, section 2.5).
fn pointer(text: &str) -> Option<IpAddr> {
    if let Some(nibbles) = text.strip_suffix(".ip6.arpa") {
        let mut all = 0_u128;
        let mut count = 0;
        for nibble in nibbles.rsplit('.') {
            let digit = u128::from(u8::from_str_radix(nibble, 16).ok()?);
            (nibble.len() == 1 && count < 32).then_some(())?;
            all = all << 4 | digit;
            count += 1;
        }
        return (count == 32).then(|| Ipv6Addr::from(all).into());
    }
    let mut octets = text.strip_suffix(".in-addr.arpa")?.split('.').map(|part| part.parse().ok());
    let (d, c, b, a) = (octets.next()??, octets.next()??, octets.next()??, octets.next()??);
    octets.next().is_none().then(|| Ipv4Addr::new(a, b, c, d).into())
}

#[cfg(test)]
mod tests;
