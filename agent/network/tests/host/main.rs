//! Tests the network engine on an isolated host with both firewall backends. Requires root.
//!
//! Each test enters a new network namespace before starting any threads, so the default test
//! harness is not used.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod attach;
mod conntrack_exhaustion;
mod dns_flood;
mod fixture;
mod host_protection;
mod icmp6;
mod load_balancing;
mod port_shadowing;
mod published_ports;
mod spoofed_frames;
mod untracked_packets;

use std::fs;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};

const TESTS: [(&str, fn()); 43] = [
    ("attach::the_first_packet_is_not_lost", attach::the_first_packet_is_not_lost),
    (
        "load_balancing::services_lead_to_their_endpoints_alike",
        load_balancing::services_lead_to_their_endpoints_alike,
    ),
    (
        "conntrack_exhaustion::who_has_most_connections_gets_no_new_ones_while_others_do",
        conntrack_exhaustion::who_has_most_connections_gets_no_new_ones_while_others_do,
    ),
    (
        "dns_flood::who_asks_without_end_keeps_nobody_waiting",
        dns_flood::who_asks_without_end_keeps_nobody_waiting,
    ),
    (
        "spoofed_frames::nothing_under_another_address_gets_to_the_hosts_protocols",
        spoofed_frames::nothing_under_another_address_gets_to_the_hosts_protocols,
    ),
    (
        "host_protection::other_nodes_let_in_no_more_than_is_meant",
        host_protection::other_nodes_let_in_no_more_than_is_meant,
    ),
    (
        "host_protection::no_node_chooses_whom_it_answers",
        host_protection::no_node_chooses_whom_it_answers,
    ),
    (
        "port_shadowing::no_answer_begins_a_connection",
        port_shadowing::no_answer_begins_a_connection,
    ),
    (
        "port_shadowing::datagrams_follow_a_port_that_is_another_services",
        port_shadowing::datagrams_follow_a_port_that_is_another_services,
    ),
    (
        "port_shadowing::no_flow_of_a_published_port_outlives_either_end",
        port_shadowing::no_flow_of_a_published_port_outlives_either_end,
    ),
    (
        "untracked_packets::no_container_goes_on_with_a_connection_that_it_has_not_begun",
        untracked_packets::no_container_goes_on_with_a_connection_that_it_has_not_begun,
    ),
    (
        "untracked_packets::no_invalid_packet_comes_to_a_published_port_of_the_nodes",
        untracked_packets::no_invalid_packet_comes_to_a_published_port_of_the_nodes,
    ),
    (
        "spoofed_frames::no_checksum_is_put_where_a_container_says",
        spoofed_frames::no_checksum_is_put_where_a_container_says,
    ),
    ("attach::none_comes_before_its_networks_rules", attach::none_comes_before_its_networks_rules),
    (
        "spoofed_frames::nor_in_ipv6_that_has_no_socket",
        spoofed_frames::nor_in_ipv6_that_has_no_socket,
    ),
    (
        "spoofed_frames::a_link_carries_nothing_before_it_is_filtered",
        spoofed_frames::a_link_carries_nothing_before_it_is_filtered,
    ),
    (
        "host_protection::no_address_of_the_nodes_own_network_goes_to_another",
        host_protection::no_address_of_the_nodes_own_network_goes_to_another,
    ),
    (
        "port_shadowing::no_container_has_others_send_small_pieces_to_its_node",
        port_shadowing::no_container_has_others_send_small_pieces_to_its_node,
    ),
    (
        "host_protection::flows_from_other_nodes_end_with_their_own_containers",
        host_protection::flows_from_other_nodes_end_with_their_own_containers,
    ),
    (
        "host_protection::no_neighbour_sends_as_a_container",
        host_protection::no_neighbour_sends_as_a_container,
    ),
    (
        "host_protection::strangers_get_no_further_than_before",
        host_protection::strangers_get_no_further_than_before,
    ),
    (
        "host_protection::what_somebody_takes_away_is_made_anew",
        host_protection::what_somebody_takes_away_is_made_anew,
    ),
    (
        "host_protection::who_has_the_overlays_port_reads_nothing",
        host_protection::who_has_the_overlays_port_reads_nothing,
    ),
    (
        "host_protection::nobody_stays_on_a_network_that_has_gone",
        host_protection::nobody_stays_on_a_network_that_has_gone,
    ),
    (
        "icmp6::none_leaves_for_a_link_or_about_anothers_flow",
        icmp6::none_leaves_for_a_link_or_about_anothers_flow,
    ),
    (
        "host_protection::no_other_network_comes_to_a_port_that_the_proxy_alone_leads_to",
        host_protection::no_other_network_comes_to_a_port_that_the_proxy_alone_leads_to,
    ),
    (
        "host_protection::a_silent_node_reaches_no_other_service_at_an_endpoints_address",
        host_protection::a_silent_node_reaches_no_other_service_at_an_endpoints_address,
    ),
    (
        "host_protection::flows_end_with_a_container_that_the_next_engine_is_not_told_of",
        host_protection::flows_end_with_a_container_that_the_next_engine_is_not_told_of,
    ),
    (
        "host_protection::no_flow_is_left_of_what_a_container_sends_at_its_end",
        host_protection::no_flow_is_left_of_what_a_container_sends_at_its_end,
    ),
    (
        "port_shadowing::no_program_of_the_nodes_is_moved_to_a_published_port",
        port_shadowing::no_program_of_the_nodes_is_moved_to_a_published_port,
    ),
    (
        "port_shadowing::flows_of_a_program_that_meet_stay_among_the_high_ports",
        port_shadowing::flows_of_a_program_that_meet_stay_among_the_high_ports,
    ),
    ("host_protection::a_host_is_as_it_was", host_protection::a_host_is_as_it_was),
    (
        "published_ports::a_program_keeps_its_port_as_long_as_it_runs",
        published_ports::a_program_keeps_its_port_as_long_as_it_runs,
    ),
    (
        "published_ports::a_port_that_moves_is_open_at_once",
        published_ports::a_port_that_moves_is_open_at_once,
    ),
    (
        "published_ports::a_port_that_leads_nowhere_refuses_at_once",
        published_ports::a_port_that_leads_nowhere_refuses_at_once,
    ),
    (
        "published_ports::the_nodes_connections_end_with_their_container",
        published_ports::the_nodes_connections_end_with_their_container,
    ),
    (
        "published_ports::connections_end_with_their_port",
        published_ports::connections_end_with_their_port,
    ),
    (
        "published_ports::what_is_open_goes_on_when_its_port_leads_nowhere",
        published_ports::what_is_open_goes_on_when_its_port_leads_nowhere,
    ),
    (
        "port_shadowing::no_container_leaves_by_a_port_that_another_serves_at",
        port_shadowing::no_container_leaves_by_a_port_that_another_serves_at,
    ),
    (
        "port_shadowing::nothing_wrapped_leaves_for_any_port",
        port_shadowing::nothing_wrapped_leaves_for_any_port,
    ),
    (
        "port_shadowing::a_container_tells_of_errors_of_its_own_alone",
        port_shadowing::a_container_tells_of_errors_of_its_own_alone,
    ),
    (
        "port_shadowing::nothing_is_answered_to_the_next_with_an_address",
        port_shadowing::nothing_is_answered_to_the_next_with_an_address,
    ),
    (
        "port_shadowing::no_container_sends_from_no_address",
        port_shadowing::no_container_sends_from_no_address,
    ),
];

/// Returns the first missing prerequisite, if any.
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
    // cargo-nextest uses `--list` to discover tests and `--list --ignored` to discover ignored
    // tests.
    if has("--list") {
        let shown = if has("--ignored") { &[][..] } else { &TESTS };
        shown.iter().for_each(|(name, _)| println!("{name}: test"));
        return;
    }
    if let Some(lack) = lack() {
        assert!(std::env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_none(), "missing test prerequisite: {lack}");
        eprintln!("SKIPPED: requires {lack}");
        return;
    }
    let words: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let is_wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(*word));
    let wanted: Vec<_> = TESTS.into_iter().filter(|(name, _)| is_wanted(name)).collect();
    if let [(_, test)] = wanted[..] {
        // Unshare before spawning threads so that all threads inherit the namespace.
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        fixture::run("ip", &["link", "set", "lo", "up"]);
        return test();
    }
    // Run each test in its own process and network namespace.
    for (name, _) in wanted {
        let done = Command::new(std::env::current_exe().unwrap()).arg(name).status().unwrap();
        assert!(done.success(), "{name} failed");
    }
}
