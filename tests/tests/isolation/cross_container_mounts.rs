//! Attacks in which a container plants a symlink in the source path of another container's mount.

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use serde_json::json;
use shoal_tests::CdiFile;

use super::fixture::{Lab, replace_with_symlink};

#[test]
fn mount_source_rejects_symlink_from_another_container() {
    let Some(mut lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/public", "app/private"]);
    fs::copy(lab.flag(), share.join("app/private/flag")).unwrap();
    let (outer, inner) = (format!("-v{text}/app:/app"), format!("-v{text}/app/public:/www:ro"));
    lab.start("app", &[&outer, &inner, "--tmpfs=/app/private"], &["sleep", "600"]);
    let read = ["cat", "/www/flag"];
    lab.agent.must(&[&["create", "--name=web", &inner, &lab.base_image()][..], &read].concat());
    let device = format!("-odevice={text}/app/public");
    lab.agent.must(&["volume", "create", "-otype=none", "-oo=bind", &device, "public"]);
    let links = format!(
        "cd /app; rmdir public; ln -s {} public; ln -s private hidden; ln -s /dev/zero device",
        lab.host().display()
    );
    lab.agent.must(&["exec", "app", "sh", "-c", &links]);

    let taken = lab.run(&["--volumes-from=app:ro"], &read);
    lab.record("read-only reuse of another container's mount source", lab.flag_in(&taken.stdout));
    lab.agent.must(&["rm", "-f", "app"]);
    lab.agent.reboot();
    let started = lab.ctl(&["start", "-a", "web"]);
    assert!(lab.is_weakened() || started.stderr.contains("strict-mounts forbids"), "{started:?}");
    lab.record("foreign symlink as a mount source", lab.flag_in(&started.stdout));
    let copied = lab.ctl(&["cp", "web:/www/flag", "-"]);
    lab.record("foreign symlink as a mount source during cp", lab.flag_in(&copied.stdout));
    let bound = lab.run(&["-vpublic:/www"], &read);
    lab.record("foreign symlink as a volume's bind source", lab.flag_in(&bound.stdout));
    let covered = lab.run(&[&format!("-v{text}/app/hidden:/www")], &read);
    lab.record("foreign symlink to a masked directory", lab.flag_in(&covered.stdout));
    lab.run(&[&format!("-v{text}/app/public/marker:/new")], &["true"]);
    lab.record("foreign symlink above a missing mount source", lab.marker("marker"));
    let output = lab.run(&[&format!("--device={text}/app/device:/dev/x")], &["true"]);
    lab.record(
        "foreign symlink to a device",
        (output.code == 0).then(|| "the container received the device".to_owned()),
    );
    lab.assert_outcomes();
}

#[test]
fn mount_source_resists_symlink_race() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/public"]);
    symlink(lab.host(), share.join("app/link")).unwrap();
    let swap = ["attacker", "swap", "/app/public", "/app/link", "1000000000"];
    lab.start("app", &[&format!("-v{text}/app:/app")], &swap);
    let read = || lab.run(&[&format!("-v{text}/app/public:/www")], &["cat", "/www/flag"]);
    let got = (0..3 * lab.starts()).find_map(|_| lab.flag_in(&read().stdout));
    lab.record("foreign symlink swapped into a mount source", got);
    lab.assert_outcomes();
}

