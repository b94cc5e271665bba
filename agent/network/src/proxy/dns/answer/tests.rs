use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::*;
use crate::model::desired::{Attachment, Container, Desired, Endpoint, Network, Service};
use crate::proxy::dns::zone::ZoneUpdate;
use crate::proxy::testing::random;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, RecordType};
use ipnet::Ipv4Net;

/// A container attached only to the front network.
const WEB: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 11);
/// A container attached to the front and back networks.
const EDGE: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 50);
/// A container in another stack.
const OTHER: Ipv4Addr = Ipv4Addr::new(10, 3, 0, 13);

fn network(id: &str, number: u8) -> Network {
    Network {
        id: id.to_owned(),
        name: format!("shop_{id}"),
        subnet: Ipv4Net::new_assert(Ipv4Addr::new(10, number, 0, 0), 24),
        gateway: Ipv4Addr::new(10, number, 0, 1),
        subnet6: None,
        pairs: Default::default(),
        policy: Default::default(),
        internal: false,
        lan: None,
    }
}

fn endpoint(task: &str, slot: u64, network: &str, address: [u8; 4]) -> Endpoint {
    let addresses = BTreeMap::from([(network.to_owned(), Ipv4Addr::from(address))]);
    Endpoint {
        task: task.to_owned(),
        slot,
        local: false,
        addresses,
        default_network: None,
        ..Default::default()
    }
}

fn container(id: &str, names: &[&str], networks: &[(&str, [u8; 4])]) -> Container {
    let attachments = networks.iter().map(|&(network, address)| Attachment {
        network: network.into(),
        address: address.into(),
        aliases: Vec::new(),
    });
    Container {
        id: id.to_owned(),
        names: names.iter().map(|&name| name.to_owned()).collect(),
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: Default::default(),
        attachments: attachments.collect(),
    }
}

fn service(stack: &str, short_name: &str, endpoints: Vec<Endpoint>) -> Service {
    Service {
        id: format!("{stack}-{short_name}"),
        name: format!("{stack}_{short_name}"),
        short_name: short_name.to_owned(),
        endpoints,
        ..Service::default()
    }
}

