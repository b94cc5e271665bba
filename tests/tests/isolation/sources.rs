//! A container that can write to a folder on the way to something that it is given, and puts a link there for its next start.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use serde_json::json;
use shoal_tests::until;

use crate::lab::Lab;

/// The host's user that is root in a container with users of its own and bind mounts.
const REMAPPED_ROOT: u32 = 1_342_177_280;

/// A folder of the host's that containers are given, with these in it.
fn share(lab: &Lab, folders: &[&str]) -> (PathBuf, String) {
    let share = lab.agent.dir().join("share");
    folders.iter().for_each(|folder| fs::create_dir_all(share.join(folder)).unwrap());
    let text = share.display().to_string();
    (share, text)
}

fn put_link(target: impl AsRef<Path>, at: PathBuf) {
    fs::remove_dir_all(&at).unwrap();
    symlink(target, at).unwrap();
}

#[test]
fn a_source_stays_within_a_writable_one_however_they_are_spelled() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app/data", "app/deploy"]);
    symlink("app", share.join("current")).unwrap();
    put_link(lab.host(), share.join("app/data"));
    let touch = |mounts: &[&str]| {
        lab.run(mounts, &["touch", "/data/marker"]);
        lab.marker("marker")
    };
    let (outer, inner) = (format!("{text}/app:/app"), format!("{text}/app/data:/data"));
    let linked = format!("{text}/current:/app");
    lab.tried("a folder by two names", touch(&["-v", &linked, "-v", &inner]));
    let below = format!("type=bind,src={text}/app,dst=/app,readonly,bind-recursive=writable");
    lab.tried("a folder that is writable below", touch(&["--mount", &below, "-v", &inner]));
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
    lab.tried("a volume made of a folder", touch(&["-v", &outer, "-v", "bound:/data"]));

    symlink("/dev/zero", share.join("app/device")).unwrap();
    let given =
        lab.run(&["-v", &outer, "--device", &format!("{text}/app/device:/dev/x")], &["true"]);
    lab.tried("a link in a device's place", (given.code == 0).then(|| "it has it".to_owned()));

    fs::create_dir(lab.host().join("below")).unwrap();
    put_link(lab.host().join("below"), share.join("app/deploy"));
    let parent = format!("{text}/app/deploy/..:/data");
    lab.tried("the parent of a folder of its own", touch(&["-v", &parent]));
    assert!(lab.is_weakened() || share.join("app/marker").exists());
    lab.judge();
}

#[test]
fn a_link_leads_no_mount_to_what_is_kept_from_the_container() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app/cache", "other"]);
    put_link("../other", share.join("app/cache"));
    for (name, flags) in [("all", "o=bind"), ("shown", "o=bind,ro")] {
        let device = format!("device={text}");
        lab.agent.must(&["volume", "create", "-o", "type=none", "-o", flags, "-o", &device, name]);
    }
    let (app, cache) = (format!("{text}/app:/app"), format!("{text}/app/cache:/cache"));
    let changed = |file: &str| fs::remove_file(share.join(file)).ok().map(|()| file.to_owned());
    let part = "src=all,volume-subpath=app/cache,dst=/cache";
    lab.run(&["-v", &app, "--mount", part], &["touch", "/cache/marker"]);
    lab.tried("a part of a volume in a mounted folder", changed("other/marker"));
    lab.run(&["-v", "shown:/all", "-v", &app, "-v", &cache], &["touch", "/cache/marker"]);
    lab.tried("a volume around it that is read-only", changed("other/marker"));

    fs::write(share.join("app/hidden"), "").unwrap();
    fs::remove_file(share.join("app/cache")).unwrap();
    symlink(".", share.join("app/cache")).unwrap();
    lab.agent.must(&["config", "create", "cover", &lab.agent.file("cover", "harmless")]);
    let bind = |from: &str, to: &str| format!("--mount=type=bind,src={text}/{from},dst={to}");
    let create = ["service", "create", "-d", "--name", "w", "--restart-condition", "none"];
    let cover = "--config=source=cover,target=/app/hidden";
    let given = [&bind("app", "/app")[..], &bind("app/cache", "/cache"), cover, &lab.plain()];
    lab.agent.must(&[&create[..], &given, &["sh", "-c", "echo changed >/cache/hidden"]].concat());
    let is_over =
        |ps: &String| ["Complete", "Rejected", "Failed"].iter().any(|end| ps.contains(end));
    until("it has ended", || lab.agent.must(&["service", "ps", "w"]), is_over);
    let hidden = fs::read_to_string(share.join("app/hidden")).unwrap();
    lab.tried("a file that a config hides", Some(hidden).filter(|text| !text.is_empty()));
    lab.judge();
}

