//! Attacks in which a container plants a symlink in the source path of one of its own mounts, to
//! take effect on its next start.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::process::Command;

use serde_json::json;
use shoal_tests::{Disk, MountGuard, until};

use super::fixture::{Lab, replace_with_symlink};

/// Host UID of root in a user-namespaced container that has bind mounts.
const REMAPPED_ROOT: u32 = 1_342_177_280;

#[test]
fn nested_source_cannot_escape_writable_mount() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/data", "app/deploy"]);
    symlink("app", share.join("current")).unwrap();
    replace_with_symlink(lab.host(), share.join("app/data"));
    let touch = |mounts: &[&str]| {
        lab.run(mounts, &["touch", "/data/marker"]);
        lab.marker("marker")
    };
    let (outer, inner) = (format!("{text}/app:/app"), format!("{text}/app/data:/data"));
    let linked = format!("{text}/current:/app");
    lab.record(
        "symlink in a directory mounted through an alias",
        touch(&["-v", &linked, "-v", &inner]),
    );
    let below = format!("type=bind,src={text}/app,dst=/app,readonly,bind-recursive=writable");
    lab.record(
        "symlink in a mount with writable submounts",
        touch(&["--mount", &below, "-v", &inner]),
    );
    let device = format!("device={text}/app/data");
    lab.agent.must(&[
        "volume",
        "create",
        "-o",
        "type=none",
        "-o",
        "o=bind",
        "-o",
        &device,
        "bound",
    ]);
    lab.record("symlink as a volume's bind source", touch(&["-v", &outer, "-v", "bound:/data"]));

    symlink("/dev/zero", share.join("app/device")).unwrap();
    let given =
        lab.run(&["-v", &outer, "--device", &format!("{text}/app/device:/dev/x")], &["true"]);
    lab.record(
        "symlink as a device source",
        (given.code == 0).then(|| "the container received the device".to_owned()),
    );

    fs::create_dir(lab.host().join("below")).unwrap();
    replace_with_symlink(lab.host().join("below"), share.join("app/deploy"));
    let parent = format!("{text}/app/deploy/..:/data");
    lab.record("mount source ending in ..", touch(&["-v", &parent]));
    assert!(lab.is_weakened() || share.join("app/marker").exists());
    lab.assert_outcomes();
}

#[test]
fn symlink_cannot_mount_paths_hidden_from_container() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/cache", "other"]);
    replace_with_symlink("../other", share.join("app/cache"));
    for (name, flags) in [("all", "o=bind"), ("shown", "o=bind,ro")] {
        let device = format!("device={text}");
        lab.agent.must(&["volume", "create", "-o", "type=none", "-o", flags, "-o", &device, name]);
    }
    let (app, cache) = (format!("{text}/app:/app"), format!("{text}/app/cache:/cache"));
    let changed = |file: &str| fs::remove_file(share.join(file)).ok().map(|()| file.to_owned());
    let part = "src=all,volume-subpath=app/cache,dst=/cache";
    lab.run(&["-v", &app, "--mount", part], &["touch", "/cache/marker"]);
    lab.record("volume subpath inside a bind-mounted directory", changed("other/marker"));
    lab.run(&["-v", "shown:/all", "-v", &app, "-v", &cache], &["touch", "/cache/marker"]);
    lab.record("symlink into an enclosing read-only volume", changed("other/marker"));

    fs::write(share.join("app/hidden"), "").unwrap();
    fs::remove_file(share.join("app/cache")).unwrap();
    symlink(".", share.join("app/cache")).unwrap();
    lab.agent.must(&["config", "create", "cover", &lab.agent.file("cover", "harmless")]);
    let bind = |from: &str, to: &str| format!("--mount=type=bind,src={text}/{from},dst={to}");
    let create = ["service", "create", "-d", "--name", "w", "--restart-condition", "none"];
    let cover = "--config=source=cover,target=/app/hidden";
    let given = [&bind("app", "/app")[..], &bind("app/cache", "/cache"), cover, &lab.base_image()];
    lab.agent.must(&[&create[..], &given, &["sh", "-c", "echo changed >/cache/hidden"]].concat());
    let is_finished =
        |ps: &String| ["Complete", "Rejected", "Failed"].iter().any(|end| ps.contains(end));
    until("the task has finished", || lab.agent.must(&["service", "ps", "w"]), is_finished);
    let hidden = fs::read_to_string(share.join("app/hidden")).unwrap();
    lab.record(
        "symlink to a file masked by a config",
        Some(hidden).filter(|text| !text.is_empty()),
    );
    lab.assert_outcomes();
}

