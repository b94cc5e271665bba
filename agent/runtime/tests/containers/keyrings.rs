//! The kernel's keys (keyrings(7)).

use std::path::Path;

use shoal_runtime::{Seccomp, spec};

use super::fixture::{Fixture, until};
use super::path_escapes::exec;

/// What one puts on its session's keyring another must not find there.
pub(super) fn each_container_has_its_own(fixture: &Fixture) {
    // KEYCTL_GET_KEYRING_ID of KEY_SPEC_SESSION_KEYRING, by the host's perl.
    let call = format!("print syscall({}, 0, -3, 0)", libc::SYS_keyctl);
    let look = format!("chroot /host perl -e '{call}'; echo");
    let keyrings = ["one", "two"].map(|id| {
        let line = format!("{look}; sleep 1000");
        let mut request = fixture.request(id, &["sh", "-c", &line], |options| {
            let host = spec::mount("bind", Path::new("/"), Path::new("/host"), &["rbind", "ro"]);
            options.mounts = vec![host.unwrap()];
        });
        request.seccomp = Seccomp::Unconfined;
        fixture.start(id, request);
        until("it has looked", || !fixture.output(id).trim().is_empty());
        let own = fixture.output(id);
        assert!(own.trim().parse::<u32>().is_ok(), "{own}");
        assert_eq!(exec(fixture, id, "", &look).1, own, "an exec has its container's");
        own
    });
    assert_ne!(keyrings[0], keyrings[1]);
}
