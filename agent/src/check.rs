//! `agent --check`: the checks of `ctl node check` for a host that may not be a node yet.

pub(crate) mod sandbox;

use std::io::Write as _;
use std::path::Path;

use anyhow::{bail, ensure};
use shoal_findings::{Finding, HostCheck};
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

/// Returns the error with which a starting agent would refuse its data directory.
fn check_data_dir(config: &Config) -> anyhow::Result<()> {
    data_record::verify(config)?;
    data_version::check(&config.data_dir)?;
    if config.data_dir.exists() {
        dir_permissions::check(&config.data_dir, "--data-dir")?;
    }
    Ok(())
}
