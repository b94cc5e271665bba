//! Devices by name (Container Device Interface).

use std::fs;
use std::path::{Path, PathBuf};

/// A vendor's description where every agent looks for them; gone when it is dropped.
#[derive(Debug)]
pub struct CdiFile(PathBuf);

impl CdiFile {
    /// `text` is YAML or JSON. Other tests' agents see it too: give it a class of its own.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let folder = Path::new("/var/run/cdi");
        fs::create_dir_all(folder).unwrap();
        let path = folder.join(format!("shoal-test-{}.yaml", std::process::id()));
        fs::write(&path, text).unwrap();
        Self(path)
    }
}

impl Drop for CdiFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
