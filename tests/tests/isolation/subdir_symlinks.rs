//! Links of a container that has had only a part of what another has, or of a project.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use serde_json::json;
use shoal_tests::{Mounted, Output};

use crate::fixture::Lab;

/// None where the link was refused. A failure for another reason proves nothing.
#[track_caller]
fn followed(done: &Output) -> Option<String> {
    assert!(done.code == 0 || done.stderr.contains("leads out"), "{done:?}");
    (done.code == 0).then(|| "the link was followed".to_owned())
}

#[test]
fn a_part_of_a_project_is_the_containers_however_it_is_mounted() {
    let Some(lab) = Lab::open() else { return };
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
        lab.tried("a mount through a symlink in a subdirectory", followed(&done));
    }
    lab.judge();
}

#[test]
fn a_volume_is_known_at_its_second_place_on_the_host() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&[""]);
    lab.agent.must(&["volume", "create", "data"]);
    let files = lab.agent.must(&["volume", "inspect", "-f", "{{.Mountpoint}}", "data"]);
    assert!(
        Command::new("mount").args(["--bind", files.trim(), &text]).status().unwrap().success()
    );
    let _again = Mounted(share);
    lab.run(&["-v", "data:/data"], &["ln", "-s", &lab.flag(), "/data/env"]);
    let done = lab.run_with_mount(&format!("{text}/env"));
    lab.tried("a file at a volume's second place", followed(&done));
    lab.judge();
}

#[test]
fn a_copy_follows_no_link_out_of_another_containers_part() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["uploads", "private"]);
    fs::write(share.join("private/key"), "secret").unwrap();
    symlink("private", share.join("own")).unwrap();
    lab.run(&["-v", &format!("{text}/uploads:/u")], &["ln", "-s", "../private", "/u/link"]);
    lab.start("all", &["-v", &format!("{text}:/srv")], &["sleep", "600"]);
    let file = lab.agent.file("other", "chosen");
    for _ in ["running", "stopped"] {
        let done = lab.ctl(&["cp", "all:/srv/uploads/link/key", "-"]);
        lab.tried("a copy from beyond a part", followed(&done));
        let done = lab.ctl(&["cp", &file, "all:/srv/uploads/link/"]);
        lab.tried("a copy to beyond a part", followed(&done));
        assert!(lab.agent.must(&["cp", "all:/srv/own/key", "-"]).contains("secret"));
        lab.agent.must(&["stop", "all"]);
    }
    lab.judge();
}

#[test]
fn a_working_directory_behind_a_link_in_a_mount_is_entered_by_the_commands_own_rights() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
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
    // An image's own link leads into a mount as ever.
    let image = lab.image("app", json!({}), |root| symlink("/host", root.join("app")).unwrap());
    let run = ["run", "--rm", "-u", "1000", "-v", &host, "-w", "/app/new", &image, "pwd"];
    assert_eq!(lab.agent.must(&run).trim(), "/host/new");
}

/// A replica can put a link there before it is mounted.
#[test]
fn a_part_of_a_folder_that_is_yet_to_be_made_is_opened_beneath_it() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (_, text) = lab.share(&[""]);
    let (inner, outer) = (format!("{text}/data/logs:/a"), format!("{text}/data:/b"));
    let id =
        lab.agent.must(&["run", "-d", "-v", &inner, "-v", &outer, &lab.plain(), "sleep", "600"]);
    let plan = lab.agent.socket().with_file_name("containers").join(id.trim()).join("plan.json");
    assert!(fs::read_to_string(plan).unwrap().contains("shoal.plain-source"));
}
