//! Compares generated rules with golden files. `SHOAL_BLESS=1` rewrites the files instead.

use std::fs;
use std::path::Path;

/// Asserts that `actual` equals the file at `path`, which is relative to `src/firewall`.
#[track_caller]
pub(super) fn assert_matches(actual: &str, path: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/firewall").join(path);
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&file, actual).unwrap();
    }
    let expected = fs::read_to_string(&file).unwrap();
    let line = actual.lines().zip(expected.lines()).take_while(|(a, b)| a == b).count() + 1;
    assert!(actual == expected, "{path} differs at line {line}; actual rules:\n{actual}");
}
