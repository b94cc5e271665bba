//! Finds the sysfs files that expose the memory and I/O ports of PCI devices, including the
//! framebuffer. Root can read them without any capability, even through a read-only mount
//! (Documentation/PCI/sysfs-pci.rst).

use std::io;
use std::path::{Path, PathBuf};

use shoal_lock::Mutex;

use super::entries;

/// Returns the canonical paths of all PCI resource files. The result is cached until the device
/// list changes.
pub(super) fn resource_files() -> io::Result<Vec<String>> {
    static CACHE: Mutex<(Vec<PathBuf>, Vec<String>)> = Mutex::new((Vec::new(), Vec::new()));
    let devices = entries(Path::new("/sys/bus/pci/devices"))?;
    let mut cache = CACHE.lock();
    let (cached_devices, cached_files) = &mut *cache;
    if *cached_devices != devices {
        let files = devices
            .iter()
            .map(|device| device_resource_files(device))
            .collect::<io::Result<Vec<_>>>()?;
        *cached_devices = devices;
        *cached_files = files.concat();
    }
    Ok(cached_files.clone())
}

fn device_resource_files(device: &Path) -> io::Result<Vec<String>> {
    let is_resource = |file: &PathBuf| {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        // Match `resource0` and `resource0_wc`, but not the `resource` listing or
        // `resource0_resize`.
        let number = name.strip_prefix("resource").map(|rest| rest.trim_end_matches("_wc"));
        matches!(name, "rom" | "vpd") || number.is_some_and(|number| number.parse::<u8>().is_ok())
    };
    let files =
        entries(&device.canonicalize().unwrap_or_default())?.into_iter().filter(is_resource);
    Ok(files.filter_map(|file| file.into_os_string().into_string().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn informational_files_are_not_masked() {
        let device = tempfile::tempdir().unwrap();
        for name in ["resource", "resource0", "resource0_resize", "resource2_wc", "rom", "vendor"] {
            std::fs::write(device.path().join(name), "").unwrap();
        }
        let found = device_resource_files(device.path()).unwrap();
        let names: Vec<_> = found.iter().filter_map(|path| path.rsplit('/').next()).collect();
        assert_eq!(names, ["resource0", "resource2_wc", "rom"]);
    }
}
