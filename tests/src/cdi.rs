//! Container Device Interface (CDI) fixtures.

use std::fs;
use std::path::{Path, PathBuf};

/// A CDI spec file in the system-wide spec directory, removed on drop.
#[derive(Debug)]
pub struct CdiFile(PathBuf);

impl CdiFile {
    /// Writes `text`, a YAML or JSON spec. Agents in other tests also see it, so use a unique
    /// device class.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let dir = Path::new("/var/run/cdi");
        fs::create_dir_all(dir).unwrap();
        let path = dir.join(format!("shoal-test-{}.yaml", std::process::id()));
        fs::write(&path, text).unwrap();
        Self(path)
    }
}

impl Drop for CdiFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
