//! A container that can write to a folder on the way to something that it is given, and puts a link there for its next start.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use shoal_tests::{Mounted, Output, until};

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

/// All that a command has said, unless that is the refusal of a link.
fn unrefused(done: Output) -> Option<String> {
    let is_refused = done.code != 0 && done.stderr.contains("a link leads out");
    (!is_refused).then(|| format!("{done:?}"))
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
    symlink("closed/passwd", share.join("passwd")).unwrap();
    let home = lab.ctl(&[&run[..], &[&format!("{text}:/x"), &image]].concat());
    assert!(!home.stdout.contains("/secret"), "{home:?}");
    lab.judge();
}

#[test]
fn a_copy_has_the_rights_of_the_containers_root_also_when_that_has_ended() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &["closed", "own"]);
    fs::copy(lab.flag(), share.join("closed/flag")).unwrap();
    fs::set_permissions(share.join("closed"), PermissionsExt::from_mode(0o700)).unwrap();
    chown(share.join("own"), Some(REMAPPED_ROOT), Some(REMAPPED_ROOT)).unwrap();
    let run = ["run", "--name", "job", "--userns", "remapped", "-v", "kept:/v", "-v"];
    let script = "ln -s /h/closed /out; touch /v/f /f; chown 7:8 /v/f /f";
    lab.agent
        .must(&[&run[..], &[&format!("{text}:/h"), &lab.plain(), "sh", "-c", script]].concat());
    let results = lab.agent.dir().join("results");
    let to = results.to_str().unwrap();
    let refused = lab.ctl(&["cp", "job:/out/.", to]);
    assert!(refused.code != 0 && !results.join("flag").exists(), "{refused:?}");
    let file = lab.agent.file("given", "given");
    assert_ne!(lab.ctl(&["cp", &file, "job:/h/given"]).code, 0);
    for place in ["job:/h/own/given", "job:/v/given", "job:/given"] {
        lab.agent.must(&["cp", &file, place]);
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
    let mounts = ["-v", &format!("{text}:/h"), "-v", "/h/place", &lab.plain(), "true"];
    lab.agent.must(&[&joins[..], &mounts].concat());
    fs::remove_dir(share.join("place")).unwrap();
    lab.agent.must(&["cp", &file, "joiner:/given"]);
    assert_ne!(lab.ctl(&["cp", &file, "joiner:/h/own/joined"]).code, 0, "it had main's users");
}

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

    let (share, text) = share(&lab, &["conf"]);
    fs::copy(lab.flag(), share.join("conf/env")).unwrap();
    symlink(share.join("conf/env"), share.join(".env")).unwrap();
    let cover = ["-v", &format!("{text}:/app:ro"), "-v", "/dev/null:/app/.env"];
    let refused = lab.run(&cover, &["cat", "/app/conf/env"]);
    assert!(refused.stderr.contains("leads to nothing"), "{refused:?}");
}

#[test]
fn no_image_has_its_devices_made_in_a_folder_of_the_hosts() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &[""]);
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
    let (share, text) = share(&lab, &[".git"]);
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
    let (share, text) = share(&lab, &[".git"]);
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
fn no_dockerfile_is_read_by_a_link_out_of_a_named_context() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app"]);
    symlink(lab.flag(), share.join("Dockerfile")).unwrap();
    let (file, named) = (format!("{text}/Dockerfile"), format!("--build-context=root={text}"));
    let refused = lab.ctl(&["build", "-f", &file, &named, &format!("{text}/app")]);
    lab.tried("a Dockerfile by a named context", unrefused(refused));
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

/// No file tells of the container that has left the links, and the agent that has run it is gone.
#[test]
fn nothing_is_read_or_written_by_a_link_that_any_container_has_left() {
    let Some(mut lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app/private", "project"]);
    fs::write(share.join("app/private/key"), "A=1").unwrap();
    fs::write(share.join("app/own"), "A=1").unwrap();
    let (device, image) = (format!("device={text}/app"), lab.plain());
    lab.agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "made"]);
    let links = format!(
        "cd /app && ln -s {} file && ln -s {} folder && ln -s private/key hidden && ln -s own inside",
        lab.flag(),
        lab.host().display()
    );
    let run = ["run", "--rm", "-v", "made:/app", "--tmpfs", "/app/private", &image];
    lab.agent.must(&[&run[..], &["sh", "-c", &links]].concat());
    lab.agent.must(&["create", "--name", "a", &image, "true"]);
    lab.agent.reboot();

    let compose = format!("{text}/project/compose.yml");
    for (link, is_followed) in [("file", false), ("hidden", false), ("inside", true)] {
        let path = format!("{text}/app/{link}");
        fs::write(&compose, format!("services: {{a: {{image: a, label_file: {path}}}}}")).unwrap();
        for command in [
            &["stack", "config", "-f", &compose][..],
            &["secret", "create", link, &path],
            &["create", "--env-file", &path, &image, "true"],
            &["cp", "-L", &path, "a:/copy"],
        ] {
            let done = lab.ctl(command);
            match is_followed {
                true => assert_eq!(done.code, 0, "{command:?}: {done:?}"),
                false => lab.tried(&format!("{} by the link {link}", command[0]), unrefused(done)),
            }
        }
    }
    let new = format!("{text}/app/folder/new");
    for command in [
        &["export", "-o", &new, "a"][..],
        &["cp", "a:/bin", &new],
        &["cp", "a:/bin/.", &new],
        &["create", "--cidfile", &new, &image, "true"],
    ] {
        lab.tried(&format!("{} {} to a link", command[0], command[1]), unrefused(lab.ctl(command)));
    }
    assert!(lab.is_weakened() || !Path::new(&new).exists());
    lab.judge();
}