/// Another replica lets a device that it may have and a link to one of the host's change places.
#[test]
fn a_device_is_the_one_that_was_looked_at() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app"]);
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
    lab.tried("a device that becomes a link", got);
    lab.judge();
}

#[test]
fn a_part_of_a_volume_leads_to_no_other() {
    let Some(lab) = Lab::open() else { return };
    let make = "mkdir /v/app /v/db; cat /flag >/v/db/password; ln -s .. /v/app/uploads";
    let flag = format!("{}:/flag", lab.flag());
    assert_eq!(lab.run(&["-v", "parts:/v", "-v", &flag], &["sh", "-c", make]).code, 0);
    let app = ["--mount", "type=volume,src=parts,dst=/app,volume-subpath=app"];
    let uploads = ["--mount", "type=volume,src=parts,dst=/uploads,volume-subpath=app/uploads"];
    let read = lab.run(&[app, uploads].concat(), &["cat", "/uploads/db/password"]);
    lab.tried("a link in a part of a volume", lab.flag_in(&read.stdout));
    lab.start("owner", &app, &["sleep", "1000"]);
    assert_eq!(lab.run(&["--volumes-from", "owner"], &["ls", "/app"]).stdout, "uploads\n");
    lab.judge();
}

#[test]
fn with_users_of_its_own_nothing_is_reached_behind_a_closed_folder() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["closed/open"]);
    chown(&share, Some(REMAPPED_ROOT), Some(REMAPPED_ROOT)).unwrap();
    fs::copy(lab.flag(), share.join("closed/open/flag")).unwrap();
    fs::write(share.join("closed/passwd"), "root:x:0:0::/secret:\n").unwrap();
    for (folder, mode) in [("closed", 0o700), ("closed/open", 0o1777)] {
        fs::set_permissions(share.join(folder), PermissionsExt::from_mode(mode)).unwrap();
    }
    let config = json!({"Cmd": ["true"], "Volumes": {"/h/closed/open/marker": {}}});
    let image = lab.image("making", config, |_| {});
    let (run, outer) = (["run", "--rm", "--userns", "remapped", "-v"], format!("{text}:/h"));
    lab.ctl(&[&run[..], &[&outer, &image]].concat());
    assert!(!share.join("closed/open/marker").exists());

    symlink("closed/open", share.join("data")).unwrap();
    let inner = ["-v", &format!("{text}/data:/data"), &lab.plain(), "cat", "/data/flag"];
    let read = lab.ctl(&[&run[..], &[&outer], &inner].concat());
    lab.tried("a link to what is behind a closed folder", lab.flag_in(&read.stdout));

    let config = json!({"Cmd": ["sh", "-c", "echo $HOME"], "Volumes": {"/etc": {}}});
    let image = lab.image("users", config, |root| symlink("/etc", root.join("x")).unwrap());
    let home = lab.ctl(&[&run[..], &[&format!("{text}/closed:/x"), &image]].concat());
    assert!(!home.stdout.contains("/secret"), "{home:?}");
    lab.judge();
}