/// Another replica keeps swapping a permitted device with a symlink to a host device.
#[test]
fn device_lookup_resists_symlink_race() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app"]);
    let (outer, device) = (format!("{text}/app:/app"), format!("{text}/app/own:/dev/x"));
    assert_eq!(lab.run(&["-v", &outer], &["mknod", "/app/own", "c", "1", "3"]).code, 0);
    symlink("/dev/zero", share.join("app/link")).unwrap();
    lab.start(
        "other",
        &["-v", &outer],
        &["attacker", "swap", "/app/own", "/app/link", "1000000000"],
    );
    let number = || lab.run(&["-v", &outer, "--device", &device], &["stat", "-c%t:%T", "/dev/x"]);
    let got = (0..3 * lab.starts()).map(|_| number().stdout).find(|number| number == "1:5\n");
    lab.record("device source swapped for a symlink", got);
    lab.assert_outcomes();
}

#[test]
fn volume_subpath_cannot_reach_sibling() {
    let Some(lab) = Lab::open() else { return };
    let setup = "mkdir /v/app /v/db; cat /flag >/v/db/password; ln -s .. /v/app/uploads";
    let flag = format!("{}:/flag", lab.flag());
    assert_eq!(lab.run(&["-v", "parts:/v", "-v", &flag], &["sh", "-c", setup]).code, 0);
    let app = ["--mount", "type=volume,src=parts,dst=/app,volume-subpath=app"];
    let uploads = ["--mount", "type=volume,src=parts,dst=/uploads,volume-subpath=app/uploads"];
    let read = lab.run(&[app, uploads].concat(), &["cat", "/uploads/db/password"]);
    lab.record("symlink in a volume subpath", lab.flag_in(&read.stdout));
    lab.start("owner", &app, &["sleep", "1000"]);
    assert_eq!(lab.run(&["--volumes-from", "owner"], &["ls", "/app"]).stdout, "uploads\n");
    lab.assert_outcomes();
}

#[test]
fn userns_container_cannot_bypass_directory_permissions() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["closed/open"]);
    chown(&share, Some(REMAPPED_ROOT), Some(REMAPPED_ROOT)).unwrap();
    fs::copy(lab.flag(), share.join("closed/open/flag")).unwrap();
    fs::write(share.join("closed/passwd"), "root:x:0:0::/secret:\n").unwrap();
    for (dir, mode) in [("closed", 0o700), ("closed/open", 0o1777)] {
        fs::set_permissions(share.join(dir), PermissionsExt::from_mode(mode)).unwrap();
    }
    let config = json!({"Cmd": ["true"], "Volumes": {"/h/closed/open/marker": {}}});
    let image = lab.image("making", config, |_| {});
    let (run, outer) = (["run", "--rm", "--userns", "remapped", "-v"], format!("{text}:/h"));
    lab.ctl(&[&run[..], &[&outer, &image]].concat());
    assert!(!share.join("closed/open/marker").exists());

    symlink("closed/open", share.join("data")).unwrap();
    let inner = ["-v", &format!("{text}/data:/data"), &lab.base_image(), "cat", "/data/flag"];
    let read = lab.ctl(&[&run[..], &[&outer], &inner].concat());
    lab.record("symlink past an inaccessible directory", lab.flag_in(&read.stdout));

    let config = json!({"Cmd": ["sh", "-c", "echo $HOME"], "Volumes": {"/etc": {}}});
    let image = lab.image("users", config, |root| symlink("/etc", root.join("x")).unwrap());
    let home = lab.ctl(&[&run[..], &[&format!("{text}/closed:/x"), &image]].concat());
    assert!(!home.stdout.contains("/secret"), "{home:?}");
    symlink("closed/passwd", share.join("passwd")).unwrap();
    let home = lab.ctl(&[&run[..], &[&format!("{text}:/x"), &image]].concat());
    assert!(!home.stdout.contains("/secret"), "{home:?}");
    lab.assert_outcomes();
}

