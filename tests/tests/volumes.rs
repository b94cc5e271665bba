//! Volumes of a node: made, listed, and taken away when nobody has them.

#![allow(clippy::unwrap_used)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use shoal_tests::{Agent, Mounted, binary, busybox_root, skip, turn, until};

#[test]
fn volumes_stay_until_they_are_removed_and_not_while_somebody_has_them() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    assert_eq!(agent.must(&["volume", "create", "--label", "team=a", "data"]), "data\n");
    agent.must(&["volume", "create", "spare"]);
    let words = "echo kept >/d/file";
    agent.must(&[
        "run", "--name", "web", "-v", "data:/d", "-v", "/own", "busybox", "sh", "-c", words,
    ]);
    let file = agent.file(
        "app.yml",
        "services:\n  db:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
         volumes: [\"data:/data\"]\nvolumes: {data: {}}\n",
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let names = |filters: &[&str]| {
        let listed = agent.must(&[&["volume", "ls", "-q"][..], filters].concat());
        listed.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let all = names(&[]);
    assert!(
        all.len() == 4
            && ["app_data", "data", "spare"].iter().all(|name| all.iter().any(|one| one == name)),
        "{all:?}"
    );
    assert_eq!(names(&["-f", "dangling=true"]), ["spare"]);
    assert_eq!(names(&["-f", "label=team=a"]), ["data"]);
    let shown = agent.must(&["volume", "inspect", "--format", "api", "data"]);
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let mountpoint = shown[0]["mountpoint"].as_str().unwrap();
    assert_eq!(fs::read_to_string(format!("{mountpoint}/file")).unwrap(), "kept\n");
    // A container that has ended has them still.
    for (volume, user) in [("data", "web"), ("app_data", "app_db.1")] {
        let refused = agent.ends(1, &["volume", "rm", volume]);
        assert!(refused.stderr.contains(&format!("in use by {user};")), "{refused:#?}");
    }
    agent.ends(1, &["volume", "rm", "nothing"]);
    agent.ends(0, &["volume", "rm", "-f", "nothing"]);
    agent.ends(1, &["volume", "create", "../data"]);
    let none = agent.must(&["volume", "prune", "-f"]);
    assert_eq!(none, "Total reclaimed space: 0B\n", "the one without a name is web's");

    agent.must(&["stack", "rm", "app"]);
    agent.must(&["volume", "rm", "app_data"]);
    agent.must(&["rm", "web"]);
    let pruned = agent.must(&["volume", "prune", "-f"]);
    let lines: Vec<&str> = pruned.lines().collect();
    assert!(lines.len() == 4 && all.contains(&lines[1].to_owned()), "{pruned}");
    assert_eq!(names(&[]), ["data", "spare"]);
    let pruned = agent.must(&["volume", "prune", "-a", "-f"]);
    assert!(pruned.starts_with("Deleted Volumes:\ndata\nspare\n\n"), "{pruned}");
    assert!(names(&[]).is_empty());
}

/// An image with files at /data, one of them root's and set-user-id.
fn import_data(agent: &Agent) {
    agent.import_busybox();
    agent.must(&["create", "--name", "model", "busybox"]);
    let model = agent.dir().join("model");
    fs::create_dir_all(model.join("data/sub")).unwrap();
    fs::write(model.join("data/sub/page"), "from the image").unwrap();
    fs::copy("/bin/busybox", model.join("data/busybox")).unwrap();
    fs::set_permissions(model.join("data/busybox"), Permissions::from_mode(0o4755)).unwrap();
    agent.must(&["cp", &model.join("data").display().to_string(), "model:/"]);
    let archive = agent.dir().join("data.tar").display().to_string();
    agent.must(&["export", "-o", &archive, "model"]);
    agent.must(&["image", "import", &archive, "data", "--cmd", "[\"sh\"]"]);
    agent.must(&["rm", "model"]);
}

#[test]
fn a_volume_is_filled_when_its_container_is_made_and_not_again() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    import_data(&agent);
    let list = "ls /d /data 2>/dev/null | grep -c page";
    agent.must(&["create", "--name", "first", "-v", "pages:/data/sub", "data", "sh", "-c", list]);
    // Before it has ever run, as in Docker.
    let see = ["run", "--rm", "-v", "pages:/d", "busybox", "cat", "/d/page"];
    assert_eq!(agent.must(&see), "from the image");
    agent.must(&["run", "--rm", "-v", "pages:/d", "busybox", "rm", "/d/page"]);
    agent.must(&["start", "first"]);
    agent.must(&["wait", "first"]);
    agent.must(&["start", "first"]);
    agent.must(&["wait", "first"]);
    agent.ends(1, &["run", "--rm", "-v", "pages:/d", "busybox", "test", "-e", "/d/page"]);
    // A new container finds it empty; one that asks for none gets none.
    agent.must(&["create", "--name", "none", "-v", "pages:/data/sub:nocopy", "data"]);
    agent.ends(1, &["run", "--rm", "-v", "pages:/d", "busybox", "test", "-e", "/d/page"]);
    agent.must(&["create", "--name", "second", "-v", "pages:/data/sub", "data"]);
    assert_eq!(agent.must(&see), "from the image");
}

/// Files of an image: copying them takes a while.
const MANY: usize = 10_000;

/// An agent that was killed while it copied the image's files to the volume "many".
fn killed_while_filling(begin: &[&str]) -> Agent {
    let mut agent = Agent::start();
    let root = agent.dir().join("many");
    busybox_root(&root);
    fs::create_dir(root.join("data")).unwrap();
    for number in 0..MANY {
        fs::write(root.join(format!("data/{number}")), "").unwrap();
    }
    let archive = agent.dir().join("many.tar");
    let packed =
        Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(&root).arg(".").status();
    assert!(packed.unwrap().success());
    agent.must(&["image", "import", archive.to_str().unwrap(), "many", "--cmd", "[\"sh\"]"]);
    let socket = format!("unix://{}", agent.socket().display());
    let mut client =
        Command::new(binary("ctl")).args(["--host", &socket]).args(begin).spawn().unwrap();
    // In a folder whose name nobody knows before.
    let files = agent.dir().join("data/volumes/many/_data");
    let copying = || Some(fs::read_dir(&files).ok()?.next()?.ok()?.path().join("files"));
    let copied = || copying().and_then(|at| fs::read_dir(at).ok()).map_or(0, Iterator::count);
    until("files are copied", copied, |count| *count > 0);
    agent.end("-9");
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(copied() < MANY, "it was done already");
    agent.restart();
    agent
}

#[test]
fn a_volume_whose_agent_was_killed_has_all_of_the_image_or_nothing() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mount = "type=volume,source=many,target=/data";
    let create = ["service", "create", "--name", "web", "--mount", mount];
    let rest = ["--mount", "source=later,target=/etc", "many", "sleep", "1000"];
    let agent = killed_while_filling(&[&create[..], &rest].concat());
    let services = || agent.must(&["service", "ls"]);
    until("the service runs", services, |services| services.contains("1/1"));
    let files = agent.dir().join("data/volumes/many/_data");
    assert_eq!(fs::read_dir(&files).unwrap().count(), MANY);
    assert!(agent.dir().join("data/volumes/later/_data/passwd").exists(), "its turn had not come");
    drop(agent);

    // A container that was being made is not there, and the next has the files of its own image alone.
    let agent = killed_while_filling(&["create", "--name", "web", "-v", "many:/data", "many"]);
    until("it is gone", || agent.must(&["ps", "-aq"]), String::is_empty);
    agent.must(&["create", "--name", "web", "-v", "many:/etc", "many"]);
    let files = fs::read_dir(agent.dir().join("data/volumes/many/_data")).unwrap();
    let mut names: Vec<_> = files.map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["group", "passwd"]);
}

