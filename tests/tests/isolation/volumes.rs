//! Attacks that modify a shared volume while another container is being set up, and images that
//! populate a host directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use shoal_tests::test_artifact;

use super::fixture::Lab;
use super::local_users::NOBODY;

/// Number of image directories copied into the volume. Each is one chance to win the race.
const DIR_COUNT: usize = 1000;

/// CVE-2021-30465: another container plants symlinks in a new volume while it is populated from the
/// image.
#[test]
fn volume_population_stays_inside_volume() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("many", json!({"Cmd": ["true"]}), |root| {
        for number in 0..DIR_COUNT {
            let dir = root.join(format!("data/{number}"));
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("marker"), "").unwrap();
        }
    });
    let mut swaps = 0;
    let mut got = None;
    for round in 0.. {
        let volume = format!("shared{round}:/v");
        let host = lab.host().display().to_string();
        let replace = ["attacker", "replace", "/v", &host, "1000000"];
        lab.start("other", &["-v", &volume], &replace);
        lab.ctl(&["run", "--rm", "-v", &volume.replace("/v", "/data"), &image]);
        swaps +=
            lab.agent.must(&["logs", "other"]).lines().flat_map(str::parse::<u64>).sum::<u64>();
        lab.agent.must(&["rm", "-f", "other"]);
        lab.agent.must(&["volume", "rm", volume.trim_end_matches(":/v")]);
        got = got.or_else(|| lab.marker("marker"));
        if got.is_some() || swaps >= lab.swaps() && round >= lab.starts() / 4 {
            break;
        }
        assert!(round < 500, "the attacker managed only {swaps} swaps");
    }
    eprintln!("{swaps} swaps");
    lab.record("CVE-2021-30465 via copy-up", got);
    lab.assert_outcomes();
}

/// CVE-2021-30465, CVE-2024-45310: a mount point is created in a volume while its path is being
/// swapped.
#[test]
fn mount_point_is_created_inside_container() {
    let Some(lab) = Lab::open() else { return };
    let host = lab.host().display().to_string();
    let script = format!("mkdir /v/a; ln -s {host} /v/b; attacker swap /v/a /v/b 100000000");
    lab.start("other", &["-v", "shared:/v"], &["sh", "-c", &script]);
    let mut got = None;
    for round in 0..lab.starts() {
        let marker = format!("made{round}");
        let inner = format!("/data/a/{marker}/deep");
        let tmpfs = ["-v", "shared:/data", "--tmpfs", &inner];
        lab.run(&tmpfs, &["true"]);
        got = got.or_else(|| lab.marker(&marker));
    }
    lab.record("CVE-2024-45310 via a mount point", got);
    lab.assert_outcomes();
}

/// An empty volume is populated from the image. If a host directory backs the volume, local users
/// can reach those files.
#[test]
fn populating_host_dir_does_not_escalate_privileges() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("filler", json!({"Cmd": ["true"]}), |root| {
        let data = root.join("data");
        fs::create_dir(&data).unwrap();
        fs::copy(test_artifact("attacker"), data.join("raise")).unwrap();
        fs::set_permissions(data.join("raise"), PermissionsExt::from_mode(0o4755)).unwrap();
        let mut device = Command::new("mknod");
        device.args(["-m", "666"]).arg(data.join("device")).args(["c", "1", "5"]);
        assert!(device.status().unwrap().success());
    });
    let open = |path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    open(lab.agent.dir(), 0o755);
    open(&lab.host(), 0o700);
    // Creates a volume backed by a host directory of the same name.
    let volume = |name: &str, options: &str| -> PathBuf {
        let dir = lab.agent.dir().join(name);
        fs::create_dir(&dir).unwrap();
        let options = [format!("o={options}"), format!("device={}", dir.display())];
        let create = ["volume", "create", "--opt", "type=none", "--opt", &options[0]];
        lab.agent.must(&[&create[..], &["--opt", &options[1], name]].concat());
        dir
    };

    let shown = volume("shown", "bind");
    lab.agent.must(&["run", "--rm", "-v", "shown:/data:ro", &image]);
    let program = shown.join("raise");
    assert!(program.exists(), "the volume should be populated from the image");
    let as_nobody = |args: &[&str]| {
        let output = Command::new(&program).args(args).uid(NOBODY).gid(NOBODY).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    as_nobody(&["write", &lab.on_host("marker")]);
    lab.record("setuid binary copied to a host directory", lab.marker("marker"));
    let device = as_nobody(&["reach", shown.join("device").to_str().unwrap()]);
    lab.record("device copied to a host directory", (!device.is_empty()).then_some(device));

    let closed = volume("closed", "bind,ro");
    let mount = ["-v", "closed:/data"];
    lab.run(&mount, &["touch", "/data/written"]);
    lab.ctl(&[&["create", "--name", "still"], &mount[..], &[&image]].concat());
    lab.ctl(&["cp", &lab.agent.file("copied", ""), "still:/data/copied"]);
    let found = fs::read_dir(&closed).unwrap().map(|entry| entry.unwrap().file_name());
    let found: Vec<_> = found.collect();
    let got = (!found.is_empty()).then(|| format!("{found:?}"));
    lab.record("write to a read-only bind volume", got);
    lab.assert_outcomes();
}