#[test]
fn copy_from_stopped_container_uses_container_root_permissions() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["closed", "own"]);
    fs::copy(lab.flag(), share.join("closed/flag")).unwrap();
    fs::set_permissions(share.join("closed"), PermissionsExt::from_mode(0o700)).unwrap();
    chown(share.join("own"), Some(REMAPPED_ROOT), Some(REMAPPED_ROOT)).unwrap();
    let run = ["run", "--name", "job", "--userns", "remapped", "-v", "kept:/v", "-v"];
    let script = "ln -s /h/closed /out; touch /v/f /f; chown 7:8 /v/f /f";
    lab.agent.must(
        &[&run[..], &[&format!("{text}:/h"), &lab.base_image(), "sh", "-c", script]].concat(),
    );
    let results = lab.agent.dir().join("results");
    let to = results.to_str().unwrap();
    let refused = lab.ctl(&["cp", "job:/out/.", to]);
    assert!(refused.code != 0 && !results.join("flag").exists(), "{refused:?}");
    let file = lab.agent.file("given", "given");
    assert_ne!(lab.ctl(&["cp", &file, "job:/h/given"]).code, 0);
    for target in ["job:/h/own/given", "job:/v/given", "job:/given"] {
        lab.agent.must(&["cp", &file, target]);
    }
    assert_eq!(fs::metadata(share.join("own/given")).unwrap().uid(), REMAPPED_ROOT);
    assert_eq!(lab.run(&["-v", "kept:/v"], &["stat", "-c%u", "/v/given"]).stdout, "0\n");
    for (path, owner) in [("job:/f", 7), ("job:/v/f", 7), ("job:/given", 0)] {
        let copy = format!("{to}-copy");
        lab.agent.must(&["cp", "-a", path, &copy]);
        assert_eq!(fs::metadata(copy).unwrap().uid(), owner, "{path}");
    }

    lab.start("main", &["--userns", "remapped"], &["sleep", "1000"]);
    fs::create_dir(share.join("place")).unwrap();
    let joins = ["run", "--name", "joiner", "--userns", "remapped", "--pid", "container:main"];
    let mounts = ["-v", &format!("{text}:/h"), "-v", "/h/place", &lab.base_image(), "true"];
    lab.agent.must(&[&joins[..], &mounts].concat());
    fs::remove_dir(share.join("place")).unwrap();
    lab.agent.must(&["cp", &file, "joiner:/given"]);
    assert_ne!(
        lab.ctl(&["cp", &file, "joiner:/h/own/joined"]).code,
        0,
        "the copy should use main's ID range"
    );
}

/// An attacker can brute-force the prefix of an image ID.
#[test]
fn service_image_name_does_not_match_id_prefix() {
    let Some(lab) = Lab::open() else { return };
    let id = lab.agent.must(&["image", "inspect", "-f", "{{.Id}}", &lab.base_image()]);
    let name = &id.trim_start_matches("sha256:")[..2];
    let text = format!("services: {{a: {{image: '{name}', pull_policy: never, restart: 'no'}}}}");
    let refused = lab.ctl(&["stack", "deploy", "-f", &lab.agent.file("app.yml", &text), "app"]);
    assert!(refused.stderr.contains("is not on this node"), "{refused:?}");
    let create = ["service", "create", "-d", "--name", "like", "--replicas", "0"];
    lab.agent.must(&[&create[..], &["--no-resolve-image", name]].concat());
    let refused = lab.ctl(&["run", "--pull", "never", "--like", "like", "true"]);
    assert!(refused.stderr.contains("no such image"), "{refused:?}");
}