#[test]
fn an_ordinary_login_reaches_nothing_that_a_container_has_written() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    import_data(&agent);
    agent.must(&["run", "-d", "--name", "web", "-v", "files:/data", "data", "sleep", "1000"]);
    agent.must(&["exec", "web", "cp", "-p", "/data/busybox", "/root/own"]);
    // Nor below folders that an older agent has left open.
    agent.end("-TERM");
    for folder in ["", "data", "data/volumes", "data/files", "run/containers"] {
        let open = Permissions::from_mode(0o755);
        fs::set_permissions(agent.dir().join(folder), open).unwrap();
    }
    agent.restart();
    let found = Command::new("find").arg(agent.dir()).args(["-perm", "-4000"]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    assert!(found.lines().count() >= 3, "the image's, the volume's and the container's: {found}");
    let files = agent.dir().join("data/files");
    let hosts = Command::new("find").arg(files).args(["-type", "f"]).output().unwrap();
    let hosts = String::from_utf8(hosts.stdout).unwrap();
    assert!(hosts.contains("/hosts"), "{hosts}");
    let own = agent.dir().join("busybox");
    for path in found.lines().chain(hosts.lines()).map(Path::new) {
        if path.starts_with(&own) || path.starts_with(agent.dir().join("model")) {
            continue;
        }
        let tried = Command::new("/bin/busybox").args(["stat"]).arg(path).uid(65534).output();
        let tried = tried.unwrap();
        let refused = String::from_utf8_lossy(&tried.stderr).contains("Permission denied");
        assert!(refused, "{}: {tried:?}", path.display());
    }
    // Those who may still come to theirs.
    assert_eq!(agent.must(&["exec", "web", "cat", "/data/sub/page"]), "from the image");
    let mapped = ["run", "--rm", "--userns", "remapped", "-v", "files:/data", "data"];
    let read = ["sh", "-c", "cat /data/sub/page; cat /etc/hosts | grep -c localhost"];
    assert_eq!(agent.must(&[&mapped[..], &read].concat()), "from the image2\n");
}

