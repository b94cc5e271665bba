//! Containers that share a volume, of which one changes it while the other is set up; and images that fill a folder of the
//! host's.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use shoal_tests::for_containers;

use crate::fixture::Lab;
use crate::local_users::NOBODY;

/// Folders of an image's that are copied into a volume: each is one chance.
const FOLDERS: usize = 1000;

/// CVE-2021-30465: a new volume is filled from the image while another container puts links in it.
#[test]
fn a_volume_is_filled_within_itself() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("many", json!({"Cmd": ["true"]}), |root| {
        for number in 0..FOLDERS {
            let folder = root.join(format!("data/{number}"));
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("marker"), "").unwrap();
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
        assert!(round < 500, "the attacker has come to {swaps} swaps only");
    }
    eprintln!("{swaps} swaps");
    lab.tried("CVE-2021-30465 by copy-up", got);
    lab.judge();
}

/// CVE-2021-30465, CVE-2024-45310: the place of a mount lies in the volume and is made while it changes.
#[test]
fn a_mounts_place_is_made_within_the_container() {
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
    lab.tried("CVE-2024-45310 by a mount's place", got);
    lab.judge();
}

/// An empty volume gets what the image has at its place. Where that is a folder of the host's, every login comes to it.
#[test]
fn an_image_raises_nobody_by_a_folder_of_the_hosts() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("filler", json!({"Cmd": ["true"]}), |root| {
        let data = root.join("data");
        fs::create_dir(&data).unwrap();
        fs::copy(for_containers("attacker"), data.join("raise")).unwrap();
        fs::set_permissions(data.join("raise"), PermissionsExt::from_mode(0o4755)).unwrap();
        let mut device = Command::new("mknod");
        device.args(["-m", "666"]).arg(data.join("device")).args(["c", "1", "5"]);
        assert!(device.status().unwrap().success());
    });
    let open = |path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    open(lab.agent.dir(), 0o755);
    open(&lab.host(), 0o700);
    // A volume of that name, made of a folder of that name.
    let volume = |name: &str, options: &str| -> PathBuf {
        let folder = lab.agent.dir().join(name);
        fs::create_dir(&folder).unwrap();
        let options = [format!("o={options}"), format!("device={}", folder.display())];
        let create = ["volume", "create", "--opt", "type=none", "--opt", &options[0]];
        lab.agent.must(&[&create[..], &["--opt", &options[1], name]].concat());
        folder
    };

    let shown = volume("shown", "bind");
    lab.agent.must(&["run", "--rm", "-v", "shown:/data:ro", &image]);
    let program = shown.join("raise");
    assert!(program.exists(), "it gets what the image has");
    let as_nobody = |args: &[&str]| {
        let output = Command::new(&program).args(args).uid(NOBODY).gid(NOBODY).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    as_nobody(&["write", &lab.on_host("marker")]);
    lab.tried("a set-user-id program in a host's folder", lab.marker("marker"));
    let device = as_nobody(&["reach", shown.join("device").to_str().unwrap()]);
    lab.tried("a device in a host's folder", (!device.is_empty()).then_some(device));

    let closed = volume("closed", "bind,ro");
    let mount = ["-v", "closed:/data"];
    lab.run(&mount, &["touch", "/data/written"]);
    lab.ctl(&[&["create", "--name", "still"], &mount[..], &[&image]].concat());
    lab.ctl(&["cp", &lab.agent.file("copied", ""), "still:/data/copied"]);
    let found = fs::read_dir(&closed).unwrap().map(|entry| entry.unwrap().file_name());
    let found: Vec<_> = found.collect();
    let got = (!found.is_empty()).then(|| format!("{found:?}"));
    lab.tried("writing to a host's folder that may only be read", got);
    lab.judge();
}

