//! Backups with each kind of restic: too old, Debian's 0.14 and a current release.

#![allow(clippy::print_stderr)] // A failure's output names the version.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, getxattr, setxattr};
use shoal_tests::{Agent, Output, serial_guard, skip, test_artifact, until};

use super::faults::{entries, repository};
use super::volume_backups::{assert_fails, ctl, deploy, in_volume};

/// `cap_net_raw=ep`, as setcap(8) writes it.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// A node whose restic can be replaced while it runs.
struct Node {
    agent: Agent,
    restic: PathBuf,
}

impl Node {
    fn start() -> Self {
        let mut agent = Agent::prepare();
        // restic's container has its own /tmp.
        agent.separate_files();
        let bin = agent.host_path("/srv/bin");
        fs::create_dir(&bin).unwrap();
        let path = format!("/srv/bin:{}", std::env::var("PATH").unwrap());
        agent.set_environment(&[("PATH", &path)]);
        agent.restart();
        agent.import_busybox();
        Self { agent, restic: bin.join("restic") }
    }

    /// Selects the restic of a test artifact, or else the distribution's.
    fn use_restic(&self, artifact: Option<&str>) {
        eprintln!("restic of {artifact:?}");
        let _ = fs::remove_file(&self.restic);
        if let Some(name) = artifact {
            fs::copy(test_artifact(&format!("{name}/bin/restic")), &self.restic).unwrap();
        }
    }

    fn volume_dir(&self, name: &str) -> PathBuf {
        let volumes = entries(self.agent.dir().join("data/volumes"));
        let mut copies =
            volumes.filter(|dir| dir.file_name().unwrap().to_str().unwrap().starts_with(name));
        copies.next().unwrap().join("_data")
    }
}

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 64];
    getxattr(path, name, &mut value[..]).ok().map(|length| value[..length].to_vec())
}

/// Changes a byte in the file of the snapshot `id`, and returns the file.
fn damage(repository: &str, id: &str) -> PathBuf {
    let mut files = entries(format!("{repository}/snapshots"));
    let file = files.find(|file| file.file_name().unwrap().to_str().unwrap().starts_with(id));
    let file = file.unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[40] ^= 1;
    fs::write(&file, bytes).unwrap();
    file
}

#[test]
fn outdated_restic_is_reported_and_never_finds_damage() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let node = Node::start();
    let agent = &node.agent;
    deploy(agent, &repository(agent), "stop: false");
    in_volume(agent, "true");
    // The release of Ubuntu 22.04.
    fs::write(&node.restic, "#!/bin/sh\necho restic 0.12.1 compiled with go1.18.1\n").unwrap();
    fs::set_permissions(&node.restic, fs::Permissions::from_mode(0o755)).unwrap();

    assert_fails(agent, "volume backup app_data", "restic 0.12.1 is too old");
    for done in [agent.ctl(&["backup", "check", "app_data"]), agent.ctl(&["node", "check"])] {
        let text = format!("{}{}", done.stdout, done.stderr);
        assert!(text.contains("restic 0.12.1 is too old") && !text.contains("damaged"), "{text}");
        assert!(text.contains("github.com/restic/restic/releases"), "{text}");
    }

    node.use_restic(None);
    ctl(agent, 0, "volume backup app_data");
}

#[test]
#[ignore = "make acceptance"]
fn foreign_security_attributes_restore_with_every_restic() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let node = Node::start();
    let agent = &node.agent;
    // Unlike a paused copy, the live files have their labels.
    deploy(agent, &repository(agent), "stop: false");
    in_volume(agent, "mkdir share; echo text >share/file; echo >ping; echo >labeled");
    let attributes: [(&str, &str, &[u8]); 9] = [
        (".", "security.NTACL", b"root\0acl"),
        ("share", "security.NTACL", b"directory"),
        ("share/file", "security.selinux", b"system_u:object_r:container_file_t:s0\0"),
        ("share/file", "security.NTACL", b"\x04\0file"),
        ("share/file", "user.DOSATTRIB", b"0x20"),
        ("labeled", "security.SMACK64", b"share"),
        ("labeled", "security.capability", &CAPABILITY),
        ("labeled", "user.note", b"after the label"),
        ("ping", "security.capability", &CAPABILITY),
    ];
    for (path, name, value) in attributes {
        setxattr(node.volume_dir("app_data").join(path), name, value, XattrFlags::empty()).unwrap();
    }

    for (round, writer) in [None, Some("minio")].into_iter().enumerate() {
        node.use_restic(writer);
        ctl(agent, 0, "volume backup app_data");
        for (index, reader) in [None, Some("minio")].into_iter().enumerate() {
            node.use_restic(reader);
            let copy = format!("copy{round}{index}");
            ctl(agent, 0, &format!("volume restore app_data --as {copy}"));

            let dir = node.volume_dir(&copy);
            assert_eq!(fs::read_to_string(dir.join("share/file")).unwrap(), "text\n");
            // Whether restic 0.14 can set an SELinux label depends on the kernel.
            for (path, name, value) in attributes.iter().filter(|row| row.1 != "security.selinux") {
                let expected = (*name != "security.SMACK64").then_some(*value);
                assert_eq!(xattr(&dir.join(path), name).as_deref(), expected, "{name} of {path}");
            }
        }
    }
}