fn deploy(agent: &Agent, text: &str) -> shoal_tests::Output {
    let file = agent.file("app.yml", text);
    agent.ctl(&["stack", "deploy", "-f", &file, "--timeout", "60s", "app"])
}

/// A service with a volume at /x, and what the volume is.
fn with_volume(mount: &str, volume: &str) -> String {
    format!(
        "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
         volumes: [{mount}]\nvolumes:\n  data: {volume}\n"
    )
}

#[test]
fn new_options_of_a_volume_take_effect_and_hide_no_files() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let memory =
        |size| format!("{{driver_opts: {{type: tmpfs, device: tmpfs, o: \"size={size}\"}}}}");
    let sees = || agent.must(&["exec", "web", "sh", "-c", "df -m /x | tail -1 | awk '{print $2}'"]);
    for size in ["10m", "20m"] {
        let deployed = deploy(&agent, &with_volume("data:/x", &memory(size)));
        assert_eq!(deployed.code, 0, "{deployed:#?}\n{}", agent.log());
        assert_eq!(sees().trim(), size.trim_end_matches('m'));
    }
    // What nobody has any more is not mounted either.
    agent.must(&["stack", "rm", "app"]);
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let own = agent.dir().join("data/volumes").display().to_string();
    assert!(!mounts.contains(&own), "{mounts}");
    agent.must(&["volume", "rm", "app_data"]);

    assert_eq!(deploy(&agent, &with_volume("data:/x", "{}")).code, 0);
    agent.must(&["exec", "web", "touch", "/x/kept"]);
    let refused = deploy(&agent, &with_volume("data:/x", &memory("10m")));
    let words =
        "app.yml:8:10: volumes.data.driver_opts: volume app_data has files of its own on node";
    assert!(refused.code == 1 && refused.stderr.contains(words), "{refused:#?}");
    agent.must(&["exec", "web", "test", "-e", "/x/kept"]);

    // A folder of the node's, by hand and by a file.
    let folder = agent.dir().join("folder");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("page"), "of the node's").unwrap();
    let device = format!("device={}", folder.display());
    agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "bound"]);
    let read = ["run", "--rm", "-v", "bound:/b", "busybox", "cat", "/b/page"];
    assert_eq!(agent.must(&read), "of the node's");
    agent.must(&["volume", "rm", "bound"]);
    assert!(folder.join("page").exists());
}

