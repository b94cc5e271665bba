//! Tests for creating, populating, listing and removing volumes.

#![allow(clippy::unwrap_used)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use shoal_tests::{Agent, MountGuard, binary, busybox_root, serial_guard, skip, until};

#[test]
fn volumes_persist_and_cannot_be_removed_while_in_use() {
    let _turn = serial_guard();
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
            && ["app_data", "data", "spare"]
                .iter()
                .all(|name| all.iter().any(|listed| listed == name)),
        "{all:?}"
    );
    assert_eq!(names(&["-f", "dangling=true"]), ["spare"]);
    assert_eq!(names(&["-f", "label=team=a"]), ["data"]);
    let shown = agent.must(&["volume", "inspect", "--format", "api", "data"]);
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let mountpoint = shown[0]["mountpoint"].as_str().unwrap();
    assert_eq!(fs::read_to_string(format!("{mountpoint}/file")).unwrap(), "kept\n");
    // A stopped container still counts as using its volumes.
    for (volume, user) in [("data", "web"), ("app_data", "app_db.1")] {
        let refused = agent.expect_exit(1, &["volume", "rm", volume]);
        assert!(refused.stderr.contains(&format!("in use by {user};")), "{refused:#?}");
    }
    agent.expect_exit(1, &["volume", "rm", "nothing"]);
    agent.expect_exit(0, &["volume", "rm", "-f", "nothing"]);
    agent.expect_exit(1, &["volume", "create", "../data"]);
    let none = agent.must(&["volume", "prune", "-f"]);
    assert_eq!(none, "Total reclaimed space: 0B\n", "the anonymous volume is still used by web");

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

/// Imports an image with files in /data, including a setuid root binary.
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
fn volume_is_populated_only_at_container_creation() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    import_data(&agent);
    let list = "ls /d /data 2>/dev/null | grep -c page";
    agent.must(&["create", "--name", "first", "-v", "pages:/data/sub", "data", "sh", "-c", list]);
    // As in Docker, the volume is populated before the first start.
    let see = ["run", "--rm", "-v", "pages:/d", "busybox", "cat", "/d/page"];
    assert_eq!(agent.must(&see), "from the image");
    agent.must(&["run", "--rm", "-v", "pages:/d", "busybox", "rm", "/d/page"]);
    agent.must(&["start", "first"]);
    agent.must(&["wait", "first"]);
    agent.must(&["start", "first"]);
    agent.must(&["wait", "first"]);
    agent.expect_exit(1, &["run", "--rm", "-v", "pages:/d", "busybox", "test", "-e", "/d/page"]);
    // A new container populates the empty volume again, unless it uses nocopy.
    agent.must(&["create", "--name", "none", "-v", "pages:/data/sub:nocopy", "data"]);
    agent.expect_exit(1, &["run", "--rm", "-v", "pages:/d", "busybox", "test", "-e", "/d/page"]);
    agent.must(&["create", "--name", "second", "-v", "pages:/data/sub", "data"]);
    assert_eq!(agent.must(&see), "from the image");
}

/// Number of files in the test image, enough to make copying slow.
const FILE_COUNT: usize = 10_000;

/// Kills an agent while it populates the volume "many", and returns the restarted agent.
fn crash_while_populating(begin: &[&str]) -> Agent {
    let mut agent = Agent::start();
    let root = agent.dir().join("many");
    busybox_root(&root);
    fs::create_dir(root.join("data")).unwrap();
    for number in 0..FILE_COUNT {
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
    // Files are staged in a randomly named directory.
    let files = agent.dir().join("data/volumes/many/_data");
    let copying = || Some(fs::read_dir(&files).ok()?.next()?.ok()?.path().join("files"));
    let copied = || copying().and_then(|at| fs::read_dir(at).ok()).map_or(0, Iterator::count);
    until("files are copied", copied, |count| *count > 0);
    agent.kill("-9");
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(copied() < FILE_COUNT, "the copy finished before the agent was killed");
    agent.restart();
    agent
}

#[test]
fn volume_population_is_atomic_across_agent_crash() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mount = "type=volume,source=many,target=/data";
    let create = ["service", "create", "--name", "web", "--mount", mount];
    let rest = ["--mount", "source=later,target=/etc", "many", "sleep", "1000"];
    let agent = crash_while_populating(&[&create[..], &rest].concat());
    let services = || agent.must(&["service", "ls"]);
    until("the service runs", services, |services| services.contains("1/1"));
    let files = agent.dir().join("data/volumes/many/_data");
    assert_eq!(fs::read_dir(&files).unwrap().count(), FILE_COUNT);
    assert!(
        agent.dir().join("data/volumes/later/_data/passwd").exists(),
        "the second volume should be populated too"
    );
    drop(agent);

    // The partially created container is discarded, and its files do not appear in the next
    // container's volume.
    let agent = crash_while_populating(&["create", "--name", "web", "-v", "many:/data", "many"]);
    until("the container is removed", || agent.must(&["ps", "-aq"]), String::is_empty);
    agent.must(&["create", "--name", "web", "-v", "many:/etc", "many"]);
    let files = fs::read_dir(agent.dir().join("data/volumes/many/_data")).unwrap();
    let mut names: Vec<_> = files.map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["group", "passwd"]);
}