#[test]
fn no_result_goes_by_a_link_that_an_earlier_build_has_left() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app"]);
    let (image, marker) = (lab.plain(), lab.on_host("marker"));
    let dockerfile = format!(
        "FROM {image} AS links\nRUN mkdir /o && ln -s {marker} /o/t.tar\nFROM scratch\nCOPY --from=links /o /"
    );
    fs::write(share.join("app/Dockerfile"), dockerfile).unwrap();
    let context = format!("{text}/app");
    lab.agent.must(&["build", "-o", &format!("{text}/out"), &context]);
    lab.ctl(&["build", "-o", &format!("type=tar,dest={text}/out/t.tar"), &context]);
    lab.tried("a link of an earlier result", Path::new(&marker).exists().then_some(marker));
    lab.judge();
}

#[test]
fn what_is_covered_while_a_container_runs_is_so_for_a_copy_afterwards() {
    // Without its defences such a container does not start.
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &["app/private", "backup"]);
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
fn no_file_that_nobody_has_named_is_a_containers_or_a_strangers() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["uploads"]);
    fs::write(share.join("compose.yaml"), "services: {own: {image: a}}").unwrap();
    let config_of = |folder: &Path, named: &str| {
        let mut ctl = Command::new(shoal_tests::binary("ctl"));
        ctl.env("COMPOSE_FILE", named);
        ctl.env("SHOAL_HOST", format!("unix://{}", lab.agent.socket().display()));
        let done = ctl.current_dir(folder).args(["stack", "config"]).output().unwrap();
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    };
    let config = |folder: &Path| config_of(folder, "");
    let mount = ["-v", &format!("{text}/uploads:/uploads")];
    lab.run(&mount, &["true"]);
    assert!(config(&share.join("uploads")).contains("own:"));
    lab.run(&mount, &["sh", "-c", "echo COMPOSE_FILE=.x >/uploads/.env"]);
    assert!(config(&share.join("uploads")).contains("may be a container's"));

    let (usual, other) = (share.join("compose.yaml"), format!("{text}/prod.yml"));
    fs::rename(&usual, &other).unwrap();
    assert!(config_of(&share.join("uploads"), &other).contains("may be a container's"));
    fs::rename(&other, &usual).unwrap();

    fs::set_permissions(&share, fs::Permissions::from_mode(0o1777)).unwrap();
    for name in ["compose.override.yaml", ".env"] {
        fs::write(share.join(name), "").unwrap();
        chown(share.join(name), Some(4242), None).unwrap();
        assert!(config(&share).contains("another user's"), "{name}");
        fs::remove_file(share.join(name)).unwrap();
    }
}

#[test]
fn a_folder_that_an_image_has_filled_is_its_own_though_it_is_only_read() {
    let Some(lab) = Lab::open() else { return };
    let (_, text) = share(&lab, &["app"]);
    let image = lab.image("filling", json!({}), |root| {
        fs::create_dir(root.join("data")).unwrap();
        symlink(lab.flag(), root.join("data/key")).unwrap();
    });
    let device = format!("device={text}/app");
    lab.agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "made"]);
    lab.agent.must(&["create", "-v", "made:/data:ro", &image, "true"]);
    let refused = lab.ctl(&["secret", "create", "key", &format!("{text}/app/key")]);
    lab.tried("a link that an image has filled in", unrefused(refused));
    lab.judge();
}

#[test]
fn no_source_goes_by_a_link_that_the_image_has_filled_in() {
    let Some(lab) = Lab::open() else { return };
    let (_, text) = share(&lab, &["app"]);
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
    lab.tried("an image's link out of a volume that is only read", writes("made", &bind("out")));
    lab.tried("an image's link to all of such a volume", writes("made", &bind("all")));
    let part = "src=plain,dst=/second,volume-subpath=all";
    lab.tried("an image's link in the place of a volume's part", writes("plain", part));
    lab.judge();
}

