//! Tests for copying files into and out of containers.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::process::{Command, Stdio};

use shoal_tests::{Agent, binary, serial_guard, skip};

use super::{inspect, start};

#[test]
fn copies_files_in_and_out() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "1000"]);
    let here = agent.dir().join("here");
    fs::create_dir_all(here.join("site/sub")).unwrap();
    fs::write(here.join("site/sub/page"), "content").unwrap();
    let path = |name: &str| here.join(name).display().to_string();
    agent.must(&["cp", &path("site"), "box:/srv"]);
    assert_eq!(agent.must(&["exec", "box", "cat", "/srv/sub/page"]), "content");
    agent.must(&["cp", &path("site"), "box:/srv"]);
    assert_eq!(agent.must(&["exec", "box", "cat", "/srv/site/sub/page"]), "content");
    agent.must(&["cp", &path("site/sub/page"), "box:/srv/other"]);
    agent.must(&["cp", "box:/srv/other", &path("back")]);
    assert_eq!(fs::read_to_string(here.join("back")).unwrap(), "content");
    agent.must(&["cp", "box:/srv/.", &path("all")]);
    assert_eq!(fs::read_to_string(here.join("all/sub/page")).unwrap(), "content");
    let none = agent.ctl(&["cp", "box:/nowhere", &path("x")]);
    assert!(none.code == 1 && none.stderr.contains("/nowhere"), "{none:#?}");
    let none = agent.ctl(&["cp", &path("back"), "box:/no/such/directory/x"]);
    assert!(none.code == 1 && none.stderr.contains("does not exist in the container"), "{none:#?}");
    // A symlink that points above the root resolves inside the container.
    agent.must(&["exec", "box", "ln", "-s", "/../../../../etc", "/srv/out"]);
    agent.must(&["cp", &path("back"), "box:/srv/out/planted"]);
    assert!(!std::path::Path::new("/etc/planted").exists());
    assert_eq!(agent.must(&["exec", "box", "cat", "/etc/planted"]), "content");
    let changes = agent.must(&["diff", "box"]);
    assert!(changes.contains("A /srv/other\n") && changes.contains("C /etc\n"), "{changes}");
    agent.must(&["stop", "-t", "0", "box"]);
    // Copying also works for a stopped container.
    agent.must(&["cp", &path("back"), "box:/srv/late"]);
    let archive = path("export.tar");
    agent.must(&["export", "-o", &archive, "box"]);
    let listed = Command::new("tar").args(["-tf", &archive]).output().unwrap();
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(listed.contains("srv/late") && listed.contains("bin/busybox"), "{listed}");
    agent.must(&["start", "box"]);
    assert_eq!(agent.must(&["exec", "box", "cat", "/srv/late"]), "content");
}

/// Runs `ctl cp - TARGET` with `archive` on stdin.
fn unpack(agent: &Agent, archive: &[u8], target: &str) -> std::process::Output {
    let mut child = Command::new(binary("ctl"))
        .args(["--host", &format!("unix://{}", agent.socket().display()), "cp", "-", target])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // If ctl exits early, its stderr explains why.
    let _ = child.stdin.take().unwrap().write_all(archive);
    child.wait_with_output().unwrap()
}

