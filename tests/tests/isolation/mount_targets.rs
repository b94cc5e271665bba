//! An image whose links lie on the way to where something is mounted.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::thread;

use serde_json::json;

use crate::fixture::Lab;

#[test]
fn a_file_is_mounted_over_a_link_to_nothing() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let image = lab.image("resolved", json!({}), |root| {
        for name in ["etc/resolv.conf", "etc/localtime", "data"] {
            symlink("/run/nothing/here", root.join(name)).unwrap();
        }
    });
    let zone = format!("{}:/etc/localtime:ro", lab.agent.file("zone", "the zone\n"));
    let script = "cat /etc/localtime /etc/resolv.conf; test ! -e /run/nothing";
    for users in ["host", "remapped"] {
        let run = ["run", "--rm", "--userns", users, "-v", &zone, &image, "sh", "-c", script];
        let said = lab.agent.must(&run);
        assert!(said.starts_with("the zone\n") && said.contains("nameserver"), "{said}");
    }
    let refused = lab.ctl(&["run", "--rm", "-v", "/data", &image, "true"]);
    assert!(refused.stderr.contains("the link /data leads to nothing"), "{refused:?}");

    let (share, text) = lab.share(&["conf"]);
    fs::copy(lab.flag(), share.join("conf/env")).unwrap();
    symlink(share.join("conf/env"), share.join(".env")).unwrap();
    let cover = ["-v", &format!("{text}:/app:ro"), "-v", "/dev/null:/app/.env"];
    let refused = lab.run(&cover, &["cat", "/app/conf/env"]);
    assert!(refused.stderr.contains("leads to nothing"), "{refused:?}");
}

#[test]
fn no_image_has_its_devices_made_in_a_folder_of_the_hosts() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&[""]);
    let config = json!({"Volumes": {"/dev/pts": {}, "/dev/shm": {}, "/dev/mqueue": {}}});
    let image = lab.image("devices", config, |root| symlink("/dev", root.join("data")).unwrap());
    let refused = lab.ctl(&["run", "--rm", "-v", &format!("{text}:/data"), &image, "true"]);
    assert!(refused.stderr.contains("by the image's links that is /dev"), "{refused:?}");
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
fn no_image_has_a_folder_made_in_what_is_to_be_covered() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&[".git"]);
    let config = json!({"Volumes": {"/a/index.lock": {}}});
    let image = lab.image("locking", config, |root| symlink("/src/.git", root.join("a")).unwrap());
    for cover in [["-v", &format!("{text}/.git:/src/.git:ro")], ["--tmpfs", "/src/.git"]] {
        let run = ["run", "--rm", "-v", &format!("{text}:/src")];
        let refused = lab.ctl(&[&run[..], &cover, &[&image, "true"]].concat());
        assert!(refused.stderr.contains("/src/.git would hide it"), "{refused:?}");
        assert!(!share.join(".git/index.lock").exists());
    }
    // Where a volume first hides the way to the cover.
    let config = json!({"Volumes": {"/y": {}, "/a/index.lock": {}}});
    let image = lab.image("hiding", config, |root| {
        ["real", "z"].iter().for_each(|folder| fs::create_dir(root.join(folder)).unwrap());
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

/// The image's volume comes to the folder's place when that has been moved away, and would get the cover.
#[test]
fn a_folder_that_is_moved_keeps_its_cover_or_is_hidden() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&[".git"]);
    let image = lab.image("moving", json!({"Volumes": {"/a/src": {}}}), |_| {});
    let mounts = ["-v", &format!("{text}:/src"), "-v", &format!("{text}/.git:/src/.git:ro")];
    let scripts = ("mkdir /x; mv /a /b; ln -s /x/.. /a", "touch /x/.git/marker /src/.git/marker");
    let written = |_: &str| share.join(".git/marker").exists().then(String::new);
    assert_eq!(lab.while_moved(&mounts, &image, scripts, ["src", "x"], written), None);
}

