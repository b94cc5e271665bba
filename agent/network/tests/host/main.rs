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
mod host_source;
mod icmp6;
mod input_rules;
mod lan;
mod load_balancing;
mod mirrors;
mod other_programs;
mod port_shadowing;
mod published_ports;
mod reverse_path;
mod spoofed_frames;
mod switching;
mod traffic_policy;
mod untracked_packets;
mod upstream_dns;

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

/// Pairs each test function with its name.
macro_rules! named {
    ($($test:path),* $(,)?) => { &[$((stringify!($test), $test)),*] };
}

const TESTS: &[(&str, fn())] = named![
    attach::first_packet_is_not_lost,
    load_balancing::services_balance_evenly_across_endpoints,
    conntrack_exhaustion::conntrack_limit_throttles_only_heaviest_container,
    dns_flood::dns_flood_does_not_starve_other_containers,
    spoofed_frames::spoofed_packets_do_not_reach_host_stack,
    host_protection::overlay_accepts_only_permitted_traffic,
    host_protection::peer_cannot_forge_flows,
    port_shadowing::syn_in_reply_direction_is_dropped,
    port_shadowing::udp_flows_follow_reassigned_port,
    port_shadowing::published_port_flow_is_flushed_with_either_endpoint,
    untracked_packets::container_cannot_hijack_untracked_connection,
    untracked_packets::invalid_packets_to_published_ports_are_dropped,
    spoofed_frames::drops_forged_checksum_offload,
    traffic_policy::icc_and_masquerading_can_be_disabled,
    other_programs::network_shares_the_subnet_of_an_idle_docker_bridge,
    attach::attach_waits_for_network_rules,
    host_source::host_connects_from_the_gateway,
    host_source::container_of_release_0_2_keeps_its_source_until_replaced,
    spoofed_frames::drops_forged_checksum_offload_in_forwarded_ipv6,
    reverse_path::only_routers_are_checked_on_every_packet,
    reverse_path::previous_owner_cannot_use_its_address,
    spoofed_frames::filter_is_installed_before_link_is_up,
    host_protection::node_local_addresses_are_masqueraded_to_peers,
    port_shadowing::container_cannot_lower_path_mtu_to_node,
    host_protection::remote_flows_are_flushed_with_remote_container,
    host_protection::neighbor_cannot_spoof_container_address,
    host_protection::does_not_forward_external_traffic,
    host_protection::restores_deleted_routes_and_rules,
    host_protection::interface_that_is_down_does_not_fail_route_repair,
    host_protection::overlay_port_squatter_receives_nothing,
    host_protection::removing_network_disconnects_containers,
    upstream_dns::queries_follow_the_routes_of_the_client,
    upstream_dns::loopback_resolver_of_the_host_gets_no_query_that_would_bypass_a_tunnel,
    switching::next_hop_is_honored_or_packet_is_dropped,
    switching::router_connects_two_networks,
    switching::broadcast_and_multicast_stay_in_their_network,
    switching::floating_address_follows_latest_claim,
    switching::default_container_cannot_abuse_the_switch,
    mirrors::mirror_port_is_left_to_the_kernels_of_the_pair,
    input_rules::published_ports_obey_the_input_rules,
    input_rules::upgrade_closes_only_ports_that_are_denied_by_number,
    input_rules::upgrade_keeps_ports_open_behind_rules_that_cannot_be_read,
    input_rules::upgrade_keeps_the_ports_of_stopped_owners_open,
    input_rules::ipv6_client_arrives_from_the_dummy_address,
    lan::macvlan_attaches_containers_to_lan,
    lan::ipvlan_attaches_containers_to_vlan,
    icmp6::drops_link_local_and_forged_icmpv6,
    host_protection::proxy_only_port_rejects_other_networks,
    host_protection::unresponsive_node_cannot_reach_reassigned_address,
    host_protection::pending_cleanup_survives_a_restart,
    host_protection::restart_flushes_flows_of_removed_container,
    host_protection::detach_flushes_late_flows,
    port_shadowing::host_flow_is_not_remapped_to_published_port,
    port_shadowing::colliding_host_flows_use_ephemeral_ports,
    host_protection::remove_all_restores_host_settings,
    other_programs::changed_sysctls_are_repaired,
    other_programs::removal_leaves_forwarding_to_later_users,
    other_programs::foreign_routing_rules_apply_and_remain,
    published_ports::host_process_keeps_its_bound_port,
    published_ports::desired_state_cannot_take_a_held_port,
    published_ports::port_opens_once_the_host_has_its_address,
    published_ports::rebound_port_is_reachable_immediately,
    published_ports::port_without_endpoints_refuses_connections,
    published_ports::host_connections_close_on_container_removal,
    published_ports::connections_close_when_port_is_unpublished,
    published_ports::established_connection_survives_endpoint_removal,
    port_shadowing::masquerade_avoids_published_and_reserved_ports,
    port_shadowing::encapsulated_egress_is_dropped_on_any_port,
    port_shadowing::container_sends_icmp_errors_only_for_own_flows,
    port_shadowing::replies_do_not_reach_next_address_owner,
    port_shadowing::container_cannot_send_from_unspecified_address,
];

fn lacks_prerequisite() -> bool {
    let programs = ["ip", "nsenter", "nft", "iptables", "busybox"];
    shoal_prereq::lacks_root() || programs.into_iter().any(shoal_prereq::lacks_program)
}

fn main() {
    shoal_network::run_if_proxy(|_| Ok(()));
    let args: Vec<String> = std::env::args().skip(1).collect();
    let has = |wanted: &str| args.iter().any(|arg| arg == wanted);
    // cargo-nextest uses `--list` to discover tests and `--list --ignored` to discover ignored
    // tests.
    if has("--list") {
        let shown = if has("--ignored") { &[][..] } else { TESTS };
        shown.iter().for_each(|(name, _)| println!("{name}: test"));
        return;
    }
    let filters: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let matches_filter = |name: &str| {
        let matches = |word: &&String| name == *word || !has("--exact") && name.contains(*word);
        filters.is_empty() || filters.iter().any(matches)
    };
    let wanted: Vec<_> = TESTS.iter().filter(|(name, _)| matches_filter(name)).collect();
    if let [(name, test)] = wanted[..] {
        shoal_prereq::set_test_name(name);
        if !lacks_prerequisite() {
            // Unshare before spawning threads so that all threads inherit the namespace.
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            fixture::run("ip", &["link", "set", "lo", "up"]);
            test();
        }
        return println!("test result: ok. 1 passed; 0 failed; {name}");
    }
    // Run each test in its own process and network namespace.
    for (name, _) in wanted {
        let done = Command::new(std::env::current_exe().unwrap())
            .args([*name, "--exact"])
            .status()
            .unwrap();
        assert!(done.success(), "{name} failed");
    }
}
