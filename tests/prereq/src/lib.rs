//! Checks the prerequisites of tests, and records the tests that are skipped.
//!
//! Rust's test harness has no way to skip a test at run time, and reports an early return as a
//! pass. So a test returns early only after [`skip`], or if a `lacks` function returns true.
//! `scripts/test.sh` then counts it as skipped.
//!
//! - `SHOAL_SKIP_LOG`: the file to which each skip is appended. The default is stderr.
//! - `SHOAL_UNPRIVILEGED`: treats every prerequisite as missing, which selects the tests of
//!   `make check` on any host.
//! - `SHOAL_REQUIRE_PRIVILEGED`: makes a test fail if a prerequisite is missing.

use std::cell::Cell;
use std::env;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

thread_local! {
    static TEST_NAME: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Names the test that runs on this thread. Only custom harnesses need this, because the standard
/// harness names each thread after its test.
pub fn set_test_name(name: &'static str) {
    TEST_NAME.set(Some(name));
}

/// Records that the calling test, or the rest of it, cannot run on this host or build. CI accepts
/// this only for the tests in `.ci/allowed-skips`.
///
/// # Panics
///
/// Panics if the record cannot be written.
pub fn skip(reason: &str) {
    // Test binaries are named like "images-43239f6e93171f43".
    let binary = env::current_exe().unwrap_or_default();
    let binary = binary.file_name().unwrap_or_default().to_string_lossy();
    let binary = binary.split('-').next().unwrap_or_default();
    let thread = std::thread::current();
    let test = TEST_NAME.get().or(thread.name()).unwrap_or_default();
    // One write per record keeps the records of parallel tests apart.
    let record = format!("SKIPPED {binary} {test} {reason}\n");
    let written = match env::var_os("SHOAL_SKIP_LOG") {
        Some(log) => {
            let file = OpenOptions::new().create(true).append(true).open(log);
            file.and_then(|mut file| file.write_all(record.as_bytes()))
        }
        // Unlike `eprint!`, this is not captured by the harness.
        None => io::stderr().write_all(record.as_bytes()),
    };
    written.expect("the skip log should be writable");
}

/// Returns whether the calling test must be skipped for lack of `what`, and records the skip. Use
/// this for anything that `make test` provides.
///
/// # Panics
///
/// Panics instead of skipping if `SHOAL_REQUIRE_PRIVILEGED` is set.
#[must_use]
pub fn lacks(what: &str, is_present: bool) -> bool {
    if env::var_os("SHOAL_UNPRIVILEGED").is_none() {
        if is_present {
            return false;
        }
        let is_required = env::var_os("SHOAL_REQUIRE_PRIVILEGED").is_some();
        assert!(!is_required, "the test needs {what}; run it with \"make test\"");
    }
    skip(&format!("needs {what}"));
    true
}

/// Applies [`lacks`] to root privileges.
#[must_use]
pub fn lacks_root() -> bool {
    lacks("root", rustix::process::geteuid().is_root())
}

/// Applies [`lacks`] to a [`program`].
#[must_use]
pub fn lacks_program(name: &str) -> bool {
    lacks(name, Path::new(&program(name)).is_absolute())
}

/// Returns the path of a program, or `name` if there is none. Prefers the programs that
/// `scripts/inputs.sh` has unpacked to those of the host, and those in the directory
/// `SHOAL_TEST_PROGRAMS` to both.
#[must_use]
pub fn program(name: &str) -> String {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    let unpacked = workspace.map(|root| root.join("target/programs/bin"));
    let path = env::var_os("PATH").unwrap_or_default();
    let preferred = env::var_os("SHOAL_TEST_PROGRAMS").map(PathBuf::from);
    let dirs = preferred.into_iter().chain(unpacked).chain(env::split_paths(&path));
    let mut candidates = dirs.chain([PathBuf::from("/usr/sbin")]).map(|dir| dir.join(name));
    let found = candidates.find(|path| path.is_file());
    found.map_or_else(|| name.to_owned(), |path| path.display().to_string())
}
