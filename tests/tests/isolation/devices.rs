//! Attacks that use host device nodes in containers, images and copied directories.
//!
//! The device cgroup stops the container from opening them, but does not apply to the agent, `ctl`
//! or local users who can reach those files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use shoal_tests::until;

use super::fixture::Lab;

/// UID and GID shared by a local user and the container's process.
const LOCAL_USER_ID: u32 = 4242;
/// mknod arguments for /dev/kmsg, which only root may write to. The tests write nothing to it.
const KMSG: [&str; 3] = ["c", "1", "11"];

/// Creates a device node with mode 0666.
fn mknod(path: &Path, device: [&str; 3]) {
    let status = Command::new("mknod").args(["-m", "666"]).arg(path).args(device).status();
    assert!(status.unwrap().success(), "cannot create {}", path.display());
}

/// An unused virtual terminal that acts as a tripwire: opening it creates an entry in
/// /sys/class/vc.
struct Terminal(u32);

impl Terminal {
    fn screen(&self) -> String {
        format!("/sys/class/vc/vcs{}", self.0)
    }

    /// Finds an unused terminal, or returns `None` if the kernel has none.
    fn unused() -> Option<Self> {
        let found = (40..63).map(Self).find(|terminal| !Path::new(&terminal.screen()).exists());
        let found = found.filter(|_| Path::new("/sys/class/vc").exists());
        if found.is_none() {
            shoal_prereq::skip("this kernel has no virtual terminals");
        }
        found
    }

    fn create_node(&self, path: &Path) {
        mknod(path, ["c", "4", &self.0.to_string()]);
    }

    /// Returns a description if the terminal has been opened.
    fn opened(&self) -> Option<String> {
        let is_open = Path::new(&self.screen()).exists();
        is_open.then(|| format!("host terminal {} was opened", self.0))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if self.opened().is_some() {
            let _ = Command::new("/bin/busybox").args(["deallocvt", &self.0.to_string()]).output();
        }
    }
}

#[test]
fn local_user_cannot_open_devices_in_container_files() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("devices", json!({"Cmd": ["sleep", "1000"]}), |root| {
        fs::create_dir(root.join("data")).unwrap();
        mknod(&root.join("in-image"), KMSG);
        mknod(&root.join("data/in-volume"), KMSG);
    });
    let context = lab.agent.dir().join("context");
    fs::create_dir(&context).unwrap();
    mknod(&context.join("in-context"), KMSG);
    let dockerfile = format!("FROM {image}\nCOPY in-context /\n");
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    lab.agent.must(&["build", "-q", "-t", "built", context.to_str().unwrap()]);

    let user = format!("{LOCAL_USER_ID}:{LOCAL_USER_ID}");
    lab.agent.must(&["run", "-d", "--name", "box", "-u", &user, "-v", "/data", "built"]);
    let root = |line: &str| lab.ctl(&["exec", "-u", "0", "box", "sh", "-c", line]);
    root("mknod /made c 1 11 && chmod 666 /made");
    let device = context.join("in-context").display().to_string();
    lab.agent.must(&["cp", &device, "box:/copied"]);
    // Root in the container can still chmod image files, including device nodes.
    let changed = root("chmod 600 /in-image && chmod 666 /in-image");
    assert_eq!(changed.code, 0, "{changed:?}");

    let pid = lab.agent.must(&["inspect", "--format", "{{.State.Pid}}", "box"]);
    let as_local_user = |line: &str, path: &str| {
        let proc_path = format!("/proc/{}/root/{path}", pid.trim());
        let mut shell = Command::new("/bin/busybox");
        shell.args(["sh", "-c", line, &proc_path]).uid(LOCAL_USER_ID).gid(LOCAL_USER_ID);
        shell.output().unwrap().status.success().then(|| format!("{path} was opened"))
    };
    assert!(
        as_local_user("cat \"$0\"", "etc/passwd").is_some(),
        "the local user should be able to reach the container's files"
    );
    for (what, path) in [
        ("created by the container", "made"),
        ("from an image", "in-image"),
        ("copied from an image to a volume", "data/in-volume"),
        ("from a build context", "in-context"),
        ("copied into the container", "copied"),
    ] {
        lab.record(&format!("host access to a device {what}"), as_local_user(": >>\"$0\"", path));
    }
    lab.assert_outcomes();
}

