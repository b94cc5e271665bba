//! `agent --check`: the checks of `ctl node check` for a host that may not be a node yet.

pub(crate) mod sandbox;

use std::io::Write as _;
use std::path::Path;

use anyhow::{bail, ensure};
use shoal_findings::{Finding, FindingSeverity, HostCheck};
use shoal_network::{OVERLAY_PORT, Protocol};
use shoal_proto::api::finding::report;
use shoal_proto::net::WIREGUARD_PORT;

use crate::config::Config;
use crate::host::{data_record, data_version, dir_permissions};

/// Checks the host and prints the result.
///
/// # Errors
///
/// Returns an error if a finding is an error.
pub(crate) fn run(config: &Config) -> anyhow::Result<()> {
    if let Some(finding) = shoal_engine::check::missing_privilege() {
        bail!(finding.summary());
    }

    let dir = config.data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("/"));
    let ports = [
        (Protocol::Tcp, config.listen.port()),
        (Protocol::Udp, OVERLAY_PORT),
        (Protocol::Udp, WIREGUARD_PORT),
    ];
    let runtime = tokio::runtime::Runtime::new()?;
    let mut findings = runtime.block_on(shoal_engine::check::host(dir));
    findings.extend(runtime.block_on(shoal_network::check_firewall(config.firewall, &ports)));

    if !config.join.is_empty() {
        let fatal =
            findings.iter_mut().filter(|finding| isolates_node(finding, config.listen.port()));
        fatal.for_each(|finding| finding.set_severity(FindingSeverity::Error));
    }
    if let Err(error) = check_data_dir(config) {
        let fix = "correct this, or set another data-dir in agent.toml";
        findings.push(HostCheck::Disk.error(format!("{error:#}"), fix));
    }
    findings.extend(sandbox::run(dir, config.firewall));

    shoal_findings::sort(&mut findings);
    writeln!(std::io::stdout(), "{}", report(&findings).join("\n"))?;
    ensure!(!findings.iter().any(Finding::is_error), "this host has failed the check");
    Ok(())
}

/// Returns whether a firewall keeps other nodes from reaching this one. A cluster uses only one of
/// the two UDP ports, and which one is unknown before the join.
fn isolates_node(finding: &Finding, cluster_port: u16) -> bool {
    let blocks =
        |port: u16, protocol: &str| finding.blocked_ports.contains(&format!("{port}/{protocol}"));
    finding.severity() == FindingSeverity::Warning
        && (blocks(cluster_port, "tcp")
            || (blocks(OVERLAY_PORT, "udp") && blocks(WIREGUARD_PORT, "udp")))
}

/// Returns the error with which a starting agent would refuse its data directory.
fn check_data_dir(config: &Config) -> anyhow::Result<()> {
    data_record::verify(config)?;
    let version = data_version::check(&config.data_dir)?;
    crate::cluster::membership::check_upgrade(config, version)?;
    if config.data_dir.exists() {
        dir_permissions::check(&config.data_dir, "--data-dir")?;
    }
    Ok(())
}