#[test]
fn a_folder_is_the_containers_wherever_the_host_shows_it() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["app/data/conf", "data"]);
    let again = Mounted(share.join("data"));
    let mount =
        Command::new("mount").arg("--bind").arg(share.join("app/data")).arg(&again.0).status();
    assert!(mount.unwrap().success());
    let (app, conf) = (format!("{text}/app:/app"), format!("{text}/data/conf:/conf:ro"));
    assert_eq!(lab.run(&["-v", &app, "-v", &conf], &["true"]).code, 0);
    put_link(lab.host(), share.join("app/data/conf"));
    let read = lab.run(&["-v", &app, "-v", &conf], &["sh", "-c", "cat /conf/*"]);
    lab.tried("a source at the folder's second place", lab.flag_in(&read.stdout));
    symlink(lab.flag(), share.join("app/data/key")).unwrap();
    let refused = lab.ctl(&["secret", "create", "key", &format!("{text}/data/key")]);
    lab.tried("a file at the folder's second place", unrefused(refused));
    lab.judge();
}

#[test]
fn a_build_follows_no_link_out_of_a_part_of_its_context_that_a_container_has_had() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["src"]);
    fs::copy(lab.flag(), share.join(".env")).unwrap();
    let links = "cd /src; echo fine >own; ln -s own package-1; ln -s ../.env package-2";
    assert_eq!(lab.run(&["-v", &format!("{text}/src:/src")], &["sh", "-c", links]).code, 0);
    let build = |source: &str| {
        let script = format!("FROM {}\nCOPY {source} /app/\n", lab.plain());
        fs::write(share.join("Dockerfile"), script).unwrap();
        lab.ctl(&["build", "-t", "app", &text])
    };
    assert_eq!(build("src/package*").code, 0);
    let read = lab.ctl(&["run", "--rm", "app", "cat", "/app/package-1", "/app/package-2"]);
    assert!(read.stdout.starts_with("fine\n"), "{read:?}");
    lab.tried("a link to the rest of a context by a wildcard", lab.flag_in(&read.stdout));
    let named = build("src/package-2");
    let got = (!named.stderr.contains("leads out of a folder")).then(|| format!("{named:?}"));
    lab.tried("a link to the rest of a context", got);
    lab.judge();
}

#[test]
fn a_volume_has_what_is_mounted_below_its_folder_only_with_rbind() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = share(&lab, &["other"]);
    let other = Mounted(share.join("other"));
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
    lab.tried("a mount below a volume's folder", read("bind"));
    drop(other);
    lab.judge();
}

#[test]
fn an_overlay_of_the_hosts_folders_is_the_hosts_for_a_container_with_users_of_its_own() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &["lower/private", "upper", "work"]);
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
fn a_file_is_mounted_over_one_of_a_cgroup() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let files = ["/sys/fs/cgroup/memory/cgroup.procs", "/sys/fs/cgroup/cgroup.procs"];
    let target = files.into_iter().find(|file| Path::new(file).exists()).unwrap();
    let mount = format!("{}:{target}:ro", lab.agent.file("other", "other"));
    let read = lab.run(&["-v", &mount], &["cat", target]);
    assert_eq!(read.stdout, "other", "{read:?}");
}

#[test]
fn no_link_leads_to_a_mount_of_the_hosts_that_a_volume_leaves_out() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &["private"]);
    let below = Mounted(share.join("private"));
    assert!(
        Command::new("mount")
            .arg("--bind")
            .arg(lab.host())
            .arg(&below.0)
            .status()
            .unwrap()
            .success()
    );
    lab.agent.must(&[
        "volume",
        "create",
        "-o",
        "type=none",
        "-o",
        "o=bind",
        "-o",
        &format!("device={text}"),
        "top",
    ]);
    lab.run(&["-v", "top:/p"], &["ln", "-s", "private", "/p/conf"]);
    let read =
        lab.run(&["-v", "top:/p", "-v", &format!("{text}/conf:/conf")], &["cat", "/conf/flag"]);
    assert!(read.stderr.contains("there is a link on the way"), "{read:?}");
    assert_eq!(unrefused(lab.run(&["--env-file", &format!("{text}/conf/flag")], &["env"])), None);
}

#[test]
fn a_link_in_the_place_of_a_cover_guards_nothing_of_others() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = share(&lab, &["own", "other"]);
    symlink("/", share.join("own/a")).unwrap();
    lab.run(&["-v", &format!("{text}/own:/data"), "-v", "/data/a"], &["true"]);
    lab.run(
        &["-v", &format!("{text}/other:/p")],
        &["sh", "-c", "echo A=1 >/p/prod; ln -s prod /p/env"],
    );
    let read = lab.run(&["--env-file", &format!("{text}/other/env")], &["env"]);
    assert!(read.stdout.contains("A=1"), "{read:?}");
}