/// The image's links change what a mount's path means once it is mounted: one that protects a part of it would land
/// elsewhere.
#[test]
fn a_mount_within_another_is_there_or_nowhere() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("nest", json!({"Cmd": ["true"]}), |root| {
        ["real", "run"].iter().for_each(|folder| fs::create_dir_all(root.join(folder)).unwrap());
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
    // There the image's links mean the host's files.
    if lab.is_weakened() {
        return;
    }
    assert!(refused.stderr.contains("/src does not lead to what is mounted"), "{refused:?}");
    let refused = lab.ctl(&["run", "--rm", "--tmpfs", "/top", &image]);
    assert!(refused.stderr.contains("the root itself"), "{refused:?}");
    // Links alone are no reason.
    lab.agent.must(&["run", "--rm", "-v", &outer, &image, "ls", "/real/kept"]);
    let twice = ["-v", "one:/again", "-v", "one:/run", "--tmpfs", "/again/in"];
    lab.agent.must(&[&["run", "--rm"], &twice[..], &[&image]].concat());
}

/// The image's link has a file of the host's mounted at /etc/passwd, which is read with all rights.
#[test]
fn users_come_from_no_file_that_a_link_has_put_there() {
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
    let home = |place| lab.agent.must(&["run", "--rm", "-v", &format!("{file}:{place}"), &image]);
    assert_ne!(home("/bin/settings").trim(), "/secret");
    assert_eq!(home("/etc/passwd").trim(), "/secret");
}

/// CVE-2017-1002101: one mount's source lies in another's, where the container puts a link for its next start.
#[test]
fn a_source_within_a_writable_one_stays_there() {
    let Some(lab) = Lab::open() else { return };
    let share = lab.agent.dir().join("share");
    fs::create_dir_all(share.join("conf")).unwrap();
    let [outer, inner] =
        [":/share", "/conf:/conf"].map(|rest| format!("{}{rest}", share.display()));
    let mounts = ["-v", &outer, "-v", &inner];
    let swap = format!("mv /share/conf /share/old && ln -s {} /share/conf", lab.host().display());
    assert_eq!(lab.run(&mounts, &["sh", "-c", &swap]).code, 0);
    let refused = lab.run(&mounts, &["touch", "/conf/marker"]);
    lab.tried("CVE-2017-1002101", lab.marker("marker"));
    assert!(lab.is_weakened() || refused.stderr.contains("leads out of"), "{refused:?}");
    lab.judge();
}

/// The link stays within the folder, and leads to the part of it that the container may only read.
#[test]
fn a_source_within_a_writable_one_leads_to_no_guarded_part() {
    let Some(lab) = Lab::open() else { return };
    for folder in ["kept", "cache"] {
        fs::create_dir(lab.host().join(folder)).unwrap();
    }
    let [outer, kept, cache] = [":/src", "/kept:/src/kept:ro", "/cache:/cache"]
        .map(|rest| format!("{}{rest}", lab.host().display()));
    let mounts = ["-v", &outer, "-v", &kept, "-v", &cache];
    assert_eq!(lab.run(&mounts, &["sh", "-c", "rmdir /src/cache; ln -s kept /src/cache"]).code, 0);
    lab.run(&mounts, &["touch", "/cache/marker"]);
    lab.tried("a link to a part that may only be read", lab.marker("kept/marker"));
    // In a folder of which nothing was ever kept from a container, it is a link like any other.
    let (share, text) = lab.share(&["kept"]);
    std::os::unix::fs::symlink("kept", share.join("cache")).unwrap();
    let (outer, cache) = (format!("-v{text}:/src"), format!("-v{text}/cache:/cache"));
    assert_eq!(lab.run(&[&outer, &cache], &["true"]).code, 0);
    lab.judge();
}

/// The way to a mount leads through a shared volume, where another container changes it between two mounts.
#[test]
fn a_mount_within_another_is_there_whatever_becomes_of_the_way() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("nest", json!({"Cmd": ["true"]}), |root| {
        ["a", "b/kept"].iter().for_each(|folder| fs::create_dir_all(root.join(folder)).unwrap());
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
fn no_device_is_made_in_a_hosts_folder_that_a_link_has_put_at_dev() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("devices", json!({"Cmd": ["true"]}), |root| {
        std::os::unix::fs::symlink("/dev", root.join("data")).unwrap();
    });
    let folder = format!("{}:/data", lab.host().display());
    lab.ctl(&["run", "--rm", "--userns", "remapped", "-v", &folder, &image]);
    assert_eq!(lab.marker("null"), None);
}

/// Has `/site/run`, which leads to `/run`, and `/www`, which leads to `/site`.
fn linked_image(lab: &Lab) -> String {
    lab.image("linked", serde_json::json!({}), |root| {
        for folder in ["site/real", "srv", "run"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("../run", root.join("site/run")).unwrap();
        std::os::unix::fs::symlink("site", root.join("www")).unwrap();
    })
}

/// As another container that has the volume `site`.
fn link_in_site(lab: &Lab, name: &str, target: &str) {
    let link = ["ln", "-sfn", target, &format!("/site/{name}")];
    assert_eq!(lab.run(&["-v", "site:/site"], &link).code, 0);
}

#[test]
fn a_mount_follows_links_that_stay_in_a_volume_and_those_of_the_image() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let image = linked_image(&lab);
    let flag = |at: &str| format!("{}:{at}:ro", lab.flag());
    let is_at = |at: &str, place: &str| {
        let run = ["run", "--rm", "-v", "site:/site", "-v", &flag(at), &image, "cat", place];
        lab.flag_in(&lab.ctl(&run).stdout).is_some()
    };
    assert!(is_at("/site/run/key", "/run/key"), "by the image's own link");
    link_in_site(&lab, "run", "/run");
    assert!(is_at("/site/run/key", "/run/key"), "in other words");
    for target in ["real", "/site/real", "../site/real", "/www/real"] {
        link_in_site(&lab, "keys", target);
        assert!(is_at("/site/keys/key", "/site/real/key"), "{target}");
    }
    let hiding = ["run", "--rm", "-v", &flag("/run/key"), "-v", "other:/site/run", &image, "true"];
    assert!(lab.ctl(&hiding).stderr.contains("would hide what is mounted at /run/key"));
}

#[test]
fn who_shares_a_volume_sends_no_mount_in_it_elsewhere() {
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
    lab.tried("a shared volume's link in a mount's place", got);
    link_in_site(&lab, "keys", "../srv");
    lab.tried("such a link in a place that is spelled otherwise", read("/www/keys/key"));
    let made = run(&["--device", "/dev/zero:/site/keys/zero"], &["ls", "/srv"]);
    lab.tried("such a link in a device's place", made.contains("zero").then_some(made));
    link_in_site(&lab, "keys", "real");
    let beside = ["--tmpfs", "/site/real", "-v", &flag("/site/keys/key")];
    let served = run(&beside, &["cat", "/site/real/key"]);
    lab.tried("such a link to another mount in the volume", lab.flag_in(&served));
    lab.judge();
}

#[test]
fn who_shares_a_volume_sends_no_copy_elsewhere() {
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
    lab.tried("cp out by a shared volume's link", lab.flag_in(&read.stdout));
    lab.ctl(&["cp", &file, "box:/site/uploads"]);
    let found = lab.agent.must(&["exec", "box", "ls", "/srv"]);
    lab.tried("cp in by a shared volume's link", found.contains("planted").then_some(found));

    let inner = format!("{}:/site/real/key:ro", lab.flag());
    let run =
        ["run", "-d", "--name", "nest", "-v", "site:/site", "-v", &inner, "--tmpfs", "/site/own"];
    lab.agent.must(&[&run[..], &[&image, "sleep", "1000"]].concat());
    link_in_site(&lab, "uploads", ".");
    let read = lab.ctl(&["cp", "nest:/site/uploads/.", "-"]);
    lab.tried("cp out by a link to all of the volume", lab.flag_in(&read.stdout));
    let backup = lab.agent.dir().join("backup");
    fs::create_dir_all(backup.join("own/planted")).unwrap();
    lab.ctl(&["cp", &format!("{}/.", backup.display()), "nest:/site/uploads"]);
    let found = lab.agent.must(&["exec", "nest", "ls", "/site/own"]);
    lab.tried("cp in by a link to all of the volume", found.contains("planted").then_some(found));
    lab.judge();
}