#[test]
fn local_user_cannot_access_container_files() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    import_data(&agent);
    agent.must(&["run", "-d", "--name", "web", "-v", "files:/data", "data", "sleep", "1000"]);
    agent.must(&["exec", "web", "cp", "-p", "/data/busybox", "/root/own"]);
    // The agent also tightens directories that an older version left accessible.
    agent.kill("-TERM");
    for dir in ["", "data", "data/volumes", "data/files", "run/containers"] {
        let open = Permissions::from_mode(0o755);
        fs::set_permissions(agent.dir().join(dir), open).unwrap();
    }
    agent.restart();
    let found = Command::new("find").arg(agent.dir()).args(["-perm", "-4000"]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    assert!(
        found.lines().count() >= 3,
        "expected setuid files in the image, volume and container: {found}"
    );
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
    // Containers can still read their own files.
    assert_eq!(agent.must(&["exec", "web", "cat", "/data/sub/page"]), "from the image");
    let mapped = ["run", "--rm", "--userns", "remapped", "-v", "files:/data", "data"];
    let read = ["sh", "-c", "cat /data/sub/page; cat /etc/hosts | grep -c localhost"];
    assert_eq!(agent.must(&[&mapped[..], &read].concat()), "from the image2\n");
}

fn deploy(agent: &Agent, text: &str) -> shoal_tests::Output {
    let file = agent.file("app.yml", text);
    agent.ctl(&["stack", "deploy", "-f", &file, "--timeout", "60s", "app"])
}

/// Returns a compose file with one service, the given mount and the given definition of volume
/// `data`.
fn with_volume(mount: &str, volume: &str) -> String {
    format!(
        "services:\n  web:\n    image: busybox\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
         volumes: [{mount}]\nvolumes:\n  data: {volume}\n"
    )
}

#[test]
fn changed_volume_options_apply_without_hiding_data() {
    let _turn = serial_guard();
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
    // Unused volumes are unmounted.
    agent.must(&["stack", "rm", "app"]);
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let own = agent.dir().join("data/volumes").display().to_string();
    assert!(!mounts.contains(&own), "{mounts}");
    agent.must(&["volume", "rm", "app_data"]);

    assert_eq!(deploy(&agent, &with_volume("data:/x", "{}")).code, 0);
    agent.must(&["exec", "web", "touch", "/x/kept"]);
    let refused = deploy(&agent, &with_volume("data:/x", &memory("10m")));
    let words = "app.yml:8:10: volumes.data.driver_opts: volume app_data has local data on node";
    assert!(refused.code == 1 && refused.stderr.contains(words), "{refused:#?}");
    agent.must(&["exec", "web", "test", "-e", "/x/kept"]);

    // A volume backed by a host directory.
    let dir = agent.dir().join("directory");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("page"), "of the node's").unwrap();
    let device = format!("device={}", dir.display());
    agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "bound"]);
    let read = ["run", "--rm", "-v", "bound:/b", "busybox", "cat", "/b/page"];
    assert_eq!(agent.must(&read), "of the node's");
    agent.must(&["volume", "rm", "bound"]);
    assert!(dir.join("page").exists());
}

/// Reachable servers are tested in `shares`.
#[test]
fn unreachable_nfs_server_fails_fast() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let options = ["-o", "type=nfs", "-o", "device=:/", "-o", "o=addr=localhost,nfsvers=4"];
    agent.must(&[&["volume", "create", "share"][..], &options].concat());
    let refused = agent.ctl(&["run", "--rm", "-v", "share:/d", "busybox", "true"]);
    // By now the NFS module has been loaded, if it exists.
    let words = match fs::read_to_string("/proc/filesystems").unwrap().contains("\tnfs\n") {
        true => "cannot connect to 127.0.0.1:2049: ",
        false => "this node's kernel has no nfs, neither built in nor as a module",
    };
    assert!(refused.code != 0 && refused.stderr.contains(words), "{refused:#?}");
}