/// Returns the stack `shop` with a front and a back network, and a second stack that has a service
/// with the same short name.
fn desired() -> Desired {
    let web = vec![
        endpoint("t1", 1, "front", [10, 1, 0, 11]),
        endpoint("t2", 2, "front", [10, 1, 0, 12]),
    ];
    let db =
        vec![endpoint("t3", 1, "back", [10, 2, 0, 11]), endpoint("t4", 2, "back", [10, 2, 0, 12])];
    let aliases = vec!["www".to_owned(), "Shop".to_owned()];
    let other = vec![endpoint("t7", 1, "other", [10, 3, 0, 13])];
    Desired {
        encryption: None,
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        overlay: None,
        networks: vec![network("front", 1), network("back", 2), network("other", 3)],
        services: Service::by_id([
            Service {
                vips: BTreeMap::from([("front".to_owned(), Ipv4Addr::new(10, 1, 0, 2))]),
                aliases: BTreeMap::from([("front".to_owned(), aliases)]),
                ..service("shop", "web", web)
            },
            service("shop", "db", db),
            Service {
                aliases: BTreeMap::from([("front".to_owned(), Vec::new())]),
                ..service("shop", "idle", Vec::new())
            },
            Service {
                vips: BTreeMap::from([("other".to_owned(), Ipv4Addr::new(10, 3, 0, 2))]),
                ..service("blog", "web", other)
            },
        ]),
        containers: vec![
            container(
                "t1",
                &["shop_web.1", "shop_web.1.t1", "first"],
                &[("front", [10, 1, 0, 11])],
            ),
            container("t3", &["shop_db.1", "shop_db.1.t3"], &[("back", [10, 2, 0, 11])]),
            container("t7", &["blog_web.1"], &[("other", [10, 3, 0, 13])]),
            Container {
                links: BTreeMap::from([("Database".to_owned(), "shop_db".to_owned())]),
                ..container(
                    "t9",
                    &["shop_edge.1", "edge"],
                    &[("front", [10, 1, 0, 50]), ("back", [10, 2, 0, 50])],
                )
            },
        ],
        ..Desired::default()
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(0x1200, MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

fn send(client: impl Into<IpAddr>, query: &Message) -> Answer {
    answer(&Zones::from_desired(&desired()), client.into(), &query.to_vec().unwrap(), true)
}

#[track_caller]
fn read(answer: Answer) -> Message {
    match answer {
        Answer::Response(bytes) => Message::from_vec(&bytes).unwrap(),
        other => panic!("expected a response, found {other:?}"),
    }
}

/// Returns the addresses in a response, in order.
fn addresses(response: &Message) -> Vec<Ipv4Addr> {
    let records = response.answers.iter();
    records
        .map(|record| match &record.data {
            RData::A(A(address)) => *address,
            other => panic!("expected an A record, found {other}"),
        })
        .collect()
}

/// Returns the sorted addresses that `name` resolves to for `client`, or `None` if the query is
/// forwarded.
#[track_caller]
fn resolve(client: Ipv4Addr, name: &str) -> Option<Vec<Ipv4Addr>> {
    let answer = send(client, &query(name, RecordType::A));
    if answer == Answer::Forward {
        return None;
    }
    let response = read(answer);
    assert_eq!(response.metadata.response_code, ResponseCode::NoError, "{name}");
    let mut found = addresses(&response);
    found.sort_unstable();
    Some(found)
}

#[track_caller]
fn assert_resolves(client: Ipv4Addr, name: &str, expected: &[[u8; 4]]) {
    let expected: Vec<Ipv4Addr> = expected.iter().map(|&address| address.into()).collect();
    assert_eq!(resolve(client, name), Some(expected), "{name}");
}

#[test]
fn service_resolves_to_vip() {
    for name in ["web", "shop_web"] {
        assert_resolves(EDGE, name, &[[10, 1, 0, 2]]);
    }
}

#[test]
fn service_without_vip_resolves_to_all_endpoints() {
    for name in ["db", "shop_db"] {
        assert_resolves(EDGE, name, &[[10, 2, 0, 11], [10, 2, 0, 12]]);
    }
}

#[test]
fn task_names_bypass_vip() {
    for name in ["tasks.web", "tasks.shop_web"] {
        assert_resolves(EDGE, name, &[[10, 1, 0, 11], [10, 1, 0, 12]]);
    }
    assert_resolves(EDGE, "web.2", &[[10, 1, 0, 12]]);
    assert_resolves(EDGE, "shop_web.1", &[[10, 1, 0, 11]]);
}

#[test]
fn alias_resolves_like_service() {
    for name in ["www", "shop"] {
        assert_resolves(EDGE, name, &[[10, 1, 0, 2]]);
    }
}

#[test]
fn link_alias_is_private_to_container() {
    let expected = [[10, 2, 0, 11], [10, 2, 0, 12]];
    assert_resolves(Ipv4Addr::new(10, 2, 0, 50), "database", &expected);
    assert_eq!(resolve(Ipv4Addr::new(10, 2, 0, 11), "database"), None);
}

#[test]
fn container_names_and_id_resolve_on_each_network() {
    for name in ["first", "shop_web.1.t1", "t1"] {
        assert_resolves(EDGE, name, &[[10, 1, 0, 11]]);
    }
    assert_resolves(EDGE, "edge", &[[10, 1, 0, 50], [10, 2, 0, 50]]);
    assert_resolves(WEB, "edge", &[[10, 1, 0, 50]]);
}

#[test]
fn lookup_ignores_and_preserves_case() {
    let response = read(send(EDGE, &query("ShOp_WeB.", RecordType::A)));
    assert_eq!(addresses(&response), [Ipv4Addr::new(10, 1, 0, 2)]);
    assert_eq!(response.queries[0].name().to_ascii(), "ShOp_WeB.");
    assert_eq!(response.answers[0].name.to_ascii(), "ShOp_WeB.");
}

/// Shoal has no DNS domain of its own, so any unknown name may exist upstream.
#[test]
fn forwards_unknown_names() {
    let names =
        ["nothing", "web.3", "tasks.nothing", "tasks", "web.example.com", "example.com", "."];
    for name in names {
        for kind in [RecordType::A, RecordType::AAAA, RecordType::TXT] {
            assert_eq!(send(EDGE, &query(name, kind)), Answer::Forward, "{name} {kind}");
        }
    }
}

/// With NXDOMAIN or forwarding, a client that queries AAAA first would conclude that the name does
/// not exist.
#[test]
fn known_name_returns_nodata_for_other_types() {
    for name in ["web", "tasks.db", "edge", "www"] {
        for kind in [RecordType::AAAA, RecordType::TXT, RecordType::MX, RecordType::SRV] {
            let response = read(send(EDGE, &query(name, kind)));
            let head = &response.metadata;
            assert_eq!(head.response_code, ResponseCode::NoError, "{name} {kind}");
            assert!(head.authoritative, "{name} {kind}");
            assert!(response.answers.is_empty(), "{name} {kind}");
        }
    }
}

#[test]
fn service_without_tasks_returns_nodata() {
    for name in ["idle", "shop_idle", "tasks.idle"] {
        assert_resolves(EDGE, name, &[]);
    }
}

#[test]
fn hides_names_on_unattached_networks() {
    for name in ["db", "shop_db", "tasks.db", "db.1", "shop_db.1.t3", "t3", "blog_web"] {
        assert_eq!(resolve(WEB, name), None, "{name}");
    }
    for name in ["shop_web", "www", "db", "edge", "t1"] {
        assert_eq!(resolve(OTHER, name), None, "{name}");
    }
    assert_resolves(OTHER, "web", &[[10, 3, 0, 2]]);
    assert_resolves(WEB, "web", &[[10, 1, 0, 2]]);
}

#[test]
fn hides_names_from_unknown_clients() {
    for client in ["10.1.0.1", "10.1.0.12", "192.0.2.1", "127.0.0.1"] {
        assert_eq!(resolve(client.parse().unwrap(), "web"), None, "{client}");
    }
    let query = query("web", RecordType::A);
    assert_eq!(send(std::net::Ipv6Addr::LOCALHOST, &query), Answer::Forward);
    let mapped = read(send(EDGE.to_ipv6_mapped(), &query));
    assert_eq!(addresses(&mapped), [Ipv4Addr::new(10, 1, 0, 2)]);
}

#[test]
fn resolves_ptr_queries() {
    for (address, name) in [
        ("2.0.1.10", "shop_web."),
        ("11.0.1.10", "shop_web.1."),
        ("12.0.2.10", "shop_db.2."),
        ("50.0.2.10", "shop_edge.1."),
    ] {
        let request = query(&format!("{address}.in-addr.arpa."), RecordType::PTR);
        let response = read(send(EDGE, &request));
        assert_eq!(response.metadata.response_code, ResponseCode::NoError);
        let found: Vec<String> =
            response.answers.iter().map(|record| record.data.to_string()).collect();
        assert_eq!(found, [name], "{address}");
    }
}

#[test]
fn dual_stack_network_resolves_a_and_aaaa() {
    let mut desired = desired();
    desired.networks[0].subnet6 = Some("fd00:1:2:3::/64".parse().unwrap());
    let zones = Zones::from_desired(&desired);
    let ask = |client: &str, name: &str, kind| -> Vec<String> {
        let query = query(name, kind).to_vec().unwrap();
        let response = read(answer(&zones, client.parse().unwrap(), &query, true));
        response.answers.iter().map(|record| record.data.to_string()).collect()
    };
    for client in ["10.1.0.50", "fd00:1:2:3::32"] {
        assert_eq!(ask(client, "web", RecordType::A), ["10.1.0.2"]);
        assert_eq!(ask(client, "web", RecordType::AAAA), ["fd00:1:2:3::2"]);
        assert_eq!(ask(client, "tasks.web", RecordType::AAAA).len(), 2);
        // The client's other network has no IPv6 subnet.
        assert_eq!(ask(client, "db", RecordType::AAAA), [""; 0]);
        assert_eq!(ask(client, "edge", RecordType::ANY).len(), 3);
    }
    let full = "2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.3.0.0.0.2.0.0.0.1.0.0.0.0.0.d.f.ip6.arpa";
    assert_eq!(ask("10.1.0.50", full, RecordType::PTR), ["shop_web."]);
}

#[test]
fn forwards_unknown_ptr_queries() {
    for name in [
        "99.0.1.10.in-addr.arpa",
        "1.0.0.127.in-addr.arpa",
        "8.8.8.8.in-addr.arpa",
        "256.0.1.10.in-addr.arpa",
        "0.1.10.in-addr.arpa",
        "1.11.0.1.10.in-addr.arpa",
        "in-addr.arpa",
        "11.0.1.10.ip6.arpa",
    ] {
        assert_eq!(send(EDGE, &query(name, RecordType::PTR)), Answer::Forward, "{name}");
    }
    let hidden = query("11.0.2.10.in-addr.arpa", RecordType::PTR);
    assert_eq!(send(WEB, &hidden), Answer::Forward, "the client is not attached to that network");
}

#[test]
fn response_matches_query() {
    let request = query("web", RecordType::A);
    let response = read(send(EDGE, &request));
    let head = &response.metadata;
    assert_eq!(head.id, request.metadata.id);
    assert_eq!(head.message_type, MessageType::Response);
    assert!(head.recursion_desired && head.recursion_available && head.authoritative);
    assert!(!head.truncation);
    assert_eq!(response.queries.len(), 1);
    assert_eq!(response.queries[0].query_type(), RecordType::A);
    assert!(response.answers.iter().all(|record| record.ttl == 0), "records must not be cacheable");
    assert!(response.edns.is_none(), "only EDNS queries get an EDNS response");
}

#[test]
fn rotates_endpoints_round_robin() {
    let mut firsts = Vec::new();
    for id in 0..4 {
        let mut request = query("tasks.web", RecordType::A);
        request.metadata.id = id;
        let found = addresses(&read(send(EDGE, &request)));
        assert_eq!(found.len(), 2);
        firsts.push(found[0]);
    }
    assert_eq!(firsts[0], firsts[2]);
    assert_eq!(firsts[1], firsts[3]);
    assert_ne!(firsts[0], firsts[1]);
}

/// Queries a service with `count` endpoints. Returns the response and its length in bytes.
fn query_many_endpoints(count: u8, payload: Option<u16>, datagram: bool) -> (Message, usize) {
    let client = Ipv4Addr::new(10, 9, 0, 250);
    let endpoints =
        (1..=count).map(|host| endpoint("t", host.into(), "big", [10, 9, 0, host])).collect();
    let desired = Desired {
        encryption: None,
        networks: vec![network("big", 9)],
        services: Service::by_id([service("shop", "many", endpoints)]),
        containers: vec![container("c", &[], &[("big", client.octets())])],
        overlay: None,
        remote_containers: Default::default(),
        http_backends: None,
        block_cloud_metadata: false,
        outbound: Default::default(),
        allocated: Default::default(),
        ..Desired::default()
    };
    let mut request = query("many", RecordType::A);
    if let Some(payload) = payload {
        let mut edns = Edns::new();
        edns.set_max_payload(payload);
        request.set_edns(edns);
    }
    let packet = request.to_vec().unwrap();
    match answer(&Zones::from_desired(&desired), client.into(), &packet, datagram) {
        Answer::Response(bytes) => (Message::from_vec(&bytes).unwrap(), bytes.len()),
        other => panic!("expected a response, found {other:?}"),
    }
}

#[test]
fn truncates_oversized_udp_response() {
    for (count, payload, fits) in [
        (10, None, true),
        (40, None, false),
        (40, Some(100), false),
        (40, Some(1232), true),
        (200, Some(1232), false),
        (200, Some(65535), false),
    ] {
        let (response, length) = query_many_endpoints(count, payload, true);
        let expected = if fits { usize::from(count) } else { 0 };
        assert_eq!(response.metadata.truncation, !fits, "{count} {payload:?}");
        assert_eq!(response.answers.len(), expected, "{count} {payload:?}");
        assert_eq!(response.metadata.response_code, ResponseCode::NoError);
        let limit: usize = if payload.is_some_and(|payload| payload >= 1232) { 1232 } else { 512 };
        assert!(length <= limit, "{count} {payload:?}: {length}");
        assert_eq!(response.edns.is_some(), payload.is_some());
    }
    let (response, _) = query_many_endpoints(200, None, false);
    assert_eq!((response.answers.len(), response.metadata.truncation), (200, false));
}

#[test]
fn ignores_responses() {
    let mut packet = query("web", RecordType::A).to_vec().unwrap();
    packet[2] |= 0x80;
    let zones = Zones::from_desired(&desired());
    assert_eq!(answer(&zones, EDGE.into(), &packet, true), Answer::Ignore);
    // Malformed responses are ignored too, or two servers could exchange errors forever.
    packet.pop();
    assert_eq!(answer(&zones, EDGE.into(), &packet, true), Answer::Ignore);
}

#[test]
fn other_opcodes_return_notimp() {
    for code in [OpCode::Status, OpCode::Notify] {
        let mut request = query("web", RecordType::A);
        request.metadata.op_code = code;
        let response = read(send(EDGE, &request));
        assert_eq!(response.metadata.response_code, ResponseCode::NotImp);
        assert_eq!(response.metadata.id, request.metadata.id);
    }
}

#[test]
fn unknown_client_on_internal_network_has_no_external_access() {
    let mut desired = desired();
    desired.networks[0].internal = true;
    let zones = Zones::from_desired(&desired);
    let last = |number: usize| desired.networks[number].subnet.hosts().next_back().unwrap().into();
    assert!(!zones.has_external_access(last(0)) && zones.has_external_access(last(1)));
    assert!(
        !Zones::from_desired(&Desired::default()).has_external_access(last(0)),
        "the network was removed from the node"
    );
}

#[test]
fn rejects_zone_transfers() {
    for kind in [RecordType::AXFR, RecordType::IXFR] {
        let response = read(send(EDGE, &query("example.org", kind)));
        assert_eq!(response.metadata.response_code, ResponseCode::NotImp);
    }
}

#[test]
fn requires_exactly_one_question() {
    let mut none = query("web", RecordType::A);
    none.queries.clear();
    let mut two_questions = query("web", RecordType::A);
    two_questions.add_query(Query::query(Name::from_ascii("db").unwrap(), RecordType::A));
    for request in [none, two_questions] {
        let response = read(send(EDGE, &request));
        assert_eq!(response.metadata.response_code, ResponseCode::FormErr);
        assert!(response.answers.is_empty());
    }
}

/// Returns a typical EDNS query.
fn packet() -> Vec<u8> {
    let mut request = query("tasks.web", RecordType::A);
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    request.set_edns(edns);
    request.to_vec().unwrap()
}

#[test]
fn truncated_query_with_header_returns_formerr() {
    let zones = Zones::from_desired(&desired());
    let whole = packet();
    for length in 0..whole.len() {
        let answer = answer(&zones, EDGE.into(), &whole[..length], true);
        if length < 12 {
            assert_eq!(answer, Answer::Ignore, "{length}");
            continue;
        }
        let response = read(answer);
        assert_eq!(response.metadata.response_code, ResponseCode::FormErr, "{length}");
        assert_eq!(response.metadata.id, 0x1200, "{length}");
    }
}

/// Asserts that the packet is ignored, forwarded or given a matching response.
#[track_caller]
fn assert_harmless(zones: &Zones, packet: &[u8]) {
    for datagram in [true, false] {
        if let Answer::Response(bytes) = answer(zones, EDGE.into(), packet, datagram) {
            assert_eq!(bytes.get(..2), packet.get(..2), "ID mismatch: {packet:02x?}");
            assert_ne!(bytes[2] & 0x80, 0, "response flag not set: {packet:02x?}");
            assert_eq!(packet[2] & 0x80, 0, "responded to a response: {packet:02x?}");
            assert!(!datagram || bytes.len() <= packet.len().max(1232), "{packet:02x?}");
        }
    }
    let failure = server_failure(packet);
    assert!(failure.is_none_or(|bytes| bytes.get(..2) == packet.get(..2)), "{packet:02x?}");
}

#[test]
fn tolerates_any_single_byte_mutation() {
    let zones = Zones::from_desired(&desired());
    let whole = packet();
    for at in 0..whole.len() {
        for value in 0..=u8::MAX {
            let mut changed = whole.clone();
            changed[at] = value;
            assert_harmless(&zones, &changed);
        }
    }
}

#[test]
fn tolerates_random_packets() {
    let zones = Zones::from_desired(&desired());
    let whole = packet();
    let mut state = 0x9e37_79b9_7f4a_7c15;
    for round in 0..20_000 {
        let mut packet = whole.clone();
        if round % 4 == 0 {
            let length = random(&mut state) % 80;
            packet = (0..length).map(|_| random(&mut state) as u8).collect();
        }
        for _ in 0..random(&mut state) % 6 {
            let at = random(&mut state) % (packet.len() + 1);
            match random(&mut state) % 3 {
                0 => packet.truncate(at),
                1 => packet.insert(at, random(&mut state) as u8),
                _ => packet.extend_from_within(at..),
            }
        }
        assert_harmless(&zones, &packet);
    }
}

#[test]
fn builds_servfail_response() {
    let request = query("example.com.", RecordType::A);
    let failure = server_failure(&request.to_vec().unwrap()).unwrap();
    let failure = Message::from_vec(&failure).unwrap();
    assert_eq!(failure.metadata.response_code, ResponseCode::ServFail);
    assert_eq!(failure.metadata.id, request.metadata.id);
    assert!(!failure.metadata.authoritative);
    assert_eq!(failure.queries, request.queries);
    assert_eq!(server_failure(b"no packet"), None);
}

/// Returns the zones of two stacks that each have a `db` service on a shared network.
fn sharing(own: Vec<Endpoint>) -> Zones {
    Zones::from_desired(&two_stacks(own))
}

fn two_stacks(own: Vec<Endpoint>) -> Desired {
    let on_shared = |service: Service| Service {
        aliases: BTreeMap::from([("shared".to_owned(), vec!["sql".to_owned()])]),
        ..service
    };
    let client = |stack: &str, last: u8| Container {
        service: format!("{stack}_web"),
        ..container(stack, &[], &[("shared", [10, 9, 0, last])])
    };
    let web = |stack| on_shared(service(stack, "web", Vec::new()));
    let others = vec![endpoint("t2", 1, "shared", [10, 9, 0, 12])];
    Desired {
        networks: vec![network("shared", 9)],
        services: Service::by_id([
            on_shared(service("a", "db", own)),
            on_shared(service("b", "db", others)),
            web("a"),
            web("b"),
        ]),
        containers: vec![
            client("a", 1),
            client("b", 2),
            container("single", &[], &[("shared", [10, 9, 0, 3])]),
        ],
        ..Desired::default()
    }
}

#[test]
fn removed_name_does_not_resolve_to_other_stack() {
    let found = |zones: &Zones| zones.lookup([10, 9, 0, 1].into(), "db").unwrap().v4.len();
    let mut desired = two_stacks(vec![endpoint("t1", 1, "shared", [10, 9, 0, 11])]);
    let mut zones = Zones::from_desired(&desired);
    let mut before = desired.clone();
    let mut change = |desired: &Desired| {
        zones.apply(ZoneUpdate::between(&before, desired));
        before = desired.clone();
        found(&zones)
    };
    for gone in ["a-db", "a-web"] {
        desired.services.remove(gone);
        assert_eq!(change(&desired), 0, "without {gone}");
    }
    desired.containers[0].id = "next".to_owned();
    assert_eq!(change(&desired), 1, "a new container has no removed names");
}

#[test]
fn no_name_leads_a_task_or_a_one_off_container_into_the_other_stack() {
    let task = |id, slot, last| Endpoint {
        hostname: "pg".to_owned(),
        ..endpoint(id, slot, "shared", [10, 9, 0, last])
    };
    for own in [vec![task("t1", 1, 11)], Vec::new()] {
        let expected = Vec::from_iter(own.iter().map(|_| Ipv4Addr::new(10, 9, 0, 11)));
        let mut desired = two_stacks(own);
        desired.containers[2].stack = Some("a".to_owned());
        desired.service_mut("b-db").unwrap().endpoints = vec![task("t2", 1, 12), task("t3", 2, 13)];
        for id in ["a-db", "b-db"] {
            desired.service_mut(id).unwrap().hostname = "pg".to_owned();
        }

        let zones = Zones::from_desired(&desired);
        for client in [1, 3] {
            let found =
                |name| Vec::from_iter(zones.lookup([10, 9, 0, client].into(), name).unwrap().v4);
            for name in ["db", "sql", "pg", "db.1", "tasks.db"] {
                assert_eq!(found(name), expected, "{name} for client {client}");
            }
            assert!(found("db.2").is_empty());
            assert_eq!(found("b_db").len(), 2);
        }
    }
}

#[test]
fn removed_name_is_reusable_on_unshared_network() {
    let mut desired = two_stacks(Vec::new());
    desired.services.remove("b-db");
    desired.services.remove("b-web");
    let before = Zones::from_desired(&desired);
    desired.services.remove("a-db");
    desired.containers[2].names = vec!["db".to_owned()];
    let zones = before.replacement(ZoneUpdate::between(&Desired::default(), &desired));
    let found = |name| zones.lookup([10, 9, 0, 1].into(), name).map(|found| found.v4.len());
    assert_eq!((found("db"), found("tasks.db")), (Some(1), None));
}

#[test]
fn prefers_hostname_on_private_network_to_other_stack() {
    let mut desired = two_stacks(Vec::new());
    desired.services.remove("a-db");
    desired.networks.push(network("own", 8));
    let both = container("a", &[], &[("shared", [10, 9, 0, 1]), ("own", [10, 8, 0, 1])]);
    desired.containers[0].attachments = both.attachments;
    desired.containers.push(container("postgres", &["db"], &[("own", [10, 8, 0, 2])]));
    let found = Zones::from_desired(&desired).lookup([10, 9, 0, 1].into(), "db").unwrap();
    assert_eq!(found.v4, [Ipv4Addr::new(10, 8, 0, 2)].into());
}

#[test]
fn internal_network_uses_only_internal_resolvers() {
    let dns = [[192, 0, 2, 1], [10, 9, 0, 7], [10, 9, 0, 8]].map(std::net::IpAddr::from).to_vec();
    let client = Container { dns: dns.clone(), ..container("a", &[], &[("inner", [10, 9, 0, 1])]) };
    let networks = vec![Network { internal: true, ..network("inner", 9) }];
    let zones =
        Zones::from_desired(&Desired { networks, containers: vec![client], ..Desired::default() });
    assert_eq!(zones.resolvers([10, 9, 0, 1].into()), &dns[1..]);
}

#[test]
fn prefers_own_stack_on_shared_network() {
    let ask = |zones: &Zones, client: u8, name: &str| {
        let client = Ipv4Addr::new(10, 9, 0, client).into();
        let request = query(name, RecordType::A).to_vec().unwrap();
        let found = addresses(&read(answer(zones, client, &request, true)));
        found.iter().map(|address| address.octets()[3]).collect::<Vec<u8>>()
    };
    let zones = sharing(vec![endpoint("t1", 1, "shared", [10, 9, 0, 11])]);
    for name in ["db", "sql", "tasks.db", "db.1"] {
        assert_eq!(ask(&zones, 1, name), [11], "{name}");
        assert_eq!(ask(&zones, 2, name), [12], "{name}");
    }
    assert_eq!((ask(&zones, 1, "a_db"), ask(&zones, 1, "b_db")), (vec![11], vec![12]));
    assert_eq!(ask(&zones, 3, "tasks.db").len(), 2, "a standalone container sees both stacks");
    // A service without tasks must not fall back to another stack's service.
    assert_eq!(ask(&sharing(Vec::new()), 1, "db"), [0_u8; 0]);
}

#[test]
fn container_of_removed_service_does_not_reach_other_stack() {
    let before = two_stacks(Vec::new());
    let (mut zones, mut now) = (Zones::from_desired(&before), before.clone());
    now.services.remove("a-web");
    zones.apply(ZoneUpdate::between(&before, &now));
    assert!(zones.lookup([10, 9, 0, 1].into(), "db").unwrap().v4.is_empty());
}

#[test]
fn hidden_records_resolve_once_the_preferred_ones_are_gone() {
    let mut before = desired();
    before.containers.push(container("c", &["www"], &[("front", [10, 1, 0, 70])]));
    before.service_mut("shop-web").unwrap().unready =
        vec![endpoint("t8", 2, "front", [10, 1, 0, 80])];
    let hosts = |zones: &Zones| {
        let found = ["www", "web.2"].map(|name| zones.lookup(EDGE.into(), name).unwrap().v4);
        found.iter().flatten().map(|address| address.octets()[3]).collect::<Vec<u8>>()
    };
    let (mut zones, mut now) = (Zones::from_desired(&before), before.clone());
    assert_eq!(hosts(&zones), [2, 12]);
    let web = now.service_mut("shop-web").unwrap();
    web.aliases.clear();
    web.endpoints.pop();
    zones.apply(ZoneUpdate::between(&before, &now));
    assert_eq!(hosts(&zones), [70, 80]);
}

#[test]
fn rejects_queries_that_are_expensive_to_decode() {
    let with_records = |count: usize, bytes: usize| {
        let data = RData::NULL(hickory_proto::rr::rdata::NULL::with(vec![0; bytes]));
        let mut query = query("example.com.", RecordType::A);
        query.add_additionals(vec![Record::from_rdata(Name::root(), 0, data); count]);
        send(WEB, &query)
    };
    assert_eq!(with_records(2, 100), Answer::Forward);
    for expensive in [with_records(3, 1), with_records(1, MAX_QUERY_BYTES)] {
        assert_eq!(read(expensive).metadata.response_code, ResponseCode::FormErr);
    }
}