#[test]
fn copies_all_file_types() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let run = ["run", "-d", "--name", "box", "--device-cgroup-rule", "b 7:9 r"];
    agent.must(&[&run[..], &["busybox", "sleep", "1000"]].concat());
    let here = agent.dir().join("here");
    let path = |name: &str| here.join(name).display().to_string();
    let setup_script = "mkdir -p /k/sub; cd /k; mkfifo pipe; mknod null c 1 3; mknod disk b 7 9; \
        echo text >file; ln file same; ln -s file link; ln -s /nowhere gone; chmod 6755 file";
    agent.must(&["exec", "box", "sh", "-c", setup_script]);
    // Sockets are skipped because tar cannot store them.
    let pid = inspect(&agent, "box")["summary"]["state"]["pid"].clone();
    let _in_there = UnixListener::bind(format!("/proc/{pid}/root/k/socket")).unwrap();
    let kinds = "cd $0; stat -c '%n %F %a %t:%T' disk file gone link null pipe same; readlink link; \
        [ file -ef same ] && [ ! -e socket ] && cat file";
    let wanted = "disk block special file 644 7:9\nfile regular file 6755 0:0\n\
        gone symbolic link 777 0:0\nlink symbolic link 777 0:0\n\
        null character special file 644 1:3\npipe fifo 644 0:0\nsame regular file 6755 0:0\nfile\ntext\n";
    fs::create_dir(&here).unwrap();
    agent.must(&["cp", "-a", "box:/k", &path("k")]);
    let seen = Command::new("/bin/busybox").args(["sh", "-c", kinds, &path("k")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&seen.stdout), wanted, "{seen:?}");
    // Without -a, devices and setuid bits are dropped to prevent privilege escalation on the host.
    let plain = agent.expect_exit(0, &["cp", "box:/k", &path("plain")]);
    assert!(plain.stderr.contains("devices skipped: 2"), "{plain:#?}");
    let plain = path("plain");
    let found =
        Command::new("find").args([&plain, "-type", "b,c", "-o", "-perm", "/7000"]).output();
    assert_eq!(found.unwrap().stdout, b"");
    // Copy only the contents, into a directory that does not exist yet.
    let _here = UnixListener::bind(here.join("k/socket")).unwrap();
    agent.must(&["cp", &path("k/."), "box:/new"]);
    agent.must(&["exec", "box", "test", "-d", "/new/sub"]);
    let seen = agent.must(&["exec", "box", "sh", "-c", kinds, "/new"]);
    // Inside the container the device is disabled as major 0, minor 7 * 512 + 9. Copying it out
    // restores its numbers.
    assert_eq!(seen, wanted.replace("7:9", "0:e09"));
    agent.must(&["cp", "-a", "box:/new/disk", &path(".")]);
    let found = fs::metadata(path("disk")).unwrap().rdev();
    assert_eq!(found, fs::metadata(path("k/disk")).unwrap().rdev());
    agent.must(&["cp", &path("k/."), "box:/new"]);
    agent.expect_exit(1, &["cp", &path("k/."), "box:/not/there"]);
    // An existing entry is replaced. Writing to the FIFO would block.
    agent.must(&["cp", &path("k/file"), "box:/new/pipe"]);
    assert_eq!(agent.must(&["exec", "box", "cat", "/new/pipe"]), "text\n");
    let archive = path("export.tar");
    agent.must(&["export", "-o", &archive, "box"]);
    let listed = Command::new("tar").args(["-tvf", &archive]).output().unwrap();
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(listed.contains("k/pipe") && listed.contains("k/disk"), "{listed}");

    let plain = Command::new("tar").args(["-cC", &path("k"), "file"]).output().unwrap().stdout;
    for (program, target) in
        [("cat", "/a"), ("gzip", "/b"), ("zstd", "/c"), ("xz", "/d"), ("bzip2", "/e")]
    {
        agent.must(&["exec", "box", "mkdir", target]);
        let packed = path(program);
        fs::write(&packed, &plain).unwrap();
        let archive =
            Command::new(program).stdin(fs::File::open(packed).unwrap()).output().unwrap();
        let done = unpack(&agent, &archive.stdout, &format!("box:{target}"));
        assert!(done.status.success(), "{program}: {done:?}");
        assert_eq!(agent.must(&["exec", "box", "cat", &format!("{target}/file")]), "text\n");
    }
    let done = unpack(&agent, b"\xfd7zXZ\0rest", "box:/a");
    assert!(String::from_utf8_lossy(&done.stderr).contains("xz"), "{done:?}");
    assert!(!unpack(&agent, &plain, "box:/nowhere").status.success());
}

#[test]
fn extracts_file_listed_twice_in_archive() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "600"]);
    let _path = agent.file("twice", "text");
    // tar stores the second entry as a hard link to the first.
    let tar = Command::new("tar").arg("-cC").arg(agent.dir()).args(["twice", "twice"]).output();
    assert!(unpack(&agent, &tar.unwrap().stdout, "box:/tmp").status.success());
    assert_eq!(
        agent.must(&["exec", "box", "sh", "-c", "ls -A /tmp; cat /tmp/twice"]),
        "twice\ntext"
    );
}

