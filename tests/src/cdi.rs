//! Container Device Interface (CDI) fixtures.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

const SPEC_DIR: &str = "/var/run/cdi";

/// A CDI spec file in the system-wide spec directory, removed on drop.
#[derive(Debug)]
pub struct CdiFile {
    path: PathBuf,
    /// The locked directory, while this file has the only devices of the class `gpu`.
    _gpu_lock: Option<File>,
}

impl CdiFile {
    /// Writes `text`, a YAML or JSON spec. Agents in other tests also see it, so use a unique
    /// device class.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self::write(text, None)
    }

    /// Writes a spec of the class `gpu` as soon as no other test has one. `--gpus` names no vendor,
    /// so it could otherwise select the other test's devices.
    #[must_use]
    pub fn for_gpus(text: &str) -> Self {
        fs::create_dir_all(SPEC_DIR).unwrap();
        let dir = File::open(SPEC_DIR).unwrap();
        dir.lock().unwrap();
        Self::write(text, Some(dir))
    }

    fn write(text: &str, gpu_lock: Option<File>) -> Self {
        fs::create_dir_all(SPEC_DIR).unwrap();
        let path = Path::new(SPEC_DIR).join(format!("shoal-test-{}.yaml", std::process::id()));
        fs::write(&path, text).unwrap();
        Self { path, _gpu_lock: gpu_lock }
    }
}

impl Drop for CdiFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
