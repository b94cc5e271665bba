//! The ports that the firewall rules forward. They are saved because the rules outlive the agent.
//!
//! The file is a journal. A line such as `tcp 80` or `udp 53-60 192.0.2.1` adds ports, and the same
//! line after a `-` removes them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::model::collections::{OrdSet, set_changes};
use crate::model::desired::{HostPorts, Protocol, PublishedPort};
use crate::model::port_range::PortRange;

/// Minimum number of lines that are appended before the journal is compacted.
const MIN_APPENDED_LINES: usize = 256;

/// The forwarded ports and their journal.
pub(crate) struct ForwardedPorts {
    file: PathBuf,
    ports: OrdSet<HostPorts>,
    /// Number of lines that may be appended before the file is rewritten. It is 0 while the file may
    /// be incomplete.
    spare_lines: usize,
}

impl ForwardedPorts {
    pub(crate) fn open(dir: &Path) -> Self {
        let file = dir.join("held-ports");
        let ports = fs::read_to_string(&file).map(|text| replay(&text)).unwrap_or_else(|_| {
            // Release 0.1 also listed single ports that it had taken from host processes.
            let ports = replay(&fs::read_to_string(dir.join("ports")).unwrap_or_default());
            ports.into_iter().filter(|(_, range, _)| !range.is_single()).collect()
        });
        Self { file, ports, spare_lines: 0 }
    }

    /// Returns whether a single port is forwarded on exactly its addresses.
    pub(super) fn contains(&self, port: &PublishedPort) -> bool {
        self.ports.iter().any(|(protocol, ports, address)| {
            (*protocol, *address) == (port.protocol, port.host_ip) && ports.contains(port.published)
        })
    }

    pub(super) fn update(&mut self, ports: OrdSet<HostPorts>) {
        let changes = set_changes(&self.ports, &ports);
        let lines: Vec<String> = changes.map(|(one, is_added)| line(one, is_added)).collect();
        self.ports = ports;
        if !lines.is_empty()
            && let Err(error) = self.save(&lines)
        {
            tracing::warn!(%error, "cannot save the list of published ports; other processes may take them over if \
                 the agent restarts");
        }
    }

    fn save(&mut self, lines: &[String]) -> io::Result<()> {
        if let Some(spare) = std::mem::take(&mut self.spare_lines).checked_sub(lines.len()) {
            File::options().append(true).open(&self.file)?.write_all(lines.concat().as_bytes())?;
            self.spare_lines = spare;
            return Ok(());
        }
        let text: String = self.ports.iter().map(|one| line(one, true)).collect();
        shoal_files::atomic::replace_unsynced(&self.file, text)?;
        self.spare_lines = self.ports.len().max(MIN_APPENDED_LINES);
        Ok(())
    }
}

fn line((protocol, ports, at): &HostPorts, is_added: bool) -> String {
    let at = at.map(|at| format!(" {at}")).unwrap_or_default();
    format!("{}{protocol} {ports}{at}\n", if is_added { "" } else { "-" })
}

/// Returns the ports that a journal lists. Invalid and incomplete lines are ignored.
fn replay(text: &str) -> OrdSet<HostPorts> {
    let mut all = OrdSet::new();
    for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        let Some(ports) = parse(line.trim_start_matches('-')) else { continue };
        match line.starts_with('-') {
            true => all.remove(&ports),
            false => all.insert(ports),
        };
    }
    all
}

fn parse(line: &str) -> Option<HostPorts> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let protocol = all.into_iter().find(|one| one.to_string() == name)?;
    let ports = words.next()?;
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let ports = PortRange { first: first.parse().ok()?, last: last.parse().ok()? };
    Some((protocol, ports, words.next().and_then(|at| at.parse().ok())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_restores_the_ports_and_stays_small() {
        let dir = tempfile::tempdir().unwrap();
        let mut saved = ForwardedPorts::open(dir.path());
        let at = Some([192, 0, 2, 1].into());
        let range: HostPorts = (Protocol::Udp, PortRange { first: 53, last: 60 }, at);
        let mut longest = 0;
        for port in 1..200_u16 {
            let ports = OrdSet::unit(range).update((Protocol::Tcp, port.into(), None));
            saved.update(ports.clone());
            assert_eq!(ForwardedPorts::open(dir.path()).ports, ports);
            longest = longest.max(fs::read_to_string(&saved.file).unwrap().lines().count());
        }
        assert_eq!(longest, MIN_APPENDED_LINES + 2);
    }

    #[test]
    fn ignores_invalid_and_incomplete_lines() {
        assert!(replay("icmp 7\ntcp\ntcp 80").is_empty());
    }
}
