//! Tests for kernel keyring isolation (keyrings(7)).

use std::path::Path;

use shoal_runtime::{Seccomp, spec};

use super::fixture::{Fixture, until};
use super::path_escapes::exec;

/// Keys on one container's session keyring must not be visible to another container.
pub(super) fn each_container_has_own_keyring(fixture: &Fixture) {
    // Call KEYCTL_GET_KEYRING_ID on KEY_SPEC_SESSION_KEYRING, using the host's perl.
    let call = format!("print syscall({}, 0, -3, 0)", libc::SYS_keyctl);
    let print_keyring = format!("chroot /host perl -e '{call}'; echo");
    let keyrings = ["one", "two"].map(|id| {
        let line = format!("{print_keyring}; sleep 1000");
        let mut request = fixture.request(id, &["sh", "-c", &line], |options| {
            let host = spec::mount("bind", Path::new("/"), Path::new("/host"), &["rbind", "ro"]);
            options.mounts = vec![host.unwrap()];
        });
        request.seccomp = Seccomp::Unconfined;
        fixture.start(id, request);
        until("the keyring ID is printed", || !fixture.output(id).trim().is_empty());
        let keyring = fixture.output(id);
        assert!(keyring.trim().parse::<u32>().is_ok(), "{keyring}");
        assert_eq!(
            exec(fixture, id, "", &print_keyring).1,
            keyring,
            "an exec should share its container's keyring"
        );
        keyring
    });
    assert_ne!(keyrings[0], keyrings[1]);
}
