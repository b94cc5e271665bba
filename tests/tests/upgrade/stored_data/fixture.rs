//! Unpacks the archives in tests/fixtures onto hosts like those of their recipe.

use std::path::{Path, PathBuf};
use std::process::Command;

use shoal_core::store::Store;
use shoal_manager::state_file::Backup;
use shoal_proto::{OLDEST_DATA_VERSION, PROTOCOL_VERSION};
use shoal_tests::{API_FLAGS, Agent, BackgroundProcess, Host, Output, Switch};

const TAR: &str =
    "tar --xattrs --xattrs-include='trusted.*' --xattrs-include='user.*' --numeric-owner";

/// The archive of one protocol version. It holds what the recipe had in `/srv`.
#[derive(Clone, Copy)]
pub(super) struct Fixture {
    pub(super) version: u32,
}

impl Fixture {
    pub(super) fn oldest() -> Self {
        Self { version: OLDEST_DATA_VERSION }
    }

    /// Returns the fixtures, oldest first. The current version need not have one until its release.
    pub(super) fn all() -> Vec<Self> {
        let current = Some(Self { version: PROTOCOL_VERSION }).filter(|own| own.path().exists());
        let released = (OLDEST_DATA_VERSION..PROTOCOL_VERSION).map(|version| Self { version });
        released.chain(current).collect()
    }

    fn path(self) -> PathBuf {
        format!("{}/fixtures/data-{}.tar.gz", env!("CARGO_MANIFEST_DIR"), self.version).into()
    }

    /// Decodes the cluster backup.
    pub(super) fn cluster_state(self) -> Store {
        let read = |name| {
            let mut tar = Command::new("tar");
            tar.arg("-xzOf").arg(self.path()).arg(name).output().unwrap().stdout
        };
        // Only later releases have this key, and only the newest of them encrypt the file with it.
        let key = String::from_utf8_lossy(&read("keys/recovery")).trim().parse().ok();
        Backup::open_exported(&read("cluster.backup"), None, key.as_ref()).unwrap().store
    }

    /// Prepares an agent that has no data, but has the archive's files in its `/srv`.
    pub(super) fn empty_node(self, host: Host, name: &str) -> Agent {
        let mut agent = Agent::on(host, &[&["--name", name], API_FLAGS].concat());
        agent.separate_files();
        shell(agent.dir(), &format!("{TAR} -C srv -xzpf '{}'", self.path().display()));
        agent
    }

    /// Prepares the manager, with the archive's directory `data_dir` as its data directory.
    pub(super) fn manager(self, switch: &Switch, data_dir: &str) -> Agent {
        let mut agent = self.empty_node(switch.host(1), "stored");
        agent.set_flags(
            &[&["--name", "stored", "--registry", "127.0.0.1:5000"], API_FLAGS].concat(),
        );
        shell(agent.dir(), &format!("mv srv/{data_dir} data"));
        agent
    }

    /// Prepares the worker.
    pub(super) fn worker(self, switch: &Switch) -> Agent {
        let agent = self.empty_node(switch.host(2), "second");
        shell(agent.dir(), "mv srv/worker data");
        agent
    }
}

/// Serves the Git repository in the manager's `/srv` from `host`.
pub(super) fn start_git_server(manager: &Agent, host: &Host) -> BackgroundProcess {
    let program = include_str!("../../../src/git_server.py");
    let dir = manager.host_path("/srv/git");
    host.start("python3", &["-c", program, dir.to_str().unwrap(), host.address(), "git-token"])
}

/// Runs `script` in `dir`, asserts that it succeeds and returns its output.
pub(super) fn shell(dir: &Path, script: &str) -> String {
    let output = Output::of(Command::new("sh").args(["-ec", script]).current_dir(dir));
    assert_eq!(output.code, 0, "{script}: {output:?}");
    output.stdout
}
