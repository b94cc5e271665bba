//! Fuzz tests for copying archives into a container (see `shoal_fuzz`).

use std::path::Path;

use shoal_files::Folder;
use shoal_fuzz::archives::{beside_a_victim, target};

use super::View;
use super::unpack::unpack;

#[test]
fn fuzz_copies_into_containers() {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    shoal_fuzz::fuzz(&target(shoal_fuzz::test!("fuzz_copies_into_containers")), |bytes| {
        let copy = |(path, keep_owners): (&str, bool)| {
            beside_a_victim(|root| {
                unpack(
                    &View::of(Folder::at(root).unwrap()),
                    Path::new(path),
                    keep_owners,
                    false,
                    bytes,
                )
            })
        };
        format!("{:?}", [("/", true), ("/new", false)].map(copy))
    });
}
