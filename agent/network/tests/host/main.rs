//! The engine on a host of its own, with either firewall: in network namespaces, and so without the harness's threads.
//! Needs root.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod attached;
mod balancing;
mod crowded;
mod flooded;
mod forged;
mod guarded;
mod icmp6;
mod lab;
mod published;
mod shadowed;
mod untracked;

use std::fs;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};

const TESTS: [(&str, fn()); 43] = [
    ("attached::the_first_packet_is_not_lost", attached::the_first_packet_is_not_lost),
    (
        "balancing::services_lead_to_their_endpoints_alike",
        balancing::services_lead_to_their_endpoints_alike,
    ),
    (
        "crowded::who_has_most_connections_gets_no_new_ones_while_others_do",
        crowded::who_has_most_connections_gets_no_new_ones_while_others_do,
    ),
    (
        "flooded::who_asks_without_end_keeps_nobody_waiting",
        flooded::who_asks_without_end_keeps_nobody_waiting,
    ),
    (
        "forged::nothing_under_another_address_gets_to_the_hosts_protocols",
        forged::nothing_under_another_address_gets_to_the_hosts_protocols,
    ),
    (
        "guarded::other_nodes_let_in_no_more_than_is_meant",
        guarded::other_nodes_let_in_no_more_than_is_meant,
    ),
    ("guarded::no_node_chooses_whom_it_answers", guarded::no_node_chooses_whom_it_answers),
    ("shadowed::no_answer_begins_a_connection", shadowed::no_answer_begins_a_connection),
    (
        "shadowed::datagrams_follow_a_port_that_is_another_services",
        shadowed::datagrams_follow_a_port_that_is_another_services,
    ),
    (
        "shadowed::no_flow_of_a_published_port_outlives_either_end",
        shadowed::no_flow_of_a_published_port_outlives_either_end,
    ),
    (
        "untracked::no_container_goes_on_with_a_connection_that_it_has_not_begun",
        untracked::no_container_goes_on_with_a_connection_that_it_has_not_begun,
    ),
    (
        "untracked::no_invalid_packet_comes_to_a_published_port_of_the_nodes",
        untracked::no_invalid_packet_comes_to_a_published_port_of_the_nodes,
    ),
    (
        "forged::no_checksum_is_put_where_a_container_says",
        forged::no_checksum_is_put_where_a_container_says,
    ),
    (
        "attached::none_comes_before_its_networks_rules",
        attached::none_comes_before_its_networks_rules,
    ),
    ("forged::nor_in_ipv6_that_has_no_socket", forged::nor_in_ipv6_that_has_no_socket),
    (
        "forged::a_link_carries_nothing_before_it_is_filtered",
        forged::a_link_carries_nothing_before_it_is_filtered,
    ),
    (
        "guarded::no_address_of_the_nodes_own_network_goes_to_another",
        guarded::no_address_of_the_nodes_own_network_goes_to_another,
    ),
    (
        "shadowed::no_container_has_others_send_small_pieces_to_its_node",
        shadowed::no_container_has_others_send_small_pieces_to_its_node,
    ),
    (
        "guarded::flows_from_other_nodes_end_with_their_own_containers",
        guarded::flows_from_other_nodes_end_with_their_own_containers,
    ),
    ("guarded::no_neighbour_sends_as_a_container", guarded::no_neighbour_sends_as_a_container),
    (
        "guarded::strangers_get_no_further_than_before",
        guarded::strangers_get_no_further_than_before,
    ),
    (
        "guarded::what_somebody_takes_away_is_made_anew",
        guarded::what_somebody_takes_away_is_made_anew,
    ),
    (
        "guarded::who_has_the_overlays_port_reads_nothing",
        guarded::who_has_the_overlays_port_reads_nothing,
    ),
    (
        "guarded::nobody_stays_on_a_network_that_has_gone",
        guarded::nobody_stays_on_a_network_that_has_gone,
    ),
    (
        "icmp6::none_leaves_for_a_link_or_about_anothers_flow",
        icmp6::none_leaves_for_a_link_or_about_anothers_flow,
    ),
    (
        "guarded::no_other_network_comes_to_a_port_that_the_proxy_alone_leads_to",
        guarded::no_other_network_comes_to_a_port_that_the_proxy_alone_leads_to,
    ),
    (
        "guarded::a_silent_node_reaches_no_other_service_at_an_endpoints_address",
        guarded::a_silent_node_reaches_no_other_service_at_an_endpoints_address,
    ),
    (
        "guarded::flows_end_with_a_container_that_the_next_engine_is_not_told_of",
        guarded::flows_end_with_a_container_that_the_next_engine_is_not_told_of,
    ),
    (
        "guarded::no_flow_is_left_of_what_a_container_sends_at_its_end",
        guarded::no_flow_is_left_of_what_a_container_sends_at_its_end,
    ),
    (
        "shadowed::no_program_of_the_nodes_is_moved_to_a_published_port",
        shadowed::no_program_of_the_nodes_is_moved_to_a_published_port,
    ),
    (
        "shadowed::flows_of_a_program_that_meet_stay_among_the_high_ports",
        shadowed::flows_of_a_program_that_meet_stay_among_the_high_ports,
    ),
    ("guarded::a_host_is_as_it_was", guarded::a_host_is_as_it_was),
    (
        "published::a_program_keeps_its_port_as_long_as_it_runs",
        published::a_program_keeps_its_port_as_long_as_it_runs,
    ),
    ("published::a_port_that_moves_is_open_at_once", published::a_port_that_moves_is_open_at_once),
    (
        "published::a_port_that_leads_nowhere_refuses_at_once",
        published::a_port_that_leads_nowhere_refuses_at_once,
    ),
    (
        "published::the_nodes_connections_end_with_their_container",
        published::the_nodes_connections_end_with_their_container,
    ),
    ("published::connections_end_with_their_port", published::connections_end_with_their_port),
    (
        "published::what_is_open_goes_on_when_its_port_leads_nowhere",
        published::what_is_open_goes_on_when_its_port_leads_nowhere,
    ),
    (
        "shadowed::no_container_leaves_by_a_port_that_another_serves_at",
        shadowed::no_container_leaves_by_a_port_that_another_serves_at,
    ),
    (
        "shadowed::nothing_wrapped_leaves_for_any_port",
        shadowed::nothing_wrapped_leaves_for_any_port,
    ),
    (
        "shadowed::a_container_tells_of_errors_of_its_own_alone",
        shadowed::a_container_tells_of_errors_of_its_own_alone,
    ),
    (
        "shadowed::nothing_is_answered_to_the_next_with_an_address",
        shadowed::nothing_is_answered_to_the_next_with_an_address,
    ),
    ("shadowed::no_container_sends_from_no_address", shadowed::no_container_sends_from_no_address),
];