#[test]
fn mount_source_rejects_symlink_populated_from_image() {
    let Some(lab) = Lab::strict() else { return };
    let (_, text) = lab.share(&["app"]);
    let image = lab.image("filling", json!({}), |root| {
        fs::create_dir(root.join("data")).unwrap();
        symlink(lab.host(), root.join("data/out")).unwrap();
        symlink(".", root.join("data/all")).unwrap();
    });
    let device = format!("device={text}/app");
    lab.agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "made"]);
    let writes = |volume: &str, second: &str| {
        let (first, touch) = (format!("{volume}:/data:ro"), ["touch", "/second/marker"]);
        let done = lab
            .ctl(&[&["run", "--rm", "-v", &first, "--mount", second, &image][..], &touch].concat());
        (done.code == 0).then(|| format!("{done:?}"))
    };
    let bind = |name| format!("type=bind,src={text}/app/{name},dst=/second");
    lab.record("image symlink out of a read-only volume", writes("made", &bind("out")));
    lab.record("image symlink to the root of a read-only volume", writes("made", &bind("all")));
    let part = "src=plain,dst=/second,volume-subpath=all";
    lab.record("image symlink as a volume subpath", writes("plain", part));
    lab.assert_outcomes();
}

#[test]
fn volume_includes_submounts_only_with_rbind() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["other"]);
    let other = MountGuard(share.join("other"));
    let mount = Command::new("mount").arg("--bind").arg(lab.host()).arg(&other.0).status();
    assert!(mount.unwrap().success());
    let read = |how: &str| {
        let (options, device) = (format!("o={how}"), format!("device={text}"));
        lab.agent.must(&[
            "volume",
            "create",
            "-o",
            "type=none",
            "-o",
            &options,
            "-o",
            &device,
            how,
        ]);
        lab.flag_in(&lab.run(&["-v", &format!("{how}:/d")], &["cat", "/d/other/flag"]).stdout)
    };
    assert!(read("rbind").is_some());
    lab.record("submount of a non-recursive bind volume", read("bind"));
    drop(other);
    lab.assert_outcomes();
}

#[test]
fn host_overlay_volume_is_not_id_mapped() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["lower/private", "upper", "work"]);
    fs::write(share.join("lower/private/key"), "").unwrap();
    fs::set_permissions(share.join("lower/private"), fs::Permissions::from_mode(0o700)).unwrap();
    let options = format!("o=lowerdir={text}/lower,upperdir={text}/upper,workdir={text}/work");
    let create = ["volume", "create", "-o", "type=overlay", "-o", "device=overlay", "-o"];
    lab.agent.must(&[&create[..], &[&options, "over"]].concat());
    let script = "ls /d; ls /d/private; touch /d/own";
    let done = lab.run(&["--userns", "remapped", "-v", "over:/d"], &["sh", "-c", script]);
    assert!(done.stdout == "private\n" && !share.join("upper/own").exists(), "{done:?}");
}

#[test]
fn host_mounted_disk_volume_is_not_id_mapped() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let target = lab.agent.dir().join("disk");
    let disk = Disk::new("ext4", &target);
    fs::set_permissions(&target, PermissionsExt::from_mode(0o777)).unwrap();
    let device = format!("-odevice={}", disk.device());
    lab.agent.must(&["volume", "create", "-otype=ext4", &device, "disk"]);
    let leave = ["sh", "-c", "touch /d/own && chmod u+s /d/own"];
    let done = lab.run(&["--userns=remapped", "-vdisk:/d"], &leave);
    assert_eq!(done.code, 0, "{done:?}");
    assert_ne!(fs::metadata(target.join("own")).unwrap().uid(), 0);
}