#[test]
fn files_are_copied_from_an_ended_container_whose_tmpfs_the_images_links_lead_to() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let image = lab.image("debian", json!({}), |root| {
        ["run/shm", "var", "dev"]
            .iter()
            .for_each(|one| fs::create_dir_all(root.join(one)).unwrap());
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
fn an_image_that_is_called_like_a_folder_of_the_hosts_leads_no_mount_out_of_itself() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let image = lab.image("linking", json!({}), |root| symlink("/tmp", root.join("x")).unwrap());
    lab.agent.must(&["tag", &image, "dev"]);
    let mounts = ["--mount", "type=image,source=dev,target=/m", "-v", "data:/m/x"];
    let refused = lab.run(&mounts, &["true"]);
    assert!(refused.stderr.contains("leads out of that"), "{refused:?}");
}

#[test]
fn what_is_covered_while_a_container_runs_is_so_for_a_copy_afterwards() {
    // Without its defences such a container does not start.
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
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
fn a_file_is_mounted_over_one_of_a_cgroup() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let files = ["/sys/fs/cgroup/memory/cgroup.procs", "/sys/fs/cgroup/cgroup.procs"];
    let target = files.into_iter().find(|file| Path::new(file).exists()).unwrap();
    let mount = format!("{}:{target}:ro", lab.agent.file("other", "other"));
    let read = lab.run(&["-v", &mount], &["cat", target]);
    assert_eq!(read.stdout, "other", "{read:?}");
}

#[test]
fn no_image_has_its_links_walked_without_end() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let volumes: serde_json::Map<_, _> =
        (0..3).map(|one| (format!("/l/{one}"), json!({}))).collect();
    let image = lab.image("maze", json!({"Cmd": ["true"], "Volumes": volumes}), |root| {
        let deep = "a/".repeat(200);
        fs::create_dir_all(root.join(&deep).join("30")).unwrap();
        symlink(format!("{deep}0"), root.join("l")).unwrap();
        for link in 0..30 {
            let target = format!("{}{}", "30/../".repeat(650), link + 1);
            symlink(target, root.join(format!("{deep}{link}"))).unwrap();
        }
    });
    // On a busy host the kernel leaves the first walk to the agent too.
    let mut refused = lab.ctl(&["create", "--name", "maze", &image]);
    if refused.code == 0 {
        refused = lab.ctl(&["cp", "maze:/etc/passwd", "-"]);
    }
    assert!(refused.stderr.contains("take too long to follow"), "{refused:?}");
}

#[test]
fn renames_elsewhere_on_the_host_keep_no_container_from_starting() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let image = lab.image("linked", json!({"Volumes": {"/link/data": {}}}), |root| {
        fs::create_dir_all(root.join("real/data")).unwrap();
        fs::write(root.join("real/data/file"), "filled").unwrap();
        symlink(format!("{}real", "real/../".repeat(300)), root.join("link")).unwrap();
    });
    let one = lab.agent.file("one", "");
    let other = format!("{one}.renamed");
    thread::scope(|scope| {
        let runs = scope.spawn(|| {
            for _ in 0..5 {
                let run = ["run", "--rm", "-w", "/link", &image, "cat", "data/file"];
                assert_eq!(lab.agent.must(&run), "filled");
            }
        });
        while !runs.is_finished() {
            fs::rename(&one, &other).unwrap();
            fs::rename(&other, &one).unwrap();
        }
    });
}

#[test]
fn no_image_keeps_its_files_from_being_copied_by_long_volumes() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let long = format!("/{}", "v".repeat(250)).repeat(14);
    let volumes: serde_json::Map<_, _> =
        (0..40).map(|one| (format!("{long}/{one}"), json!({}))).collect();
    let image = lab.image("long", json!({"Cmd": ["true"], "Volumes": volumes}), |_| {});
    lab.agent.must(&["create", "--name", "long", &image]);
    assert!(lab.agent.must(&["cp", "long:/etc/passwd", "-"]).contains("root:"));
}
