//! The Podman baseline, with a temporary image store.

use std::path::Path;
use std::process::Stdio;

use shoal_tests::Host;

pub(crate) struct Podman<'a> {
    host: &'a Host,
    dir: tempfile::TempDir,
}

impl<'a> Podman<'a> {
    /// Returns `None` if Podman is not installed or comparisons are disabled.
    pub(crate) fn new(host: &'a Host) -> Option<Self> {
        if crate::is_shoal_only() || !Path::new("/usr/bin/podman").exists() {
            println!("podman is not installed or is disabled; skipping the comparison");
            return None;
        }
        let dir = tempfile::Builder::new().prefix("shoal-bench-").tempdir().unwrap();
        Some(Self { host, dir })
    }

    pub(crate) fn must(&self, args: &[&str]) {
        let mut command = self.host.command("podman");
        command.args(["--storage-driver", "overlay", "--root"]).arg(self.dir.path().join("root"));
        command.arg("--runroot").arg(self.dir.path().join("run"));
        let output = command.args(args).stdin(Stdio::null()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "podman {args:?}: {error}");
    }

    pub(crate) fn build(&self, context: &Path, argument: &str) {
        let context = context.to_str().unwrap();
        self.must(&["build", "-q", "--build-arg", argument, "-t", "bench", context]);
    }
}