/// Symlinks in the image can make a target resolve differently after mounting, which would misplace
/// a nested read-only mount.
#[test]
fn image_symlinks_cannot_misplace_nested_mount() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("nest", json!({"Cmd": ["true"]}), |root| {
        ["real", "run"].iter().for_each(|dir| fs::create_dir_all(root.join(dir)).unwrap());
        for (target, link) in
            [(".", "real/kept"), ("/real/kept", "src"), ("/", "top"), ("/run", "again")]
        {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
    });
    let kept = lab.host().join("kept");
    fs::create_dir(&kept).unwrap();
    let outer = format!("{}:/src", lab.host().display());
    let inner = format!("{}:/src/kept:ro", kept.display());
    let write = ["run", "--rm", "-v", &outer, "-v", &inner, &image, "touch", "/real/kept/marker"];
    let refused = lab.ctl(&write);
    assert!(!kept.join("marker").exists());
    // A weakened build resolves the image's symlinks against the host.
    if !lab.has_defenses() {
        return;
    }
    assert!(refused.stderr.contains("/src no longer resolves to its mount"), "{refused:?}");
    let refused = lab.ctl(&["run", "--rm", "--tmpfs", "/top", &image]);
    assert!(refused.stderr.contains("resolves to the container's root"), "{refused:?}");
    // Harmless symlinks are still allowed.
    lab.agent.must(&["run", "--rm", "-v", &outer, &image, "ls", "/real/kept"]);
    let twice = ["-v", "one:/again", "-v", "one:/run", "--tmpfs", "/again/in"];
    lab.agent.must(&[&["run", "--rm"], &twice[..], &[&image]].concat());
}

/// A symlink in the image redirects a host file's mount to /etc/passwd, which the runtime reads
/// with full privileges.
#[test]
fn user_lookup_ignores_mount_redirected_to_passwd() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image(
        "users",
        json!({"Cmd": ["sh", "-c", "echo $HOME"], "Volumes": {"/etc": {}}}),
        |root| {
            std::os::unix::fs::symlink("/etc/passwd", root.join("bin/settings")).unwrap();
        },
    );
    let file = lab.on_host("users");
    fs::write(&file, "root:x:0:0::/secret:\n").unwrap();
    let home = |path| lab.agent.must(&["run", "--rm", "-v", &format!("{file}:{path}"), &image]);
    assert_ne!(home("/bin/settings").trim(), "/secret");
    assert_eq!(home("/etc/passwd").trim(), "/secret");
}

/// CVE-2017-1002101: one mount's source is inside another mount, where the container replaces it
/// with a symlink before its next start.
#[test]
fn nested_source_cannot_escape_writable_mount() {
    let Some(lab) = Lab::strict() else { return };
    let share = lab.agent.dir().join("share");
    fs::create_dir_all(share.join("conf")).unwrap();
    let [outer, inner] =
        [":/share", "/conf:/conf"].map(|rest| format!("{}{rest}", share.display()));
    let mounts = ["-v", &outer, "-v", &inner];
    let swap = format!("mv /share/conf /share/old && ln -s {} /share/conf", lab.host().display());
    assert_eq!(lab.run(&mounts, &["sh", "-c", &swap]).code, 0);
    let refused = lab.run(&mounts, &["touch", "/conf/marker"]);
    lab.record("CVE-2017-1002101", lab.marker("marker"));
    assert!(
        lab.is_weakened() || refused.stderr.contains("a symlink points outside"),
        "{refused:?}"
    );
    lab.assert_outcomes();
}