/// Volumes on servers that are there: `shares`.
#[test]
fn a_server_that_can_not_be_had_is_said_at_once() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let options = ["-o", "type=nfs", "-o", "device=:/", "-o", "o=addr=localhost,nfsvers=4"];
    agent.must(&[&["volume", "create", "share"][..], &options].concat());
    let refused = agent.ctl(&["run", "--rm", "-v", "share:/d", "busybox", "true"]);
    // Its module has been loaded by now, if there is one.
    let words = match fs::read_to_string("/proc/filesystems").unwrap().contains("\tnfs\n") {
        true => "no answer from 127.0.0.1:2049: ",
        false => "this node's kernel has no nfs, neither built in nor as a module",
    };
    assert!(refused.code != 0 && refused.stderr.contains(words), "{refused:#?}");
}

#[test]
fn a_part_of_a_volume_is_all_that_a_container_sees() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let make = "mkdir -p /d/only/in /d/secret; ln -s / /d/out; ln -s only /d/link";
    agent.must(&["run", "--rm", "-v", "app_data:/d", "busybox", "sh", "-c", make]);
    let part = |path: &str| {
        let mount =
            format!("{{type: volume, source: data, target: /x, volume: {{subpath: {path}}}}}");
        deploy(&agent, &with_volume(&mount, "{}"))
    };
    for path in ["only", "link"] {
        let deployed = part(path);
        assert_eq!(deployed.code, 0, "{deployed:#?}");
        assert_eq!(agent.must(&["exec", "web", "ls", "/x"]), "in\n", "{path}");
    }
    for (path, words) in [("out", "out leads out of it"), ("none", "there is no none in it")] {
        let refused = part(path);
        assert!(refused.code == 1 && refused.stderr.contains(words), "{path}: {refused:#?}");
    }
    let refused = part("../../");
    assert!(refused.code == 1 && refused.stderr.contains("is no path in it"), "{refused:#?}");
}

#[test]
fn a_volume_that_was_to_be_made_elsewhere_is_not_made() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = with_volume("data:/x", "{external: true, name: shared}");
    let refused = deploy(&agent, &text);
    let words = "app.yml:8:3: volumes.data: volume shared is declared external, and no node has it";
    assert!(refused.code == 1 && refused.stderr.contains(words), "{refused:#?}");
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "");
    agent.must(&["volume", "create", "shared"]);
    assert_eq!(deploy(&agent, &text).code, 0);
}

#[test]
fn the_files_of_an_image_are_mounted_read_only() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    import_data(&agent);
    let text = |part: &str| {
        format!(
            "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
             volumes: [{{type: image, source: data, target: /x, image: {{subpath: {part}}}}}]\n"
        )
    };
    let deployed = deploy(&agent, &text("data/sub"));
    assert_eq!(deployed.code, 0, "{deployed:#?}\n{}", agent.log());
    let see = ["exec", "web", "cat", "/x/page"];
    assert_eq!(agent.must(&see), "from the image");
    let refused = agent.ends(1, &["exec", "web", "touch", "/x/page"]);
    assert!(refused.stderr.contains("Read-only file system"), "{refused:#?}");
    // It is in use, also in the eyes of an agent that starts anew.
    agent.ends(1, &["image", "rm", "data"]);
    agent.end("-9");
    agent.restart();
    assert_eq!(agent.must(&see), "from the image");
    agent.ends(1, &["image", "rm", "data"]);
    let refused = deploy(&agent, &text("none"));
    assert!(refused.stderr.contains("there is no none in it"), "{refused:#?}");
    agent.must(&["stack", "rm", "app"]);

    let mount = "type=image,source=data,target=/x";
    for user in ["host", "remapped"] {
        let run = ["run", "--rm", "--userns", user, "--mount", mount, "busybox"];
        let shown = agent.must(&[&run[..], &["stat", "-c", "%u %a", "/x/data/busybox"]].concat());
        assert_eq!(shown, "0 4755\n", "{user}");
    }
    agent.must(&["image", "rm", "data"]);
}

/// For `--mount`: a volume at /v that is made of a folder beside the agent's.
fn bound(agent: &Agent, volume: &str, folder: &str) -> String {
    let device = agent.dir().join(folder).display().to_string();
    format!("src={volume},dst=/v,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={device}")
}

