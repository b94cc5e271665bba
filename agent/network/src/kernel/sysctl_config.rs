//! Reads the sysctl settings that the host applies at boot (sysctl.d(5)).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::model::firewall::Family;

/// A file hides those of the same name in the directories before it.
const DIRECTORIES: [&str; 4] =
    ["usr/lib/sysctl.d", "usr/local/lib/sysctl.d", "run/sysctl.d", "etc/sysctl.d"];

/// Returns the names of the sysctl that enables forwarding, the usual name first.
pub(crate) fn forwarding_keys(family: Family) -> &'static [&'static str] {
    match family {
        Family::V4 => &["net.ipv4.ip_forward", "net.ipv4.conf.all.forwarding"],
        Family::V6 => &["net.ipv6.conf.all.forwarding"],
    }
}

/// Returns the file under `root` that enables forwarding, unless a later setting disables it.
pub(crate) fn enables_forwarding(root: &Path, family: Family) -> Option<PathBuf> {
    let directories = DIRECTORIES.iter().filter_map(|dir| fs::read_dir(root.join(dir)).ok());
    let files: BTreeMap<_, _> =
        directories.flatten().flatten().map(|entry| (entry.file_name(), entry.path())).collect();
    let files = files
        .into_values()
        .filter(|file| file.extension().is_some_and(|extension| extension == "conf"));

    let mut found = None;
    for file in files.chain([root.join("etc/sysctl.conf")]) {
        let text = fs::read_to_string(&file).unwrap_or_default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let key = key.trim().trim_start_matches('-').replace('/', ".");
            if forwarding_keys(family).iter().any(|known| *known == key) {
                found = (value.trim() != "0").then(|| file.clone());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_setting_decides() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("etc/sysctl.d");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("10.conf"), "net/ipv4/ip_forward = 1\n#net.ipv4.ip_forward=0").unwrap();
        assert_eq!(enables_forwarding(root.path(), Family::V4), Some(dir.join("10.conf")));
        assert_eq!(enables_forwarding(root.path(), Family::V6), None);
        fs::write(dir.join("20.conf"), "net.ipv4.conf.all.forwarding=0").unwrap();
        assert_eq!(enables_forwarding(root.path(), Family::V4), None);
    }
}
