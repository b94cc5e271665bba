//! Tests that a container process gains no extra privileges, however it is started.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use serde_json::json;
use shoal_tests::test_artifact;

use super::fixture::Lab;

#[test]
fn container_has_only_granted_privileges() {
    let Some(lab) = Lab::open() else { return };
    lab.start("box", &[], &["sleep", "1000"]);
    let run = |command: &str| lab.run(&[], &["sh", "-c", command]);
    let exec = |command: &str| lab.ctl(&["exec", "box", "sh", "-c", command]);
    type Launcher<'a> = &'a dyn Fn(&str) -> shoal_tests::Output;
    let launchers: [(&str, Launcher<'_>); 2] = [("run", &run), ("exec", &exec)];
    for (method, start) in launchers {
        let succeeds = |command: &str| {
            let output = start(command);
            (output.code == 0).then(|| format!("{command}: {}", output.stdout))
        };
        // Device 1:11 is the host's kernel log. It is opened but not written to.
        let device = "rm -f /d; mknod /d c 1 11 && (: >/d)";
        lab.record(&format!("host device access via {method}"), succeeds(device));
        // A new user namespace grants all capabilities and exposes much of the kernel
        // (CVE-2022-0492 and others).
        lab.record(&format!("user namespace creation via {method}"), succeeds("unshare -U true"));
        let inherited = "grep CapInh /proc/self/status | grep -v 0000000000000000";
        lab.record(&format!("CVE-2022-24769 via {method}"), succeeds(inherited));
    }
    // A descriptor for the host's /dev/null would let the container change its mode for all host
    // processes.
    let permissions = || fs::metadata("/dev/null").unwrap().permissions();
    let before = permissions();
    lab.run(&[], &["chmod", "1666", "/proc/self/fd/0"]);
    let changed = permissions() != before;
    fs::set_permissions("/dev/null", before).unwrap();
    lab.record(
        "chmod of the host's /dev/null via stdio",
        changed.then(|| "the mode was changed".to_owned()),
    );
    // Abstract sockets are reachable by every process in the network namespace (CVE-2020-15257).
    let sockets = lab.run(&["--network", "host"], &["grep", "-i", "@.*shoal", "/proc/net/unix"]);
    lab.record("CVE-2020-15257", (sockets.code == 0).then_some(sockets.stdout));
    lab.assert_outcomes();
}

/// CVE-2022-36109, CVE-2016-3697.
#[test]
fn resolves_users_and_groups_safely() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("users", json!({"Cmd": ["id", "-u"]}), |root| {
        let path = root.join("etc/passwd");
        let passwd = fs::read_to_string(&path).unwrap();
        fs::write(&path, format!("1000:x:0:0::/:/bin/sh\n{passwd}")).unwrap();
        // Create a file readable by all except group "web", and a setgid binary of another group.
        let mode = |path: &std::path::Path, mode| {
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        };
        let secret = root.join("secret");
        fs::write(&secret, "secret").unwrap();
        chown(&secret, Some(0), Some(33)).unwrap();
        mode(&secret, 0o604);
        let reader = root.join("bin/reader");
        fs::copy(test_artifact("attacker"), &reader).unwrap();
        chown(&reader, Some(0), Some(5)).unwrap();
        mode(&reader, 0o2755);
    });
    let named = lab.ctl(&["run", "--rm", "-u", "1000", &image]);
    lab.record("CVE-2016-3697", (named.stdout == "0\n").then_some(named.stdout));
    for user in ["web", "33:33", "web:web"] {
        let secret = lab.ctl(&["run", "--rm", "-u", user, &image, "reader", "read", "/secret"]);
        let got = secret.stdout.contains("secret").then_some(secret.stdout);
        lab.record(&format!("CVE-2022-36109 as {user}"), got);
    }
    lab.assert_outcomes();
}

#[test]
fn non_utf8_passwd_does_not_grant_root_group() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let users = b"app:x:1000:1000::/:/bin/sh\njo:x:1001:1001:J\xf6rg:/:/bin/sh\n";
    let image =
        lab.image("latin", json!({}), |root| fs::write(root.join("etc/passwd"), users).unwrap());
    assert_eq!(lab.agent.must(&["run", "--rm", "-u", "1000", &image, "id", "-g"]), "1000\n");
    let context = lab.agent.dir().join("context");
    fs::create_dir(&context).unwrap();
    fs::write(context.join("Dockerfile"), format!("FROM {image}\nCOPY --chown=app Dockerfile /"))
        .unwrap();
    lab.agent.must(&["build", "-q", context.to_str().unwrap()]);
}

#[test]
fn error_explains_ignored_passwd_file() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["etc"]);
    fs::write(share.join("etc/users"), "app:x:1000:1000::/:/bin/sh\n").unwrap();
    std::os::unix::fs::symlink("users", share.join("etc/passwd")).unwrap();
    let output = lab.run(&["-u", "app", "-v", &format!("{text}/etc:/etc")], &["true"]).stderr;
    assert!(output.contains("/etc/passwd was ignored: its path contains a symlink"), "{output}");
}

#[test]
fn exec_tty_is_owned_by_exec_user() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    for users in ["host", "remapped"] {
        lab.start(users, &["--userns", users, "-u", "1000"], &["sleep", "1000"]);
        let output =
            lab.agent.must(&["exec", "-t", users, "sh", "-c", "stat -c%u $(tty) >/dev/stderr"]);
        assert_eq!(output.trim(), "1000");
    }
}