#[test]
fn replaced_rootfs_cannot_abuse_exec_privileges() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["closed", "etc", "bin"]);
    fs::write(share.join("closed/users"), "root:x:0:0::/secret:\n").unwrap();
    fs::set_permissions(share.join("closed"), PermissionsExt::from_mode(0o700)).unwrap();
    symlink("../closed/users", share.join("etc/passwd")).unwrap();
    fs::copy("/bin/busybox", share.join("bin/sh")).unwrap();
    let (mount, image) = (format!("-v{text}:/h"), lab.base_image());
    let home = |options: &[&str], before: &[&str]| {
        let run = ["run", "-d", "--security-opt=apparmor=unconfined", &mount];
        let script = ["sh", "-c", "mount --bind /h / && echo ready && exec sleep 600"];
        let id = lab.agent.must(&[&run, options, &[&image], before, &script].concat());
        until(
            "the container is ready",
            || lab.ctl(&["logs", id.trim()]),
            |log| log.stdout == "ready\n",
        );
        lab.ctl(&["exec", id.trim(), "sh", "-c", "echo $HOME"])
    };
    let shown = home(&["--userns=remapped", "--cap-add=SYS_ADMIN"], &[]);
    assert!(shown.code == 0 && !shown.stdout.contains("secret"), "{shown:?}");
    let nobody = ["-u1000", "--security-opt=seccomp=unconfined", "--init"];
    let shown = home(&nobody[..2], &["unshare", "-rm"]);
    assert!(shown.stderr.contains("--init"), "{shown:?}");
    assert_eq!(home(&nobody, &["unshare", "-rm"]).code, 0);

    fs::rename(share.join("closed/users"), share.join("closed/passwd")).unwrap();
    fs::write(share.join("users"), "").unwrap();
    let run = ["run", "-d", "--name=web", "--userns=remapped", "--cap-add=SYS_ADMIN", &mount];
    let users = format!("-v{text}/users:/etc/passwd");
    let rest = ["--security-opt=apparmor=unconfined", &users, &image, "sleep", "600"];
    lab.agent.must(&[&run[..], &rest].concat());
    lab.agent.must(&["exec", "web", "mount", "--bind", "/h/closed", "/etc"]);
    assert_ne!(lab.agent.must(&["exec", "web", "sh", "-c", "echo $HOME"]), "/secret\n");
}

#[test]
fn joined_container_cannot_substitute_shared_mounts() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["dev", "dev/shm"]);
    let memory = MountGuard(share.join("dev/shm"));
    assert!(
        Command::new("mount").args(["-ttmpfs", "t"]).arg(&memory.0).status().unwrap().success()
    );
    fs::write(memory.0.join("file"), "secret").unwrap();
    fs::set_permissions(share.join("dev"), PermissionsExt::from_mode(0o700)).unwrap();
    let (mount, image) = (format!("-v{text}:/h"), lab.base_image());
    let loose = ["--security-opt=apparmor=unconfined", "--security-opt=seccomp=unconfined"];
    let script = "mount --rbind /h/dev /dev && mount --bind /etc/hosts /proc/uptime && \
                  echo ready && exec sleep 600";
    let run = ["run", "-d", "--name=first", "--ipc=shareable", "-u1000", &mount];
    lab.agent.must(&[&run[..], &loose, &[&image, "unshare", "-rm", "sh", "-c", script]].concat());
    until("the container is ready", || lab.ctl(&["logs", "first"]), |log| log.stdout == "ready\n");
    let read = [("--ipc", "/dev/shm/file"), ("--pid", "/proc/uptime")].map(|(kind, file)| {
        lab.ctl(&["run", "--rm", "-u1000", kind, "container:first", &image, "cat", file]).stdout
    });
    assert_eq!(read, ["", ""]);
    for (cap_flag, code) in [("--cap-drop=SYS_ADMIN", 0), ("--cap-add=SYS_ADMIN", 125)] {
        let other =
            lab.agent.must(&["run", "-d", "--userns=remapped", cap_flag, &image, "sleep", "600"]);
        let pid = format!("--pid=container:{}", other.trim());
        lab.agent.expect_exit(code, &["run", "--rm", &pid, &image, "true"]);
        lab.agent.expect_exit(code, &["run", "--rm", "--userns=remapped", &pid, &image, "true"]);
    }
}

#[test]
fn exec_reads_private_passwd_in_userns() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    lab.agent.must(&[
        "run",
        "-d",
        "--name=web",
        "--userns=remapped",
        &lab.base_image(),
        "sleep",
        "600",
    ]);
    let close = "cd /etc; echo app:x:7:8::/: >passwd; chown 7 passwd; chmod 600 passwd";
    lab.agent.must(&["exec", "web", "sh", "-c", close]);
    assert_eq!(lab.agent.must(&["exec", "-uapp", "web", "id", "-g"]), "8\n");
}
