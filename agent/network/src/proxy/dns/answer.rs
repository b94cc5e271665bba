//! Builds DNS responses for names known to this node. Performs no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;

use super::zone::Zones;

/// TTL of local records in seconds. Clients must not cache them, so that a removed endpoint is
/// absent from the next lookup.
const TTL: u32 = 0;
/// Largest UDP response with EDNS, in bytes. This size avoids fragmentation on common paths.
const MAX_EDNS_PAYLOAD: u16 = 1232;
/// Maximum size of a query in bytes. Together with [`MAX_QUERY_ENTRIES`], this bounds the time spent
/// following chains of compression pointers, which the decoder does not limit.
const MAX_QUERY_BYTES: usize = 1024;
/// Maximum number of questions and records in a query: a question, EDNS and a signature.
const MAX_QUERY_ENTRIES: usize = 3;

/// The action to take for a received packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Send this response.
    Response(Vec<u8>),
    /// Forward the query upstream because the name is not known locally.
    Forward,
    /// Drop the packet. It is not a query, and responding could start a loop.
    Ignore,
}

pub(super) fn answer(zones: &Zones, client: IpAddr, packet: &[u8], datagram: bool) -> Answer {
    let Some(query) = parse_query(packet) else { return reject_malformed(packet) };
    let send =
        |response| encode(&query, &response, datagram).map_or(Answer::Ignore, Answer::Response);
    if query.metadata.op_code != OpCode::Query {
        return send(response_to(&query, ResponseCode::NotImp));
    }
    let [question] = query.queries.as_slice() else {
        return send(response_to(&query, ResponseCode::FormErr));
    };

    let name = question.name();
    let kind = question.query_type();
    // Never forward a zone transfer: the upstream resolver may trust the host's address.
    if matches!(kind, RecordType::AXFR | RecordType::IXFR) {
        return send(response_to(&query, ResponseCode::NotImp));
    }
    let Some(records) = local_records(zones, client, name, kind, query.metadata.id) else {
        return Answer::Forward;
    };

    let mut response = response_to(&query, ResponseCode::NoError);
    response.metadata.authoritative = true;
    response
        .add_answers(records.into_iter().map(|data| Record::from_rdata(name.clone(), TTL, data)));
    send(response)
}

/// Returns the records of type `kind` that `client` may see, or `None` if `name` is not local.
///
/// A local name without such records yields an empty list, which ends the client's search.
fn local_records(
    zones: &Zones,
    client: IpAddr,
    name: &Name,
    kind: RecordType,
    query_id: u16,
) -> Option<Vec<RData>> {
    if kind == RecordType::PTR {
        let net =
            name.parse_arpa_name().ok().filter(|net| net.prefix_len() == net.max_prefix_len())?;
        let owner = zones.name_of(client, net.addr())?;
        let labels = owner.split('.').map(str::as_bytes);
        return Some(Name::from_labels(labels).into_iter().map(PTR).map(RData::PTR).collect());
    }
    let addresses = zones.lookup(client, &zone_key(name)?)?;
    let mut records = Vec::new();
    if matches!(kind, RecordType::A | RecordType::ANY) {
        records.extend(rotated(&addresses.v4, query_id).copied().map(RData::from));
    }
    if matches!(kind, RecordType::AAAA | RecordType::ANY) {
        records.extend(rotated(&addresses.v6, query_id).copied().map(RData::from));
    }
    Some(records)
}

/// Returns `name` in lowercase without the trailing dot, or `None` if it cannot be a local name.
fn zone_key(name: &Name) -> Option<String> {
    let labels: Vec<&[u8]> = name.iter().collect();
    if !labels.iter().copied().flatten().all(|byte| byte.is_ascii_graphic() && *byte != b'.') {
        return None;
    }
    String::from_utf8(labels.join(&b'.').to_ascii_lowercase()).ok()
}

/// Returns all addresses, rotated by the query ID for round-robin load balancing.
fn rotated<T>(addresses: &BTreeSet<T>, id: u16) -> impl Iterator<Item = &T> {
    let offset = usize::from(id).checked_rem(addresses.len()).unwrap_or_default();
    addresses.iter().cycle().skip(offset).take(addresses.len())
}

/// Decodes a query. Returns `None` for a response and for a malformed or oversized message.
fn parse_query(packet: &[u8]) -> Option<Message> {
    let Header { metadata, counts } = Header::from_bytes(packet).ok()?;
    let sections = [counts.queries, counts.answers, counts.authorities, counts.additionals];
    let entries: usize = sections.into_iter().map(usize::from).sum();
    if metadata.message_type != MessageType::Query
        || entries > MAX_QUERY_ENTRIES
        || packet.len() > MAX_QUERY_BYTES
    {
        return None;
    }
    Message::from_vec(packet).ok()
}

/// Responds with FORMERR if `packet` starts with the header of a query, and ignores it otherwise.
fn reject_malformed(packet: &[u8]) -> Answer {
    match Header::from_bytes(packet) {
        Ok(Header { metadata, .. }) if metadata.message_type == MessageType::Query => {
            let error = Message::error_msg(metadata.id, metadata.op_code, ResponseCode::FormErr);
            error.to_vec().map_or(Answer::Ignore, Answer::Response)
        }
        _ => Answer::Ignore,
    }
}

/// Creates a response without records that repeats the question section of `query`.
fn response_to(query: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata = Metadata::response_from_request(&query.metadata);
    response.metadata.recursion_available = true;
    response.metadata.response_code = code;
    response.queries.clone_from(&query.queries);
    if query.edns.is_some() {
        response.edns.insert(Edns::new()).set_max_payload(MAX_EDNS_PAYLOAD);
    }
    response
}

/// Encodes `response`. A UDP response that exceeds the client's limit is truncated, which makes the
/// client retry over TCP (RFC 6891, section 6.2.3).
fn encode(query: &Message, response: &Message, datagram: bool) -> Option<Vec<u8>> {
    let bytes = response.to_vec().ok()?;
    if datagram && bytes.len() > query.max_payload().min(MAX_EDNS_PAYLOAD).into() {
        return response.truncate().to_vec().ok();
    }
    Some(bytes)
}

/// Builds a SERVFAIL response, for when no upstream resolver is available.
pub(super) fn server_failure(packet: &[u8]) -> Option<Vec<u8>> {
    error_response(packet, ResponseCode::ServFail)
}

/// Builds an NXDOMAIN response, for clients that may not use upstream resolvers.
pub(super) fn no_such_name(packet: &[u8]) -> Option<Vec<u8>> {
    error_response(packet, ResponseCode::NXDomain)
}

fn error_response(packet: &[u8], code: ResponseCode) -> Option<Vec<u8>> {
    let query = parse_query(packet)?;
    encode(&query, &response_to(&query, code), true)
}

#[cfg(test)]
mod tests;