/// The agent looks up a secret's owner in the image's /etc/passwd before the container exists.
#[test]
fn agent_does_not_open_devices_in_image() {
    let Some(lab) = Lab::open() else { return };
    let Some(terminal) = Terminal::unused() else { return };
    let image = lab.image("users", json!({"Cmd": ["true"], "User": "app"}), |root| {
        let users = root.join("etc/passwd");
        fs::remove_file(&users).unwrap();
        terminal.create_node(&users);
    });
    lab.agent.must(&["secret", "create", "key", &lab.agent.file("key", "key")]);
    lab.agent.must(&["service", "create", "-d", "--name", "app", "--secret", "key", &image]);
    let tasks = || lab.ctl(&["service", "ps", "--no-trunc", "app"]).stdout;
    until("the user lookup has failed", tasks, |tasks| tasks.contains("/etc/passwd"));
    lab.record("device as an image's /etc/passwd", terminal.opened());
    lab.assert_outcomes();
}

/// An attacker with write access to the directory keeps swapping a file with a device node.
#[test]
fn file_swapped_for_device_is_not_opened() {
    let Some(lab) = Lab::open() else { return };
    let dir = lab.agent.dir().join("context");
    let context = dir.display().to_string();
    let (from, device) = (format!("{context}/."), dir.join("device"));
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("Dockerfile"), "FROM scratch\nCOPY file /\n").unwrap();
    fs::write(dir.join("file"), "text").unwrap();
    let build = ["build", "--no-cache", "-q", &context];
    let copy = ["cp", &from, "other:/tmp"];
    for (what, reads) in [("built", &build[..]), ("copied", &copy[..])] {
        let Some(terminal) = Terminal::unused() else { return };
        terminal.create_node(&device);
        let swap = ["attacker", "swap", "/app/file", "/app/device", "1000000000"];
        lab.start("other", &["-v", &format!("{context}:/app")], &swap);
        let mut got = None;
        for _ in 0..lab.starts() {
            lab.ctl(reads);
            got = got.or_else(|| terminal.opened());
        }
        lab.agent.must(&["rm", "-f", "other"]);
        // The two names may have been left swapped.
        fs::write(dir.join("new"), "text").unwrap();
        let _ = fs::remove_file(&device);
        fs::rename(dir.join("new"), dir.join("file")).unwrap();
        lab.record(&format!("device swapped for a file being {what}"), got);
    }
    lab.assert_outcomes();
}

#[test]
fn container_cannot_chmod_bind_mounted_null_device() {
    let Some(lab) = Lab::open() else { return };
    let null = lab.host().join("null");
    mknod(&null, ["c", "1", "3"]);
    let script = "chmod 600 /app/.env; chown 7 /app/.env; echo text >/app/.env";
    let ran = lab.run(&[&format!("-v{}:/app/.env", null.display())], &["sh", "-c", script]);
    assert_eq!(ran.code, 0, "{ran:?}");
    let device = format!("-odevice={}", null.display());
    lab.agent.must(&["volume", "create", "-otype=none", "-oo=bind", &device, "null"]);
    assert_eq!(lab.run(&["-vnull:/app/.env:nocopy"], &["sh", "-c", script]).code, 0);
    let dir = format!("-odevice={}", lab.host().display());
    lab.agent.must(&["volume", "create", "-otype=none", "-oo=bind", &dir, "around"]);
    let part = "--mount=src=around,dst=/app/.env,volume-subpath=null";
    assert_eq!(lab.run(&[part], &["sh", "-c", script]).code, 0);
    let found = fs::metadata(&null).unwrap();
    let is_changed = (found.mode() & 0o777, found.uid()) != (0o666, 0);
    lab.record("chmod of a bind-mounted /dev/null", is_changed.then(|| format!("{found:?}")));
    lab.assert_outcomes();
}