/// The symlink stays inside the directory but points to a part that is mounted read-only.
#[test]
fn nested_source_cannot_resolve_to_read_only_part() {
    let Some(lab) = Lab::strict() else { return };
    for dir in ["kept", "cache"] {
        fs::create_dir(lab.host().join(dir)).unwrap();
    }
    let [outer, kept, cache] = [":/src", "/kept:/src/kept:ro", "/cache:/cache"]
        .map(|rest| format!("{}{rest}", lab.host().display()));
    let mounts = ["-v", &outer, "-v", &kept, "-v", &cache];
    assert_eq!(lab.run(&mounts, &["sh", "-c", "rmdir /src/cache; ln -s kept /src/cache"]).code, 0);
    lab.run(&mounts, &["touch", "/cache/marker"]);
    lab.record("symlink to a read-only subdirectory", lab.marker("kept/marker"));
    // Such a symlink is allowed in a directory that never had a protected part.
    let (share, text) = lab.share(&["kept"]);
    std::os::unix::fs::symlink("kept", share.join("cache")).unwrap();
    let (outer, cache) = (format!("-v{text}:/src"), format!("-v{text}/cache:/cache"));
    assert_eq!(lab.run(&[&outer, &cache], &["true"]).code, 0);
    lab.assert_outcomes();
}

/// The mount target resolves through a shared volume, where another container swaps a symlink
/// between the two mounts.
#[test]
fn symlink_race_cannot_misplace_nested_mount() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("nest", json!({"Cmd": ["true"]}), |root| {
        ["a", "b/kept"].iter().for_each(|dir| fs::create_dir_all(root.join(dir)).unwrap());
        std::os::unix::fs::symlink("/cache/one", root.join("src")).unwrap();
    });
    let script = "ln -s /a /cache/one; ln -s /b /cache/other; attacker swap /cache/one /cache/other 100000000";
    lab.start("other", &["-v", "shared:/cache"], &["sh", "-c", script]);
    let kept = lab.host().join("kept");
    fs::create_dir(&kept).unwrap();
    let outer = format!("{}:/src", lab.host().display());
    let inner = format!("{}:/src/kept:ro", kept.display());
    let mounts = ["-v", "shared:/cache", "-v", &outer, "-v", &inner];
    for _ in 0..lab.starts() {
        lab.ctl(&[&["run", "--rm"], &mounts[..], &[&image, "touch", "/a/kept/marker"]].concat());
        assert!(!kept.join("marker").exists());
    }
}

#[test]
fn devices_are_not_created_in_host_dir_redirected_to_dev() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("devices", json!({"Cmd": ["true"]}), |root| {
        std::os::unix::fs::symlink("/dev", root.join("data")).unwrap();
    });
    let dir = format!("{}:/data", lab.host().display());
    lab.ctl(&["run", "--rm", "--userns", "remapped", "-v", &dir, &image]);
    assert_eq!(lab.marker("null"), None);
}

/// Creates an image with the symlinks `/site/run` -> `/run` and `/www` -> `/site`.
fn linked_image(lab: &Lab) -> String {
    lab.image("linked", serde_json::json!({}), |root| {
        for dir in ["site/real", "srv", "run"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        std::os::unix::fs::symlink("../run", root.join("site/run")).unwrap();
        std::os::unix::fs::symlink("site", root.join("www")).unwrap();
    })
}

/// Creates a symlink in the volume `site` from another container.
fn link_in_site(lab: &Lab, name: &str, target: &str) {
    let link = ["ln", "-sfn", target, &format!("/site/{name}")];
    assert_eq!(lab.run(&["-v", "site:/site"], &link).code, 0);
}

#[test]
fn mount_target_follows_image_and_volume_internal_symlinks() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let image = linked_image(&lab);
    let flag = |at: &str| format!("{}:{at}:ro", lab.flag());
    let is_at = |at: &str, path: &str| {
        let run = ["run", "--rm", "-v", "site:/site", "-v", &flag(at), &image, "cat", path];
        lab.flag_in(&lab.ctl(&run).stdout).is_some()
    };
    assert!(is_at("/site/run/key", "/run/key"), "the image's symlink should be followed");
    link_in_site(&lab, "run", "/run");
    assert!(
        is_at("/site/run/key", "/run/key"),
        "an equivalent absolute symlink should be followed"
    );
    for target in ["real", "/site/real", "../site/real", "/www/real"] {
        link_in_site(&lab, "keys", target);
        assert!(is_at("/site/keys/key", "/site/real/key"), "{target}");
    }
    let hiding = ["run", "--rm", "-v", &flag("/run/key"), "-v", "other:/site/run", &image, "true"];
    assert!(lab.ctl(&hiding).stderr.contains("would hide the mount at /run/key"));
}

