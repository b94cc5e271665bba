//! Tests of the record. Renaming a directory stands in for unmounting it.

use super::*;

struct Host {
    top: PathBuf,
    data: PathBuf,
    records: Records,
    _dir: tempfile::TempDir,
}

impl Host {
    /// Initializes and records `disk/tree/data`.
    fn new(is_host_data_dir: bool, mounts: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let data = top.join("disk/tree/data");
        let mount_points = mounts.iter().map(|path| top.join(path)).collect();
        let records = Records { dir: top.join("etc"), mount_points };
        records.verify(&data).unwrap();
        data_version::migrate(&data).unwrap();
        fs::create_dir(data.join("volumes")).unwrap();
        records.save(&data, is_host_data_dir).unwrap();
        records.verify(&data).unwrap();
        Self { top, data, records, _dir: dir }
    }

    fn replace(&self, path: &str) {
        fs::rename(self.top.join(path), self.top.join("away")).unwrap();
        fs::create_dir(self.top.join(path)).unwrap();
    }

    fn expect_refusal(&self, reason: &str) {
        let error = self.records.verify(&self.data).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        self.records.forget(&self.data).unwrap();
        self.records.verify(&self.data).unwrap();
    }
}

#[test]
fn emptied_directory_and_new_disk_are_refused() {
    for is_host_data_dir in [true, false] {
        for replaced in ["disk", "disk/tree/data"] {
            let host = Host::new(is_host_data_dir, &["disk"]);
            host.replace(replaced);
            host.records.verify(&host.data.with_file_name("other")).unwrap();
            host.expect_refusal("that data is missing");
        }
    }
}

#[test]
fn missing_mount_is_refused_even_with_an_old_copy_underneath() {
    for is_host_data_dir in [true, false] {
        for mount in ["disk", "disk/tree/data", "disk/tree/data/volumes"] {
            let mut host = Host::new(is_host_data_dir, &[mount]);
            host.records.mount_points.clear();
            host.records.verify(&host.data).expect("the directory is still the same");
            host.replace(mount);
            data_version::migrate(&host.data).unwrap();
            host.expect_refusal(&format!("{mount} is not mounted"));
        }
    }
}

#[test]
fn deleted_scratch_tree_can_be_used_again() {
    for mounts in [&[][..], &["disk"]] {
        let host = Host::new(false, mounts);
        host.replace("disk/tree");
        host.records.verify(&host.data).unwrap();
        host.records.remove_obsolete();
        assert!(!host.records.file(&host.data).exists());
    }
}

#[test]
fn host_directory_stays_recorded_without_its_parent() {
    let host = Host::new(true, &[]);
    host.records.save(&host.data, false).unwrap();
    host.replace("disk");
    host.expect_refusal("that data is missing");
}

#[test]
fn damaged_record_still_counts() {
    let host = Host::new(true, &[]);
    fs::write(host.records.file(&host.data), "").unwrap();
    host.records.verify(&host.data).unwrap();
    host.replace("disk");
    host.expect_refusal("that data is missing");
}
