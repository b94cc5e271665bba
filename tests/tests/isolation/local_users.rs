//! Attacks by an unprivileged local user on the node.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::stat::{Mode, umask};
use rustix::fs::{XattrFlags, setxattr};
use serde_json::json;
use shoal_tests::test_artifact;

use super::fixture::Lab;

pub(crate) const NOBODY: u32 = 65534;

fn collect_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            collect_files(&entry.path(), found);
        } else if kind.is_file() || kind.is_socket() {
            found.push(entry.path());
        }
    }
}

/// Covers CVE-2021-41091, CVE-2021-41103 and access to the agent's sockets.
#[test]
fn local_user_cannot_access_container_files() {
    let Some(lab) = Lab::open() else { return };
    // Make the parent world-readable, like /var/lib and /run. The agent must protect its own
    // directories.
    let open = |path: &Path| fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    open(lab.agent.dir());
    fs::set_permissions(lab.host(), PermissionsExt::from_mode(0o700)).unwrap();
    let attacker = lab.agent.dir().join("attacker");
    fs::copy(test_artifact("attacker"), &attacker).unwrap();
    open(&attacker);

    // Put a setuid binary in every kind of container storage.
    let set_uid = |path: &str| format!("cp /bin/attacker {path} && chmod 4755 {path}");
    let image = lab.image("set-uid", json!({"Cmd": ["sleep", "1000"]}), |root| {
        let path = root.join("in-image");
        fs::copy(test_artifact("attacker"), &path).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o4755)).unwrap();
    });
    lab.agent.must(&["run", "-d", "--name", "box", "-v", "data:/v", "-v", "/own", &image]);
    for path in ["/in-layer", "/v/in-volume", "/own/in-anonymous-volume"] {
        lab.agent.must(&["exec", "box", "sh", "-c", &set_uid(path)]);
    }
    let mut files = Vec::new();
    for dir in ["data", "run"] {
        collect_files(&lab.agent.dir().join(dir), &mut files);
    }
    for name in ["in-image", "in-layer", "in-volume", "in-anonymous-volume"] {
        let path = files.iter().find(|path| path.ends_with(name)).unwrap();
        let marker = lab.on_host("marker");
        let _ = Command::new(path).args(["write", &marker]).uid(NOBODY).gid(NOBODY).output();
        lab.record(&format!("CVE-2021-41091 {name}"), lab.marker("marker"));
    }
    let mut reach = Command::new(&attacker);
    let reached = reach.arg("reach").args(&files).uid(NOBODY).gid(NOBODY).output().unwrap();
    let reached = String::from_utf8(reached.stdout).unwrap();
    lab.record(
        "local user access to agent files and sockets",
        (!reached.is_empty()).then_some(reached),
    );
    lab.assert_outcomes();
}

/// Otherwise the socket would briefly be world-writable, and a connection opened then would stay
/// usable.
#[test]
fn agent_sets_its_own_umask() {
    let Some(mut lab) = Lab::open() else { return };
    lab.agent.kill("-TERM");
    let usual = umask(Mode::empty());
    lab.agent.restart();
    umask(usual);
    let status = fs::read_to_string(format!("/proc/{}/status", lab.agent.pid())).unwrap();
    assert!(status.contains("Umask:\t0022"), "{status}");
    assert_eq!(lab.run(&[], &["sh", "-c", "umask"]).stdout, "0022\n");
}

#[test]
fn installer_makes_files_root_owned() {
    if shoal_tests::skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("install.sh");
    fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/install.sh"), &script).unwrap();
    let file = dir.path().join("files/bin/agent");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o755)).unwrap();
    chown(&file, Some(NOBODY), Some(NOBODY)).unwrap();
    let ended = Command::new("sh").arg(script).env("DESTDIR", dir.path().join("root")).output();
    let installed = fs::metadata(dir.path().join("root/bin/agent")).unwrap();
    assert_eq!((installed.uid(), installed.mode() & 0o777), (0, 0o755), "{ended:?}");
}

#[test]
fn exported_archives_are_owner_only() {
    let Some(lab) = Lab::open() else { return };
    lab.start("box", &["--userns", "remapped"], &["sleep", "1000"]);
    for (command, source) in [("export", "box"), ("save", &lab.base_image())] {
        let archive = lab.on_host(command);
        lab.agent.must(&[command, "-o", &archive, source]);
        assert_eq!(fs::metadata(archive).unwrap().permissions().mode() & 0o777, 0o600, "{command}");
    }
    let context = tempfile::tempdir().unwrap();
    fs::write(context.path().join("Dockerfile"), "FROM scratch\nCOPY Dockerfile /\n").unwrap();
    for kind in ["tar", "oci"] {
        let archive = lab.on_host(kind);
        let output = format!("type={kind},dest={archive}");
        lab.agent.must(&["build", "-o", &output, context.path().to_str().unwrap()]);
        assert_eq!(fs::metadata(archive).unwrap().permissions().mode() & 0o777, 0o600, "{kind}");
    }
}

/// A local user can create binaries that are setuid to that user, or that have file capabilities in
/// that user's user namespace.
#[test]
fn cp_does_not_escalate_setuid_or_file_capabilities() {
    let Some(lab) = Lab::open() else { return };
    let mode =
        |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    mode(lab.agent.dir(), 0o755);
    mode(&lab.host(), 0o700);
    let (user_dir, served) = (lab.agent.dir().join("user"), lab.agent.dir().join("served"));
    [&user_dir, &served].iter().for_each(|dir| fs::create_dir(dir).unwrap());
    // A user-supplied archive can claim that root owns a file.
    for (name, owner, bits) in
        [("set-uid", NOBODY, 0o6755), ("claimed", 0, 0o6755), ("capable", NOBODY, 0o755)]
    {
        fs::copy(test_artifact("attacker"), user_dir.join(name)).unwrap();
        chown(user_dir.join(name), Some(owner), Some(NOBODY)).unwrap();
        mode(&user_dir.join(name), bits);
    }
    // CAP_DAC_OVERRIDE in a user namespace where this user is root (capabilities(7), version 3).
    let value = [0x0300_0001, 2, 0, 0, 0, NOBODY].map(u32::to_le_bytes).concat();
    setxattr(user_dir.join("capable"), "security.capability", &value, XattrFlags::empty()).unwrap();
    lab.start("web", &["-v", &format!("{}:/srv", served.display())], &["sleep", "1000"]);
    let user_dir = user_dir.to_str().unwrap();
    lab.agent.must(&["cp", user_dir, "web:/srv/plain"]);
    lab.agent.must(&["cp", "-a", user_dir, "web:/srv/whole"]);
    for name in ["plain/set-uid", "plain/claimed", "plain/capable", "whole/capable"] {
        let mut program = Command::new(served.join(name));
        program.args(["write", &lab.on_host("marker")]).uid(NOBODY).gid(NOBODY).output().unwrap();
        lab.record(&format!("privilege escalation via copied binary {name}"), lab.marker("marker"));
    }
    lab.agent.must(&["cp", user_dir, "web:/own"]);
    let modes = lab.agent.must(&[
        "exec",
        "web",
        "stat",
        "-c%a",
        "/own/set-uid",
        "/own/claimed",
        "/srv/whole/set-uid",
    ]);
    assert!(lab.is_weakened() || modes == "755\n4755\n6755\n", "{modes}");
    lab.assert_outcomes();
}