#[test]
fn a_volume_gets_other_options_by_no_copy_and_none_while_its_own_folder_is_in_use() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    for name in ["old", "new"] {
        fs::create_dir(agent.dir().join(name)).unwrap();
        agent.must(&[
            "create",
            "--name",
            name,
            "--mount",
            &bound(&agent, "moved", name),
            "busybox",
            "true",
        ]);
    }
    agent.must(&["export", "-o", "/dev/null", "old"]);
    assert!(agent.ends(1, &["cp", "old:/v", "-"]).stderr.contains("other options"));
    agent.must(&["cp", "new:/v", "-"]);
    assert!(
        agent.must(&["volume", "inspect", "-f", "{{.Mountpoint}}", "moved"]).ends_with("/new\n")
    );

    agent.must(&["run", "-d", "--name", "app", "-v", "plain:/v", "busybox", "sleep", "1000"]);
    let other = ["run", "--rm", "--mount", &bound(&agent, "plain", "new"), "busybox", "true"];
    assert!(agent.ends(125, &other).stderr.contains("is in use"));
    agent.must(&["kill", "app"]);
    agent.must(&other);
}

#[test]
fn a_volume_is_filled_for_who_follows_a_task_that_was_rejected() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    import_data(&agent);
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "db",
        "--restart-delay",
        "100ms",
        "--stop-grace-period",
        "0s",
    ];
    let mounts = ["--mount", &bound(&agent, "late", "late"), "--mount", "dst=/data"];
    agent.must(&[&create[..], &mounts, &["data", "sleep", "1000"]].concat());
    until(
        "it is rejected",
        || agent.must(&["service", "ps", "db"]),
        |all| all.contains("Rejected"),
    );
    fs::create_dir(agent.dir().join("late")).unwrap();
    let read = || agent.ctl(&["exec", "db", "cat", "/data/sub/page"]);
    until("the next has the image's files", read, |read| read.stdout == "from the image");
}

#[test]
fn a_task_keeps_its_images_volumes_when_that_is_removed_by_force() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let root = agent.dir().join("busybox.tar").display().to_string();
    agent.must(&["import", "-c", "VOLUME /data", &root, "job"]);
    let create = ["service", "create", "-d", "--name", "once", "--restart-condition", "none"];
    agent.must(&[&create[..], &["job", "sh", "-c", "echo result >/data/out"]].concat());
    until(
        "it has ended",
        || agent.must(&["service", "ps", "once"]),
        |all| all.contains("Complete"),
    );
    agent.must(&["rmi", "-f", "job"]);
    assert_eq!(agent.must(&["images", "-q", "job"]), "");
    assert!(agent.must(&["cp", "once.1:/data/out", "-"]).contains("result\n"));
}

#[test]
fn a_disk_that_the_host_has_mounted_for_a_volume_stays() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["volume", "create", "disk"]);
    let disk = Mounted(agent.dir().join("data/volumes/disk/_data"));
    assert!(
        Command::new("mount")
            .args(["-t", "tmpfs", "disk"])
            .arg(&disk.0)
            .status()
            .unwrap()
            .success()
    );
    fs::write(disk.0.join("file"), "kept").unwrap();
    assert_eq!(agent.must(&["run", "--rm", "-v", "disk:/d", "busybox", "cat", "/d/file"]), "kept");
    assert!(disk.0.join("file").exists());
}

#[test]
fn a_copy_of_an_ended_container_finds_a_volume_in_a_tmpfs() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let mounts = ["-v", "/app", "--tmpfs", "/app/tmp", "-v", "/app/tmp/in", "busybox"];
    let file = agent.file("given", "");
    for users in ["host", "remapped"] {
        let run = ["run", "--name", "job", "--userns", users];
        agent.must(&[&run[..], &mounts, &["touch", "/app/tmp/in/kept"]].concat());
        assert!(agent.must(&["cp", "job:/app", "-"]).contains("app/tmp/in/kept"));
        agent.must(&["cp", &file, "job:/app/tmp/in"]);
        agent.ends(1, &["cp", &file, "job:/app/tmp"]);
        agent.must(&["rm", "-v", "job"]);
    }
}