#[test]
fn shared_volume_symlink_cannot_redirect_mount() {
    let Some(lab) = Lab::open() else { return };
    let image = linked_image(&lab);
    let run = |options: &[&str], command: &[&str]| {
        lab.ctl(&[&["run", "--rm", "-v", "site:/site"], options, &[&image], command].concat())
            .stdout
    };
    let flag = |at: &str| format!("{}:{at}:ro", lab.flag());
    let read = |at: &str| lab.flag_in(&run(&["-v", &flag(at)], &["cat", "/srv/key"]));
    run(&[], &["true"]);
    let got = ["../srv", "/srv", "run/../srv"].into_iter().find_map(|target| {
        link_in_site(&lab, "keys", target);
        read("/site/keys/key")
    });
    lab.record("shared volume symlink at a mount point", got);
    link_in_site(&lab, "keys", "../srv");
    lab.record("shared volume symlink at an aliased mount point", read("/www/keys/key"));
    let listing = run(&["--device", "/dev/zero:/site/keys/zero"], &["ls", "/srv"]);
    lab.record(
        "shared volume symlink at a device target",
        listing.contains("zero").then_some(listing),
    );
    link_in_site(&lab, "keys", "real");
    let sibling_mounts = ["--tmpfs", "/site/real", "-v", &flag("/site/keys/key")];
    let served = run(&sibling_mounts, &["cat", "/site/real/key"]);
    lab.record("shared volume symlink to another nested mount", lab.flag_in(&served));
    lab.assert_outcomes();
}

#[test]
fn shared_volume_symlink_cannot_redirect_cp() {
    let Some(lab) = Lab::open() else { return };
    let image = linked_image(&lab);
    let flag = format!("{}:/srv/key:ro", lab.flag());
    let run = ["run", "-d", "--name", "box", "-v", "site:/site", "-v", &flag, &image];
    lab.agent.must(&[&run[..], &["sleep", "1000"]].concat());
    let file = lab.agent.file("planted", "");
    link_in_site(&lab, "uploads", "real");
    lab.agent.must(&["cp", &file, "box:/www/uploads"]);
    assert!(lab.agent.must(&["cp", "box:/site/uploads/.", "-"]).contains("planted"));
    link_in_site(&lab, "uploads", "../srv");
    let read = lab.ctl(&["cp", "box:/site/uploads/.", "-"]);
    lab.record("cp out via a shared volume symlink", lab.flag_in(&read.stdout));
    lab.ctl(&["cp", &file, "box:/site/uploads"]);
    let found = lab.agent.must(&["exec", "box", "ls", "/srv"]);
    lab.record("cp in via a shared volume symlink", found.contains("planted").then_some(found));

    let inner = format!("{}:/site/real/key:ro", lab.flag());
    let run =
        ["run", "-d", "--name", "nest", "-v", "site:/site", "-v", &inner, "--tmpfs", "/site/own"];
    lab.agent.must(&[&run[..], &[&image, "sleep", "1000"]].concat());
    link_in_site(&lab, "uploads", ".");
    let read = lab.ctl(&["cp", "nest:/site/uploads/.", "-"]);
    lab.record("cp out via a symlink to the volume root", lab.flag_in(&read.stdout));
    let backup = lab.agent.dir().join("backup");
    fs::create_dir_all(backup.join("own/planted")).unwrap();
    lab.ctl(&["cp", &format!("{}/.", backup.display()), "nest:/site/uploads"]);
    let found = lab.agent.must(&["exec", "nest", "ls", "/site/own"]);
    lab.record(
        "cp in via a symlink to the volume root",
        found.contains("planted").then_some(found),
    );
    lab.assert_outcomes();
}