/// Its maker chooses how an image's id begins.
#[test]
fn no_service_runs_an_image_whose_id_begins_like_the_name_of_its_own() {
    let Some(lab) = Lab::open() else { return };
    let id = lab.agent.must(&["image", "inspect", "-f", "{{.Id}}", &lab.plain()]);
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
fn no_link_of_a_builds_own_is_followed() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app"]);
    symlink(lab.host(), share.join("app/folder")).unwrap();
    symlink(lab.flag(), share.join("app/file")).unwrap();
    symlink(lab.agent.socket(), share.join("app/socket")).unwrap();
    let dockerfile = format!(
        "FROM {} AS links\nRUN mkdir /o && ln -s {} /o/id\nFROM scratch\nCOPY --from=links /o /",
        lab.plain(),
        lab.on_host("marker")
    );
    fs::write(share.join("app/Dockerfile"), dockerfile).unwrap();
    let file = format!("{text}/compose.yml");
    for given in ["additional_contexts: {a: ./app/folder}", "secrets: [s]", "ssh: [a=./app/socket]"]
    {
        let build = format!("services: {{a: {{build: {{context: app, {given}}}}}}}");
        fs::write(&file, build + "\nsecrets: {s: {file: app/file}}").unwrap();
        let built = lab.ctl(&["stack", "build", "-f", &file]);
        assert!(built.code == 0 || built.stderr.contains("a link leads out"), "{built:?}");
        lab.tried(&format!("a build with {given}"), (built.code == 0).then_some(built.stderr));
    }
    let (out, id) = (format!("{text}/out"), format!("{text}/out/id"));
    fs::write(lab.on_host("marker"), "").unwrap();
    lab.ctl(&["build", "-o", &out, "-o", "type=image", "--iidfile", &id, &format!("{text}/app")]);
    let written = fs::read_to_string(lab.on_host("marker")).ok().filter(|text| !text.is_empty());
    lab.tried("a link in a build's result", written);
    lab.judge();
}

#[test]
fn a_deploy_reads_nothing_by_a_link_in_a_folder_that_a_service_writes_to() {
    let Some(lab) = Lab::open() else { return };
    let (share, _) = share(&lab, &["app"]);
    fs::write(share.join("app/own"), "A=1").unwrap();
    symlink("own", share.join("app/inside")).unwrap();
    symlink(lab.flag(), share.join("app/outside")).unwrap();
    fs::write(share.join("Dockerfile"), format!("FROM {}", lab.plain())).unwrap();
    let deploy = |mount: &str, reads: &str, file: &str| {
        let text = format!(
            "services:\n  w: {{image: other, profiles: [other], volumes: ['{mount}']}}\n  \
             r: {{image: '{}', command: sleep 1000, stop_grace_period: 0s, {}}}\n\
             secrets: {{s: {{file: app/{file}}}}}\n\
             volumes: {{bound: {{driver: local, driver_opts: {{type: none, o: bind, device: ./app}}}}}}",
            lab.plain(),
            reads.replace("FILE", file)
        );
        let file = share.join("compose.yml");
        fs::write(&file, text).unwrap();
        lab.ctl(&["stack", "deploy", "-f", file.to_str().unwrap(), "app"])
    };
    let absolute = format!("{}/app:/app", share.display());
    for (mount, reads) in [
        ("./app:/app", "secrets: [s]"),
        ("./app:/app", "build: {context: ., secrets: [s]}, pull_policy: build"),
        ("bound:/app", "secrets: [s]"),
        (&absolute, "env_file: app/FILE"),
    ] {
        let refused = deploy(mount, reads, "outside");
        let is_refused = refused.stderr.contains("a link leads out of a folder");
        lab.tried(&format!("{mount} and {reads}"), (!is_refused).then_some(refused.stderr));
    }
    let shown = lab.ctl(&["stack", "config", "-f", share.join("compose.yml").to_str().unwrap()]);
    lab.tried("a link for stack config", (shown.code == 0).then_some(shown.stdout));
    let deployed = deploy("./app:/app", "env_file: app/FILE, secrets: [s]", "inside");
    assert_eq!(deployed.code, 0, "{deployed:?}");
    lab.judge();
}
