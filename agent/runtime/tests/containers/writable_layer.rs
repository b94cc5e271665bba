//! Tests that a container's writable layer is never mounted twice at the same time.

use std::io::Read;

use shoal_runtime::{Archive, ArchiveError, StoppedFiles};

use super::fixture::Fixture;

const COMMAND: [&str; 3] = ["sh", "-c", "rm /etc/group && cat /etc/passwd"];

pub(super) fn copy_from_created_container_uses_its_mounts(fixture: &Fixture) {
    let request = fixture.request("box", &COMMAND, |_| {});
    let rootfs = request.rootfs.clone();
    fixture.runtime.create("box", request).unwrap();
    // Copy files between container creation and start.
    let archive = Archive::Pack { path: "/etc/passwd".into(), follow: false };
    let stopped = || Err("its layer is mounted already".to_owned());
    let mut copied = String::new();
    fixture.tokio.block_on(async {
        let origins = shoal_runtime::MountSources::default();
        let packed = fixture.runtime.archive("box", &rootfs, stopped, &archive, &origins).await;
        let mut packed = packed.unwrap();
        drop(packed.input());
        let mut output = std::fs::File::from(packed.output().unwrap().into_owned_fd().unwrap());
        output.read_to_string(&mut copied).unwrap();
        packed.wait().await.unwrap();
    });
    assert!(copied.contains("/root:/bin/sh"), "{copied}");
    fixture.runtime.start("box").unwrap();
    assert_eq!(fixture.wait("box").code, 0, "{}", fixture.output("box"));
}

/// A client starts copying into a stopped container and then stalls.
pub(super) fn start_cancels_stalled_copy(fixture: &Fixture) {
    let request = fixture.request("box", &COMMAND, |_| {});
    let rootfs = request.rootfs.clone();
    let archive =
        Archive::Unpack { path: "/tmp".into(), keep_owners: false, owner: None, must_be_dir: true };
    let files = || {
        Ok::<_, std::convert::Infallible>(StoppedFiles {
            rootfs: rootfs.clone(),
            mounts: Vec::new(),
            covered: Vec::new(),
            read_only: false,
            users: None,
        })
    };
    fixture.tokio.block_on(async {
        let origins = shoal_runtime::MountSources::default();
        let mut first =
            fixture.runtime.archive("box", &rootfs, files, &archive, &origins).await.unwrap();
        let _input = first.input();
        let runtime = fixture.runtime.clone();
        let started = tokio::task::spawn_blocking(move || {
            runtime.create("box", request)?;
            runtime.start("box")
        });
        started.await.unwrap().unwrap();
        assert_eq!(first.wait().await, Err(ArchiveError::Aborted));
    });
    assert_eq!(fixture.wait("box").code, 0, "{}", fixture.output("box"));
}

pub(super) fn layer_is_reusable_right_after_a_deferred_unmount(fixture: &Fixture) {
    for run in 1..=3 {
        let count =
            ["sh", "-c", "echo >>/runs; n=0; while read x; do n=$((n+1)); done </runs; exit $n"];
        fixture.runtime.create("box", fixture.request("box", &count, |_| {})).unwrap();
        fixture.runtime.defer_unmount("box");
        fixture.runtime.start("box").unwrap();
        assert_eq!(fixture.wait("box").code, run, "{}", fixture.output("box"));
        fixture.runtime.delete("box").unwrap();
    }
}
