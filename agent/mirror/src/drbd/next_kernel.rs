//! Detects a kernel upgrade after which the host could not start its mirrors.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use shoal_proto::v1::{Finding, HostCheck};

use super::command::Runner;
use super::distribution::Distribution;
use super::host::{REMOVE_OTHER_VERSION, is_supported};

const MODULES_DIR: &str = "/lib/modules";
/// The index that depmod(8) writes whenever a package adds or removes a module.
const INDEX_FILE: &str = "modules.dep";

/// The newest installed kernel, which the host boots by default. Equal values have the same modules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextKernel {
    release: String,
    dir: PathBuf,
    indexed_at: SystemTime,
}

impl NextKernel {
    /// Finds the kernel, unless its modules have no index yet. Is cheap enough to poll.
    #[must_use]
    pub fn find() -> Option<Self> {
        Self::find_in(Path::new(MODULES_DIR))
    }

    fn find_in(modules_dir: &Path) -> Option<Self> {
        let entries = fs::read_dir(modules_dir).ok()?.flatten();
        let releases = entries.filter_map(|entry| entry.file_name().into_string().ok());
        // A removed kernel can leave its indexes behind.
        let installed =
            releases.filter(|release| modules_dir.join(release).join("kernel").exists());
        let release = installed.max_by_key(|release| {
            let parts = release.split(|letter: char| !letter.is_ascii_digit());
            parts.filter_map(|part| part.parse().ok()).collect::<Vec<u64>>()
        })?;

        let dir = modules_dir.join(&release);
        let indexed_at = fs::metadata(dir.join(INDEX_FILE)).ok()?.modified().ok()?;
        Some(Self { release, dir, indexed_at })
    }

    /// Returns a warning if the driver cannot use the DRBD module of this kernel.
    #[must_use]
    pub fn check(&self) -> Option<Finding> {
        // Like modprobe, modinfo prefers a module from DKMS or another package to the kernel's own.
        let version = Runner::HOST.run("modinfo", &["-k", &self.release, "-F", "version", "drbd"]);
        self.warning(version.ok().as_deref().filter(|version| !version.is_empty()))
    }

    fn warning(&self, version: Option<&str>) -> Option<Finding> {
        let (module, fix) = match version {
            Some(version) if is_supported(version) => return None,
            Some(version) => (format!("DRBD {version} instead of 8.4"), REMOVE_OTHER_VERSION),
            // Older releases of modinfo know nothing about a module that is built in.
            None if self.lists_module() => return None,
            None => ("no drbd module".to_owned(), Distribution::of_host().install_module()),
        };

        let problem = format!(
            "kernel {} has {module}, so this node's mirrored volumes cannot start with it",
            self.release
        );
        Some(HostCheck::Kernel.warning(problem, fix))
    }

    fn lists_module(&self) -> bool {
        [INDEX_FILE, "modules.builtin"].iter().any(|index| {
            fs::read_to_string(self.dir.join(index)).is_ok_and(|text| text.contains("/drbd.ko"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_MODULE: &str = "kernel/drbd/drbd.ko.zst:";

    fn install(modules_dir: &Path, release: &str, index: &str) -> NextKernel {
        fs::create_dir_all(modules_dir.join(release).join("kernel")).unwrap();
        fs::write(modules_dir.join(release).join(INDEX_FILE), index).unwrap();
        NextKernel::find_in(modules_dir).unwrap()
    }

    #[test]
    fn only_the_newest_kernel_needs_the_module() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(install(dir.path(), "6.8.0-99-aws", WITH_MODULE).warning(None), None);
        assert_eq!(install(dir.path(), "6.8.0-9-aws", "").warning(None), None);

        let problem = install(dir.path(), "6.8.0-100-aws", "").warning(None).unwrap().problem;
        assert!(problem.starts_with("kernel 6.8.0-100-aws has no drbd module"), "{problem}");
    }

    #[test]
    fn module_of_another_version_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let kernel = install(dir.path(), "6.12.0", WITH_MODULE);
        assert_eq!(kernel.warning(Some("8.4.11")), None);

        let problem = kernel.warning(Some("9.2.8")).unwrap().problem;
        assert!(problem.contains("DRBD 9.2.8"), "{problem}");
    }
}
