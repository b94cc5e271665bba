//! Attacks with symlinks from a container that had access to only a subdirectory of a project or of
//! another container's mount.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use serde_json::json;
use shoal_tests::{MountGuard, Output};

use super::fixture::Lab;

/// Returns `None` if the symlink was rejected. Panics if the command failed for an unrelated
/// reason.
#[track_caller]
fn followed(done: &Output) -> Option<String> {
    let is_refused = done.stderr.contains("if you created the symlink")
        || done.stderr.contains("if you trust the symlink");
    assert!(done.code == 0 || is_refused, "{done:?}");
    (done.code == 0).then(|| "the symlink was followed".to_owned())
}

#[test]
fn project_subdirectory_is_untrusted_however_mounted() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["a", "b", "c", "d"]);
    let volumes =
        [("project", "o=bind", &*text), ("all", "o=bind", "/"), ("read", "o=bind,ro", &text)];
    for (name, options, device) in volumes {
        let device = format!("device={device}");
        lab.agent.must(&[
            "volume",
            "create",
            "-o",
            "type=none",
            "-o",
            options,
            "-o",
            &device,
            name,
        ]);
    }
    for (part, mounts) in [
        ("a", "--mount=src=project,volume-subpath=a,dst=/out".to_owned()),
        ("b", format!("-v project:/src:ro -v {text}/b:/out")),
        ("d", format!("-v read:/src -v {text}/d:/out")),
        ("c", format!("--mount=src=all,volume-subpath={}/c,dst=/out", &text[1..])),
    ] {
        fs::write(share.join("key"), "A=1").unwrap();
        let mounts: Vec<&str> = mounts.split(' ').collect();
        let linked = lab.run(&mounts, &["ln", "-s", "../key", "/out/link"]);
        assert_eq!(linked.code, 0, "{linked:?}");
        let done = lab.run_with_mount(&format!("{text}/{part}/link"));
        lab.record("mount through a symlink in a subdirectory", followed(&done));
    }
    lab.assert_outcomes();
}

#[test]
fn volume_is_recognized_through_host_bind_mount() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&[""]);
    lab.agent.must(&["volume", "create", "data"]);
    let files = lab.agent.must(&["volume", "inspect", "-f", "{{.Mountpoint}}", "data"]);
    assert!(
        Command::new("mount").args(["--bind", files.trim(), &text]).status().unwrap().success()
    );
    let _again = MountGuard(share);
    lab.run(&["-v", "data:/data"], &["ln", "-s", &lab.flag(), "/data/env"]);
    let done = lab.run_with_mount(&format!("{text}/env"));
    lab.record("volume symlink reached via a host bind mount", followed(&done));
    lab.assert_outcomes();
}

#[test]
fn copy_rejects_symlink_out_of_another_containers_subdirectory() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["uploads", "private"]);
    fs::write(share.join("private/key"), "secret").unwrap();
    symlink("private", share.join("own")).unwrap();
    lab.run(&["-v", &format!("{text}/uploads:/u")], &["ln", "-s", "../private", "/u/link"]);
    lab.start("all", &["-v", &format!("{text}:/srv")], &["sleep", "600"]);
    let file = lab.agent.file("other", "chosen");
    for _ in ["running", "stopped"] {
        let done = lab.ctl(&["cp", "all:/srv/uploads/link/key", "-"]);
        lab.record("cp out via a symlink out of a writable subdirectory", followed(&done));
        let done = lab.ctl(&["cp", &file, "all:/srv/uploads/link/"]);
        lab.record("cp in via a symlink out of a writable subdirectory", followed(&done));
        assert!(lab.agent.must(&["cp", "all:/srv/own/key", "-"]).contains("secret"));
        lab.agent.must(&["stop", "all"]);
    }
    lab.assert_outcomes();
}

#[test]
fn symlinked_workdir_in_mount_uses_command_permissions() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["closed/site", "open"]);
    fs::set_permissions(share.join("closed"), Permissions::from_mode(0o700)).unwrap();
    lab.run(&["-v", "shared:/data"], &["ln", "-s", "/host/closed/site", "/host/open", "/data"]);
    let host = format!("{text}:/host");
    let enter =
        |cwd| lab.run(&["-u", "1000", "-v", "shared:/data", "-v", &host, "-w", cwd], &["pwd"]);
    assert_eq!(enter("/data/open").stdout, "/host/open\n");
    for cwd in ["/data/site", "/data/site/made"] {
        let refused = enter(cwd);
        assert!(refused.stderr.contains("Permission denied"), "{refused:?}");
    }
    assert!(!share.join("closed/site/made").exists());
    // A symlink in the image may still point into a mount.
    let image = lab.image("app", json!({}), |root| symlink("/host", root.join("app")).unwrap());
    let run = ["run", "--rm", "-u", "1000", "-v", &host, "-w", "/app/new", &image, "pwd"];
    assert_eq!(lab.agent.must(&run).trim(), "/host/new");
}

/// Another replica could plant a symlink before the directory is mounted.
#[test]
fn missing_nested_source_is_opened_beneath_parent() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (_, text) = lab.share(&[""]);
    let (inner, outer) = (format!("{text}/data/logs:/a"), format!("{text}/data:/b"));
    let id = lab.agent.must(&[
        "run",
        "-d",
        "-v",
        &inner,
        "-v",
        &outer,
        &lab.base_image(),
        "sleep",
        "600",
    ]);
    let plan = lab.agent.socket().with_file_name("containers").join(id.trim()).join("plan.json");
    assert!(fs::read_to_string(plan).unwrap().contains("shoal.plain-source"));
}