#[test]
fn copy_uses_mounts_of_stopped_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let host = agent.dir().join("shared");
    fs::create_dir(&host).unwrap();
    fs::write(host.join("known"), "the host's").unwrap();
    let (bind, fixed) = (format!("{}:/bind", host.display()), format!("{}:/ro:ro", host.display()));
    let args =
        ["-v", "data:/data", "-v", "/own", "-v", &bind, "-v", &fixed, "busybox", "sleep", "1000"];
    agent.must(&[&["create", "--name", "box"][..], &args].concat());
    let file = agent.file("new", "copied");
    let back = agent.dir().join("back").display().to_string();
    for target in ["/data/new", "/own/new", "/bind/new", "/new"] {
        agent.must(&["cp", &file, &format!("box:{target}")]);
        agent.must(&["cp", &format!("box:{target}"), &back]);
        assert_eq!(fs::read_to_string(&back).unwrap(), "copied");
    }
    assert_eq!(fs::read_to_string(host.join("new")).unwrap(), "copied");
    assert!(agent.expect_exit(1, &["cp", &file, "box:/ro/other"]).stderr.contains("Read-only"));
    agent.must(&["cp", "box:/ro/known", &back]);
    // As in Docker, export and diff exclude mounts.
    let archive = agent.dir().join("export.tar").display().to_string();
    for _ in 0..2 {
        agent.must(&["export", "-o", &archive, "box"]);
        let listed = Command::new("tar").args(["-tf", &archive]).output().unwrap();
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        let is_listed =
            |name: &str| listed.lines().any(|line| line.trim_start_matches("./") == name);
        assert!(is_listed("new") && !is_listed("data/new") && !is_listed("bind/known"), "{listed}");
        assert!(!agent.must(&["diff", "box"]).contains("/new/"));
        agent.must(&["start", "box"]);
    }
    let seen = agent.must(&["exec", "box", "cat", "/data/new", "/own/new", "/bind/new", "/new"]);
    assert_eq!(seen, "copied".repeat(4));
    agent.must(&["create", "--name", "fixed", "--read-only", "-v", "/own", "busybox"]);
    assert!(agent.expect_exit(1, &["cp", &file, "fixed:/etc/new"]).stderr.contains("Read-only"));
    agent.must(&["cp", &file, "fixed:/own/new"]);
}

#[test]
fn copy_cannot_escape_through_proc_root() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let marker = agent.dir().join("marker");
    let file = agent.file("new", "copied");
    agent.must(&["run", "-d", "--name", "pid", "--pid", "host", "busybox", "sleep", "1000"]);
    let args = ["-v", "/proc:/host:ro", "busybox", "sleep", "1000"];
    agent.must(&[&["run", "-d", "--name", "bind"][..], &args].concat());
    agent.must(&[&["create", "--name", "made"][..], &args].concat());
    let own = std::process::id();
    for (container, proc) in [("pid", "/proc"), ("bind", "/host"), ("made", "/host")] {
        let there = format!("{container}:{proc}/{own}/root{}", marker.display());
        let into = agent.expect_exit(1, &["cp", &file, &there]);
        assert!(!marker.exists(), "{container}: written to the host: {into:#?}");
        let out = format!("{container}:{proc}/{own}/root/etc/hostname");
        agent.expect_exit(1, &["cp", &out, &agent.dir().join("stolen").display().to_string()]);
        assert!(!agent.dir().join("stolen").exists(), "{container}: read from the host");
        if container != "made" {
            let link = format!("ln -s {proc}/{own}/root{} /way", agent.dir().display());
            agent.must(&["exec", container, "sh", "-c", &link]);
            agent.expect_exit(1, &["cp", &file, &format!("{container}:/way/marker")]);
            agent.expect_exit(1, &["cp", "-L", &format!("{container}:/way"), &agent.file("x", "")]);
            assert!(!marker.exists(), "{container}: written to the host through a symlink");
        }
    }
}

#[test]
fn copies_directory_with_long_name() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let (dir, copy) = (format!("/{}", "long".repeat(30)), agent.dir().join("copy/"));
    agent.must(&["run", "--name", "box", "busybox", "mkdir", "-p", &format!("{dir}/inner")]);
    agent.must(&["cp", &format!("box:{dir}"), copy.to_str().unwrap()]);
    assert!(copy.join("inner").is_dir());
}

#[test]
fn diff_reports_directory_mode_change() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    for (name, mode, changes) in [("same", "755", ""), ("other", "700", "C /etc\n")] {
        agent.must(&["run", "--name", name, "busybox", "chmod", mode, "/etc"]);
        assert_eq!(agent.must(&["diff", name]), changes);
    }
}

#[test]
fn exec_does_not_create_working_directory() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    agent.must(&["run", "-d", "--name", "box", "busybox", "sleep", "600"]);
    assert_ne!(agent.ctl(&["exec", "-w", "/missing", "box", "true"]).code, 0);
    agent.expect_exit(1, &["exec", "box", "test", "-e", "/missing"]);
}