#[test]
#[ignore = "make acceptance"]
fn unreadable_snapshot_is_named_and_stops_no_backup() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    for restic in [None, Some("minio")] {
        let node = Node::start();
        node.use_restic(restic);
        let agent = &node.agent;
        let repository = repository(agent);
        deploy(agent, &repository, "stop: false, keep: {last: 10}");
        let save = |text: &str| {
            in_volume(agent, &format!("echo {text} >f"));
            ctl(agent, 0, "volume backup app_data")
        };
        let content = |volume: &str| fs::read_to_string(node.volume_dir(volume).join("f")).unwrap();
        let older = save("older").stdout.trim().to_owned();
        let newest = save("newest").stdout.trim().to_owned();
        let file = damage(&format!("{repository}/app_data"), &newest);
        let is_named = |done: &Output| {
            let text = format!("{}{}", done.stdout, done.stderr);
            assert!(text.contains(&format!("cannot read the snapshot {newest}")), "{text}");
        };

        is_named(&ctl(agent, 0, "volume snapshots app_data"));
        is_named(&ctl(agent, 1, "volume restore app_data --as latest"));
        is_named(&ctl(agent, 0, &format!("volume restore app_data {older} --as chosen")));
        assert_eq!(content("chosen"), "older\n");

        is_named(&save("later"));
        ctl(agent, 0, "volume restore app_data --as latest");
        assert_eq!(content("latest"), "later\n");
        is_named(&ctl(agent, 1, "backup check app_data"));

        fs::remove_file(file).unwrap();
        ctl(agent, 0, "backup check --acknowledge-loss app_data");
    }
}

#[test]
#[ignore = "make acceptance"]
fn cluster_restore_names_an_unreadable_backup() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let original = Agent::start();
    let repository = repository(&original);
    let key = ctl(&original, 0, &format!("backup policy set {repository}")).stdout;
    ctl(&original, 0, "backup run");
    ctl(&original, 0, "backup run");
    let ids = ctl(&original, 0, "volume snapshots -q _cluster").stdout;
    let newest = ids.lines().last().unwrap();
    damage(&format!("{repository}/_cluster"), newest);

    let spare = Agent::start();
    let key = spare.file("key", key.lines().last().unwrap());
    let done = ctl(&spare, 0, &format!("cluster restore {repository} --recovery-key-file {key}"));
    assert!(done.stderr.contains(&format!("cannot read the snapshot {newest}")), "{done:?}");
}

#[test]
#[ignore = "make acceptance"]
fn region_from_aws_region_reaches_restic_and_the_bucket_check() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let node = Node::start();
    let agent = &node.agent;
    let program = |name: &str| test_artifact(&format!("minio/bin/{name}")).display().to_string();
    let server = format!(
        "MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=secret-key MINIO_SITE_REGION=eu-west-1 \
         MINIO_UPDATE=off HOME={dir} {} server --address 127.0.0.1:9000 {dir}/minio",
        program("minio"),
        dir = agent.dir().display()
    );
    let _server = agent.host.start("env", &Vec::from_iter(server.split(' ')));
    let mc = |line: &str| {
        let mut command = agent.host.command(&program("mc"));
        command.env("HOME", agent.dir()).env("no_proxy", "*");
        command.env("MC_HOST_s3", "http://admin:secret-key@127.0.0.1:9000");
        Output::of(command.args(line.split(' ')))
    };
    until("MinIO answers", || mc("mb --region eu-west-1 s3/backups"), |done| done.code == 0);
    assert_eq!(mc("version enable s3/backups").code, 0);

    let credentials = |region: &str| {
        let text = format!("AWS_ACCESS_KEY_ID=admin\nAWS_SECRET_ACCESS_KEY=secret-key\n{region}");
        format!(
            "backup policy set s3:http://127.0.0.1:9000/backups --credentials-file {}",
            agent.file("s3.env", &text)
        )
    };
    // restic would find the right region by itself if it ignored the variable.
    assert_fails(agent, &credentials("AWS_REGION=us-west-2"), "region is us-west-2");
    for (restic, region) in [(None, "AWS_REGION=eu-west-1"), (Some("minio"), "")] {
        node.use_restic(restic);
        ctl(agent, 0, &credentials(region));
        ctl(agent, 0, "backup run");
        let shown = ctl(agent, 0, "backup policy show").stdout;
        assert!(shown.contains("versioned") && !shown.contains("neither"), "{shown}");
    }
}
