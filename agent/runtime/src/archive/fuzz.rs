//! Fuzz tests for copying archives into a container (see `shoal_fuzz`).

use std::path::Path;

use shoal_files::SafeDir;
use shoal_fuzz::archives::{assert_no_escape, target};

use super::PathResolver;
use super::unpack::unpack;

#[test]
fn fuzz_copies_into_containers() {
    if shoal_prereq::lacks_root() {
        return;
    }
    shoal_fuzz::fuzz(&target(shoal_fuzz::test!()), |bytes| {
        let copy = |(path, keep_owners): (&str, bool)| {
            assert_no_escape(|root| {
                unpack(
                    &PathResolver::new(SafeDir::from_path(root).unwrap()),
                    Path::new(path),
                    keep_owners,
                    None,
                    false,
                    bytes,
                )
            })
        };
        format!("{:?}", [("/", true), ("/new", false)].map(copy))
    });
}