#[test]
fn subpath_confines_container_to_subdirectory() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let setup = "mkdir -p /d/only/in /d/secret; ln -s / /d/out; ln -s only /d/link";
    agent.must(&["run", "--rm", "-v", "app_data:/d", "busybox", "sh", "-c", setup]);
    let part = |path: &str| {
        let mount =
            format!("{{type: volume, source: data, target: /x, volume: {{subpath: {path}}}}}");
        let file = agent.file("app.yml", &with_volume(&mount, "{}"));
        // Each new subpath may show the service other data.
        let accept = "--accept=other-data";
        agent.ctl(&["stack", "deploy", "-f", &file, "--timeout", "60s", accept, "app"])
    };
    for path in ["only", "link"] {
        let deployed = part(path);
        assert_eq!(deployed.code, 0, "{deployed:#?}");
        assert_eq!(agent.must(&["exec", "web", "ls", "/x"]), "in\n", "{path}");
    }
    for (path, words) in
        [("out", "out resolves outside the volume"), ("none", "subpath none does not exist")]
    {
        let refused = part(path);
        assert!(refused.code == 1 && refused.stderr.contains(words), "{path}: {refused:#?}");
    }
    let refused = part("../../");
    assert!(refused.code == 1 && refused.stderr.contains("invalid subpath"), "{refused:#?}");
}

#[test]
fn external_volume_is_not_created() {
    let _turn = serial_guard();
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
fn image_mounts_are_read_only() {
    let _turn = serial_guard();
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
    let refused = agent.expect_exit(1, &["exec", "web", "touch", "/x/page"]);
    assert!(refused.stderr.contains("Read-only file system"), "{refused:#?}");
    // The image counts as in use, even after an agent restart.
    agent.expect_exit(1, &["image", "rm", "data"]);
    agent.kill("-9");
    agent.restart();
    assert_eq!(agent.must(&see), "from the image");
    agent.expect_exit(1, &["image", "rm", "data"]);
    let refused = deploy(&agent, &text("none"));
    assert!(refused.stderr.contains("subpath none does not exist"), "{refused:#?}");
    agent.must(&["stack", "rm", "app"]);

    let mount = "type=image,source=data,target=/x";
    for user in ["host", "remapped"] {
        let run = ["run", "--rm", "--userns", user, "--mount", mount, "busybox"];
        let shown = agent.must(&[&run[..], &["stat", "-c", "%u %a", "/x/data/busybox"]].concat());
        assert_eq!(shown, "0 4755\n", "{user}");
    }
    agent.must(&["image", "rm", "data"]);
}

/// Returns a `--mount` value for a volume at /v, backed by a subdirectory of the agent's test
/// directory.
fn bind_volume(agent: &Agent, volume: &str, dir: &str) -> String {
    let device = agent.dir().join(dir).display().to_string();
    format!("src={volume},dst=/v,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={device}")
}

#[test]
fn volume_options_do_not_change_on_copy_or_while_in_use() {
    let _turn = serial_guard();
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
            &bind_volume(&agent, "moved", name),
            "busybox",
            "true",
        ]);
    }
    agent.must(&["export", "-o", "/dev/null", "old"]);
    assert!(
        agent
            .expect_exit(1, &["cp", "old:/v", "-"])
            .stderr
            .contains("have changed since the container used it")
    );
    agent.must(&["cp", "new:/v", "-"]);
    assert!(
        agent.must(&["volume", "inspect", "-f", "{{.Mountpoint}}", "moved"]).ends_with("/new\n")
    );

    agent.must(&["run", "-d", "--name", "app", "-v", "plain:/v", "busybox", "sleep", "1000"]);
    let other = ["run", "--rm", "--mount", &bind_volume(&agent, "plain", "new"), "busybox", "true"];
    assert!(agent.expect_exit(125, &other).stderr.contains("is in use"));
    agent.must(&["kill", "app"]);
    agent.must(&other);
}

#[test]
fn volume_is_populated_after_rejected_task() {
    let _turn = serial_guard();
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
    let mounts = ["--mount", &bind_volume(&agent, "late", "late"), "--mount", "dst=/data"];
    agent.must(&[&create[..], &mounts, &["data", "sleep", "1000"]].concat());
    until(
        "the task is rejected",
        || agent.must(&["service", "ps", "db"]),
        |all| all.contains("Rejected"),
    );
    fs::create_dir(agent.dir().join("late")).unwrap();
    let read = || agent.ctl(&["exec", "db", "cat", "/data/sub/page"]);
    until("the next task has the image's files", read, |read| read.stdout == "from the image");
}

#[test]
fn task_keeps_volumes_after_forced_image_removal() {
    let _turn = serial_guard();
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
        "the task has completed",
        || agent.must(&["service", "ps", "once"]),
        |all| all.contains("Complete"),
    );
    agent.must(&["rmi", "-f", "job"]);
    assert_eq!(agent.must(&["images", "-q", "job"]), "");
    assert!(agent.must(&["cp", "once.1:/data/out", "-"]).contains("result\n"));
}

#[test]
fn host_mount_on_volume_directory_is_preserved() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["volume", "create", "disk"]);
    let disk = MountGuard(agent.dir().join("data/volumes/disk/_data"));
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
fn copy_from_stopped_container_sees_volume_under_tmpfs() {
    let _turn = serial_guard();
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
        agent.expect_exit(1, &["cp", &file, "job:/app/tmp"]);
        agent.must(&["rm", "-v", "job"]);
    }
}
