//! Attacks with image symlinks in the target path of a mount.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::thread;

use serde_json::json;

use super::fixture::Lab;

#[test]
fn mounts_file_over_dangling_symlink() {
    let Some(lab) = Lab::strict().filter(Lab::has_defenses) else { return };
    let image = lab.image("resolved", json!({}), |root| {
        for name in ["etc/resolv.conf", "etc/localtime", "data"] {
            symlink("/run/nothing/here", root.join(name)).unwrap();
        }
    });
    let zone = format!("{}:/etc/localtime:ro", lab.agent.file("zone", "the zone\n"));
    let script = "cat /etc/localtime /etc/resolv.conf; test ! -e /run/nothing";
    for users in ["host", "remapped"] {
        let run = ["run", "--rm", "--userns", users, "-v", &zone, &image, "sh", "-c", script];
        let output = lab.agent.must(&run);
        assert!(output.starts_with("the zone\n") && output.contains("nameserver"), "{output}");
    }
    let refused = lab.ctl(&["run", "--rm", "-v", "/data", &image, "true"]);
    assert!(refused.stderr.contains("symlink /data is dangling"), "{refused:?}");

    let (share, text) = lab.share(&["conf"]);
    fs::copy(lab.flag(), share.join("conf/env")).unwrap();
    symlink(share.join("conf/env"), share.join(".env")).unwrap();
    let cover = ["-v", &format!("{text}:/app:ro"), "-v", "/dev/null:/app/.env"];
    let refused = lab.run(&cover, &["cat", "/app/conf/env"]);
    assert!(refused.stderr.contains("is dangling"), "{refused:?}");
}

#[test]
fn image_cannot_create_devices_in_host_directory() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&[""]);
    let config = json!({"Volumes": {"/dev/pts": {}, "/dev/shm": {}, "/dev/mqueue": {}}});
    let image = lab.image("devices", config, |root| symlink("/dev", root.join("data")).unwrap());
    let refused = lab.ctl(&["run", "--rm", "-v", &format!("{text}:/data"), &image, "true"]);
    assert!(refused.stderr.contains("the target resolves to /dev"), "{refused:?}");
    let image = lab.image("device", json!({"Volumes": {"/dev": {}}}), |root| {
        fs::create_dir_all(root.join("dev")).unwrap();
        symlink("/data", root.join("dev/net")).unwrap();
    });
    let run = ["run", "--rm", "--device", "/dev/zero:/dev/net/tun", "-v"];
    let refused = lab.ctl(&[&run[..], &[&format!("{text}:/data"), &image, "true"]].concat());
    assert!(refused.stderr.contains("leads out"), "{refused:?}");
    assert_eq!(fs::read_dir(share).unwrap().count(), 0);
}

#[test]
fn image_cannot_create_directory_in_masked_path() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&[".git"]);
    let config = json!({"Volumes": {"/a/index.lock": {}}});
    let image = lab.image("locking", config, |root| symlink("/src/.git", root.join("a")).unwrap());
    for cover in [["-v", &format!("{text}/.git:/src/.git:ro")], ["--tmpfs", "/src/.git"]] {
        let run = ["run", "--rm", "-v", &format!("{text}:/src")];
        let refused = lab.ctl(&[&run[..], &cover, &[&image, "true"]].concat());
        assert!(refused.stderr.contains("/src/.git would hide it"), "{refused:?}");
        assert!(!share.join(".git/index.lock").exists());
    }
    // Here a volume first hides the symlink path to the masking mount.
    let config = json!({"Volumes": {"/y": {}, "/a/index.lock": {}}});
    let image = lab.image("hiding", config, |root| {
        ["real", "z"].iter().for_each(|dir| fs::create_dir(root.join(dir)).unwrap());
        for (link, target) in
            [("z/l", "/real"), ("src", "/z/l"), ("y", "/no/../z"), ("a", "/real/.git")]
        {
            symlink(target, root.join(link)).unwrap();
        }
    });
    let mounts = ["-v", &format!("{text}:/src"), "--tmpfs", "/src/.git"];
    assert_ne!(lab.ctl(&[&["run", "--rm"][..], &mounts, &[&image, "true"]].concat()).code, 0);
    assert!(!share.join(".git/index.lock").exists());
}

/// Once the directory has been moved, the image's volume takes its place and would receive the
/// read-only mount instead.
#[test]
fn moved_directory_stays_protected_or_hidden() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&[".git"]);
    let image = lab.image("moving", json!({"Volumes": {"/a/src": {}}}), |_| {});
    let mounts = ["-v", &format!("{text}:/src"), "-v", &format!("{text}/.git:/src/.git:ro")];
    let scripts = ("mkdir /x; mv /a /b; ln -s /x/.. /a", "touch /x/.git/marker /src/.git/marker");
    let written = |_: &str| share.join(".git/marker").exists().then(String::new);
    assert_eq!(lab.race_overlay_rename(&mounts, &image, scripts, ["src", "x"], written), None);
}

#[test]
fn copies_from_stopped_container_with_symlinked_tmpfs() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let image = lab.image("debian", json!({}), |root| {
        ["run/shm", "var", "dev"]
            .iter()
            .for_each(|dir| fs::create_dir_all(root.join(dir)).unwrap());
        symlink("/run", root.join("var/run")).unwrap();
        symlink("/run/shm", root.join("dev/shm")).unwrap();
    });
    for mounts in [
        "--tmpfs /run -v /var/run/app -v /var/run/app/sub",
        "-v /var --tmpfs /var/run -v /var/run/x",
        "--tmpfs /dev/shm",
    ] {
        let mounts: Vec<&str> = mounts.split(' ').collect();
        lab.agent
            .must(&[&["run", "--name", "ended"][..], &mounts, &[&image, "touch", "/out"]].concat());
        lab.agent.must(&["cp", "ended:/out", "-"]);
        lab.agent.must(&["rm", "-v", "ended"]);
    }
}