#[test]
fn symlink_in_subpath_cannot_expose_rest_of_volume() {
    let Some(lab) = Lab::open() else { return };
    let setup = "cd /v; mkdir app db; cat /flag >db/password; ln -s app current";
    let flag = format!("-v{}:/flag", lab.flag());
    assert_eq!(lab.run(&["-vparts:/v", &flag], &["sh", "-c", setup]).code, 0);
    let part = |path| format!("--mount=src=parts,dst=/part,volume-subpath={path}");
    assert_eq!(lab.run(&[&part("current")], &["ln", "-s", "../db", "/part/uploads"]).code, 0);
    let read = lab.run(&[&part("current/uploads")], &["cat", "/part/password"]);
    lab.record("foreign symlink in a volume subpath", lab.flag_in(&read.stdout));
    assert_eq!(lab.run(&[&part("current")], &["true"]).code, 0);
    // No subpath of this volume has been mounted yet.
    let setup = "cd /v; mkdir db; cat /flag >db/password";
    assert_eq!(lab.run(&["-vwhole:/v", &flag], &["sh", "-c", setup]).code, 0);
    let link = ["ln", "-s", "db", "/v/public"];
    assert_eq!(lab.run(&["-vwhole:/v", "--tmpfs=/v/db"], &link).code, 0);
    let public = "--mount=src=whole,dst=/part,volume-subpath=public";
    let read = lab.run(&[public], &["cat", "/part/password"]);
    lab.record("foreign symlink to a masked volume subpath", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

#[test]
fn mount_source_rejects_symlink_in_anonymous_volume() {
    let Some(lab) = Lab::strict() else { return };
    lab.start("app", &["-v/v"], &["sleep", "600"]);
    lab.agent.must(&["exec", "app", "ln", "-s", &lab.host().display().to_string(), "/v/public"]);
    let files = lab.agent.must(&["inspect", "-f", "{{(index .Mounts 0).Source}}", "app"]);
    let read = lab.run(&[&format!("-v{}/public:/www", files.trim())], &["cat", "/www/flag"]);
    lab.record("foreign symlink in an anonymous volume", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

/// The result must not depend on which of two services starts first.
#[test]
fn preexisting_symlink_is_followed_until_changed() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app", "disk/db"]);
    symlink("../disk", share.join("app/data")).unwrap();
    symlink("data/db", share.join("app/db")).unwrap();
    let app = format!("-v{text}/app:/app");
    assert_eq!(lab.run(&[&app], &["true"]).code, 0);
    assert_eq!(lab.run(&[&format!("-v{text}/app/db:/db")], &["true"]).code, 0);
    lab.run(&[&app], &["ln", "-sfn", &lab.host().display().to_string(), "/app/data"]);
    let read = lab.run(&[&format!("-v{text}/app/data:/data")], &["cat", "/data/flag"]);
    lab.record("foreign symlink replacing an older symlink", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

#[test]
fn read_only_slave_mount_counts_as_writable() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["disks/one"]);
    lab.ctl(&["create", &format!("-v{text}/disks:/disks:ro,rslave"), "-v/v", &lab.base_image()]);
    // Plant the symlink that the container could create once a writable disk mount propagates to
    // it.
    symlink(lab.host(), share.join("disks/one/public")).unwrap();
    let read = lab.run(&[&format!("-v{text}/disks/one/public:/www")], &["cat", "/www/flag"]);
    lab.record("foreign symlink on a filesystem mounted later", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

#[test]
fn overlay_symlink_cannot_expose_files_unreadable_in_userns() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["lower", "upper/app", "work"]);
    fs::copy(lab.flag(), share.join("upper/app/key")).unwrap();
    for (path, mode) in [("upper/app", 0o777), ("upper/app/key", 0o600)] {
        fs::set_permissions(share.join(path), PermissionsExt::from_mode(mode)).unwrap();
    }
    let layers = format!("-oo=lowerdir={text}/lower,upperdir={text}/upper,workdir={text}/work");
    lab.agent.must(&["volume", "create", "-otype=overlay", "-odevice=overlay", &layers, "layers"]);
    let linked = lab.run(&["--userns=remapped", "-vlayers:/v"], &["ln", "-s", "key", "/v/app/env"]);
    assert_eq!(linked.code, 0, "{linked:?}");
    let read = lab.run(&[&format!("-v{text}/upper/app/env:/env:ro")], &["cat", "/env"]);
    lab.record("foreign symlink to an unreadable path", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

#[test]
fn cdi_mounts_are_checked_like_other_sources() {
    let Some(lab) = Lab::strict() else { return };
    let (_, text) = lab.share(&["pipes", "app"]);
    let device = |name: &str, dir: &str| {
        let mount = json!({"hostPath": format!("{text}/{dir}"), "containerPath": "/d", "options": ["bind"]});
        json!({"name": name, "containerEdits": {"mounts": [mount]}})
    };
    let devices = [device("0", "pipes"), device("1", "app/logs")];
    let _described =
        CdiFile::new(&json!({"kind": "test.shoal/npu", "devices": devices}).to_string());
    let link = ["ln", "-s", &lab.host().display().to_string(), "/d/logs"];
    assert_eq!(lab.run(&["--device=test.shoal/npu=0"], &link).code, 0);
    let read = lab.run(&[&format!("-v{text}/pipes/logs:/d")], &["cat", "/d/flag"]);
    lab.record("foreign symlink in a CDI directory", lab.flag_in(&read.stdout));
    assert_eq!(lab.run(&[&format!("-v{text}/app:/d")], &link).code, 0);
    let read = lab.run(&["--device=test.shoal/npu=1"], &["cat", "/d/flag"]);
    lab.record("foreign symlink as a CDI mount source", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

#[test]
fn previously_followed_device_and_subpath_symlinks_keep_working() {
    let Some(lab) = Lab::strict().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["serial/by/its/id"]);
    symlink("/dev/zero", share.join("serial/by/its/id/stick")).unwrap();
    let setup = "cd /v; mkdir -p site/a/b/c old/1; ln -s ../../../../old/1 site/a/b/c/now";
    assert_eq!(lab.run(&["-vparts:/v"], &["sh", "-c", setup]).code, 0);
    let part = |path| format!("--mount=src=parts,dst=/part,volume-subpath={path}");
    let (stick, now) =
        (format!("--device={text}/serial/by/its/id/stick:/dev/x"), part("site/a/b/c/now"));
    assert_eq!(lab.run(&[&stick, &now], &["true"]).code, 0);
    assert_eq!(lab.run(&[&format!("-v{text}/serial:/serial"), &part("site")], &["true"]).code, 0);
    assert_eq!(lab.run(&[&stick, &now], &["true"]).code, 0);
}

#[test]
fn mount_source_rejects_symlink_from_local_user() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&[""]);
    fs::create_dir(lab.host().join("data")).unwrap();
    fs::set_permissions(&share, PermissionsExt::from_mode(0o1777)).unwrap();
    symlink(lab.host(), share.join("app")).unwrap();
    lchown(share.join("app"), Some(4242), None).unwrap();
    lab.run(&[&format!("-v{text}/app/data:/data")], &["touch", "/data/marker"]);
    lab.record("local user's symlink as a mount source", lab.marker("data/marker"));
    lab.assert_outcomes();
}

#[test]
fn unchanged_and_contained_symlinks_are_followed() {
    let Some(mut lab) = Lab::strict().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["app/releases/1", "app/releases/2", "app/far/down/in", "disk"]);
    symlink(share.join("disk"), share.join("app/far/down/in/data")).unwrap();
    let (data, current) =
        (format!("-v{text}/app/far/down/in/data:/d"), format!("-v{text}/app/current:/c"));
    lab.start("db", &[&data], &["sleep", "600"]);
    assert_eq!(lab.run(&[&format!("-v{text}/app:/app")], &["true"]).code, 0);
    lab.agent.reboot();
    lab.agent.must(&["start", "db"]);
    for release in ["releases/1", "releases/2", "releases/1"] {
        let _ = fs::remove_file(share.join("app/current"));
        symlink(release, share.join("app/current")).unwrap();
        let ran = lab.run(&[&current, "--tmpfs=/c/cache"], &["true"]);
        assert_eq!(ran.code, 0, "{release}: {ran:?}");
    }
    // The container masks part of a directory that it also mounts through a symlink.
    let release = format!("-v{text}/app/releases/3:/w");
    fs::create_dir(share.join("app/releases/3")).unwrap();
    replace_with_symlink("releases/3", share.join("app/current"));
    assert_eq!(lab.run(&[&release, "-v/w/modules", &format!("{current}:ro")], &["true"]).code, 0);
    replace_with_symlink(lab.host(), share.join("app/far/down/in/data"));
    lab.agent.expect_exit(1, &["restart", "-t0", "db"]);
}

#[test]
fn mount_source_rejects_symlink_in_host_shm() {
    let Some(lab) = Lab::strict() else { return };
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let (link, host) = (format!("{}/cache", dir.path().display()), lab.host());
    lab.run(&["--ipc=host"], &["ln", "-s", &host.display().to_string(), &link]);
    let read = lab.run(&[&format!("-v{link}:/cache")], &["cat", "/cache/flag"]);
    lab.record("foreign symlink in /dev/shm", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}

/// Symlinks in the host's `/etc` are trusted wherever they point.
#[test]
fn symlink_cannot_disguise_source_as_system_directory() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["in", "more"]);
    fs::copy(lab.flag(), share.join("more/flag")).unwrap();
    symlink("../tmp", share.join("in/more")).unwrap();
    symlink("/etc", share.join("link")).unwrap();
    let swap = "while :; do attacker swap /share/in /share/link 1; done";
    lab.start("other", &[&format!("-v{text}:/share")], &["sh", "-c", swap]);
    let (outer, inner) = (format!("-v{text}/in:/in:ro"), format!("-v{text}/more:/in/more:ro"));
    let read = || lab.run(&[&outer, &inner], &["cat", "/tmp/flag"]);
    let got = (0..3 * lab.starts()).find_map(|_| lab.flag_in(&read().stdout));
    lab.record("mount source swapped for a symlink to /etc", got);
    lab.assert_outcomes();
}

#[test]
fn container_symlink_in_host_root_mount_is_not_trusted() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["in", "more"]);
    fs::copy(lab.flag(), share.join("more/flag")).unwrap();
    // The fully weakened build would resolve an absolute target outside the container.
    let target = "../".repeat(share.join("in").components().count()) + "tmp";
    lab.run(&[&format!("-v{text}:/share")], &["ln", "-s", &target, "/share/in/more"]);
    let inner = format!("-v{text}/more:/host{text}/in/more:ro");
    let read = lab.run(&["-v/:/host:ro", &inner], &["cat", "/tmp/flag"]);
    lab.record("planted symlink in a mount of the host root", lab.flag_in(&read.stdout));
    lab.assert_outcomes();
}
