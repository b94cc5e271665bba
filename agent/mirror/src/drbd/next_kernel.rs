//! Detects a kernel upgrade after which the host could not start its mirrors.

use std::fs;
use std::path::Path;

use shoal_proto::v1::{Finding, HostCheck};

use super::host::INSTALL_MODULE;

/// Returns a warning if the newest installed kernel lacks DRBD.
#[must_use]
pub fn check_next_kernel() -> Option<Finding> {
    let release = newest_without_module(Path::new("/lib/modules"))?;
    let problem = format!(
        "kernel {release} has no drbd module, so this node's mirrored volumes cannot start with it"
    );
    Some(HostCheck::Kernel.warning(problem, INSTALL_MODULE))
}

fn newest_without_module(dir: &Path) -> Option<String> {
    let releases =
        fs::read_dir(dir).ok()?.flatten().filter_map(|one| one.file_name().into_string().ok());
    // A removed kernel can leave its indexes behind.
    let installed = releases.filter(|release| dir.join(release).join("kernel").exists());
    let newest = installed.max_by_key(|release| {
        let parts = release.split(|letter: char| !letter.is_ascii_digit());
        parts.filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()
    })?;
    let read = |index: &str| fs::read_to_string(dir.join(&newest).join(index)).ok();
    let indexes = [read("modules.dep")?, read("modules.builtin").unwrap_or_default()];
    indexes.iter().all(|index| !index.contains("/drbd.ko")).then_some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_kernel_needs_the_module() {
        let dir = tempfile::tempdir().unwrap();
        let install = |release: &str, index: &str| {
            fs::create_dir_all(dir.path().join(release).join("kernel")).unwrap();
            fs::write(dir.path().join(release).join("modules.dep"), index).unwrap();
            newest_without_module(dir.path())
        };
        assert_eq!(install("6.8.0-99-aws", "kernel/drbd/drbd.ko.zst:"), None);
        assert_eq!(install("6.8.0-9-aws", ""), None);
        assert_eq!(install("6.8.0-100-aws", "").unwrap(), "6.8.0-100-aws");
    }
}