/// Why they can't run here.
fn lack() -> Option<String> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if !status.lines().any(|line| line.starts_with("Uid:\t0\t")) {
        return Some("root".to_owned());
    }
    let is_there = |program: &str| {
        let mut help = Command::new(program);
        help.arg("--help").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
    };
    ["ip", "nsenter", "nft", "iptables", "busybox"]
        .into_iter()
        .find(|program| !is_there(program))
        .map(str::to_owned)
}

fn main() {
    shoal_network::run_if_proxy(|_| Ok(()));
    let args: Vec<String> = std::env::args().skip(1).collect();
    let has = |wanted: &str| args.iter().any(|arg| arg == wanted);
    // As cargo-nextest asks for the tests there are, and for those that are ignored.
    if has("--list") {
        let shown = if has("--ignored") { &[][..] } else { &TESTS };
        shown.iter().for_each(|(name, _)| println!("{name}: test"));
        return;
    }
    if let Some(lack) = lack() {
        assert!(std::env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_none(), "it lacks {lack}");
        eprintln!("SKIPPED: it lacks {lack}");
        return;
    }
    let words: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let is_wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(*word));
    let wanted: Vec<_> = TESTS.into_iter().filter(|(name, _)| is_wanted(name)).collect();
    if let [(_, test)] = wanted[..] {
        // Before there are threads: all of them are to be in it, but for those with one of their own.
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        lab::run("ip", &["link", "set", "lo", "up"]);
        return test();
    }
    // Each on a host of its own.
    for (name, _) in wanted {
        let done = Command::new(std::env::current_exe().unwrap()).arg(name).status().unwrap();
        assert!(done.success(), "{name} has failed");
    }
}