#[test]
fn image_named_like_host_directory_is_not_trusted() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let image = lab.image("linking", json!({}), |root| symlink("/tmp", root.join("x")).unwrap());
    lab.agent.must(&["tag", &image, "dev"]);
    let mounts = ["--mount", "type=image,source=dev,target=/m", "-v", "data:/m/x"];
    let refused = lab.run(&mounts, &["true"]);
    assert!(refused.stderr.contains("leads out of that"), "{refused:?}");
}

#[test]
fn masked_paths_stay_masked_when_copying_from_stopped_container() {
    // This container cannot start when the defenses are disabled.
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["app/private", "backup"]);
    for file in ["app/.env", "app/private/key"] {
        fs::copy(lab.flag(), share.join(file)).unwrap();
    }
    fs::write(share.join("backup/.env"), "changed").unwrap();
    let image = lab.image("linked", json!({}), |root| symlink("/app", root.join("data")).unwrap());
    lab.agent.must(&["config", "create", "cover", &lab.agent.file("cover", "harmless")]);
    let bind = format!("--mount=type=bind,src={text}/app,dst=/app");
    let covers = ["--config=source=cover,target=/app/.env", "--mount=type=tmpfs,dst=/data/private"];
    let create = ["service", "create", "-d", "--name", "w", "--replicas", "0", &bind];
    lab.agent.must(&[&create[..], &covers, &[&image, "true"]].concat());
    lab.agent.must(&["run", "--name", "a", "--like", "w", "true"]);
    for path in ["a:/app", "a:/data/.env", "a:/app/private/key"] {
        assert_eq!(lab.flag_in(&lab.ctl(&["cp", "-L", path, "-"]).stdout), None, "{path}");
    }
    lab.ctl(&["cp", &format!("{text}/backup/."), "a:/data"]);
    assert!(lab.flag_in(&fs::read_to_string(share.join("app/.env")).unwrap()).is_some());
}

#[test]
fn mounts_file_over_cgroup_file() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let files = ["/sys/fs/cgroup/memory/cgroup.procs", "/sys/fs/cgroup/cgroup.procs"];
    let target = files.into_iter().find(|file| Path::new(file).exists()).unwrap();
    let mount = format!("{}:{target}:ro", lab.agent.file("other", "other"));
    let read = lab.run(&["-v", &mount], &["cat", target]);
    assert_eq!(read.stdout, "other", "{read:?}");
}

#[test]
fn image_symlink_resolution_is_bounded() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let volumes: serde_json::Map<_, _> =
        (0..3).map(|index| (format!("/l/{index}"), json!({}))).collect();
    let image = lab.image("maze", json!({"Cmd": ["true"], "Volumes": volumes}), |root| {
        let deep = "a/".repeat(200);
        fs::create_dir_all(root.join(&deep).join("30")).unwrap();
        symlink(format!("{deep}0"), root.join("l")).unwrap();
        for link in 0..30 {
            let target = format!("{}{}", "30/../".repeat(650), link + 1);
            symlink(target, root.join(format!("{deep}{link}"))).unwrap();
        }
    });
    // On a busy host, openat2 can return EAGAIN, so the agent's own resolver may already fail at
    // creation.
    let mut refused = lab.ctl(&["create", "--name", "maze", &image]);
    if refused.code == 0 {
        refused = lab.ctl(&["cp", "maze:/etc/passwd", "-"]);
    }
    // On a busy host, the user-space resolver reaches its own limit first.
    let messages =
        ["take too long to resolve", "too many path components after resolving symlinks"];
    assert!(messages.iter().any(|message| refused.stderr.contains(*message)), "{refused:?}");
}

#[test]
fn unrelated_host_renames_do_not_block_start() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let image = lab.image("linked", json!({"Volumes": {"/link/data": {}}}), |root| {
        fs::create_dir_all(root.join("real/data")).unwrap();
        fs::write(root.join("real/data/file"), "filled").unwrap();
        symlink(format!("{}real", "real/../".repeat(300)), root.join("link")).unwrap();
    });
    let original = lab.agent.file("one", "");
    let renamed = format!("{original}.renamed");
    thread::scope(|scope| {
        let runs = scope.spawn(|| {
            for _ in 0..5 {
                let run = ["run", "--rm", "-w", "/link", &image, "cat", "data/file"];
                assert_eq!(lab.agent.must(&run), "filled");
            }
        });
        while !runs.is_finished() {
            fs::rename(&original, &renamed).unwrap();
            fs::rename(&renamed, &original).unwrap();
        }
    });
}

#[test]
fn long_volume_paths_do_not_prevent_copy() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let long = format!("/{}", "v".repeat(250)).repeat(14);
    let volumes: serde_json::Map<_, _> =
        (0..40).map(|index| (format!("{long}/{index}"), json!({}))).collect();
    let image = lab.image("long", json!({"Cmd": ["true"], "Volumes": volumes}), |_| {});
    lab.agent.must(&["create", "--name", "long", &image]);
    assert!(lab.agent.must(&["cp", "long:/etc/passwd", "-"]).contains("root:"));
}
