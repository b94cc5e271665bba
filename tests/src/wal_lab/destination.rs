//! The destination of the backups, and direct access to the repositories in it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::s3::S3Server;
use crate::{Agent, BackgroundProcess, Host, Output, Switch, test_artifact, until};

/// The number of the destination's host on the switch.
const HOST: u8 = 9;

/// The kind of a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// A directory that all nodes share. They use the distribution's restic.
    Directory,
    /// A bucket of MinIO. The nodes use a current restic.
    Minio,
}

impl Storage {
    /// Selects the restic of an agent that has not started yet.
    pub fn prepare(self, agent: &mut Agent) {
        agent.set_environment(&[("PATH", &self.path())]);
    }

    fn path(self) -> String {
        let path = std::env::var("PATH").unwrap();
        match self {
            Self::Directory => path,
            Self::Minio => format!("{}:{path}", test_artifact("minio/bin").display()),
        }
    }
}

/// An empty destination, which is deleted on drop.
pub struct Destination {
    storage: Storage,
    _server: Option<BackgroundProcess>,
    /// A host outside the cluster, which runs the server.
    pub host: Host,
    dir: tempfile::TempDir,
}

impl Destination {
    #[must_use]
    pub fn start(storage: Storage, switch: &Switch) -> Self {
        let (host, dir) = (switch.host(HOST), tempfile::tempdir().unwrap());
        // MinIO takes a directory for a bucket.
        fs::create_dir(dir.path().join("backups")).unwrap();
        let server = (storage == Storage::Minio).then(|| start_minio(&host, &dir));
        Self { storage, _server: server, host, dir }
    }

    /// Returns the arguments that name the destination in `backup policy set` and `cluster restore`.
    #[must_use]
    pub fn arguments(&self, agent: &Agent) -> String {
        match self.storage {
            Storage::Directory => self.files().display().to_string(),
            Storage::Minio => format!(
                "s3:http://{}:9000/backups --credentials-file {}",
                self.host.address(),
                agent.file("s3.env", &S3Server::credentials_file())
            ),
        }
    }

    /// Makes this the destination of the cluster's backup policy. Returns the recovery key.
    pub fn set_policy(&self, agent: &Agent) -> String {
        let set = format!("backup policy set {} --schedule @yearly", self.arguments(agent));
        agent.must(&Vec::from_iter(set.split(' ')))
    }

    /// Returns the directory with the stored objects.
    #[must_use]
    pub fn files(&self) -> PathBuf {
        self.dir.path().join("backups")
    }

    /// Runs `work` while the directory is missing, or while the server gets no packets.
    pub fn during_outage<T>(&self, switch: &Switch, work: impl FnOnce() -> T) -> T {
        let hidden = self.dir.path().join("hidden");
        match self.storage {
            Storage::Directory => fs::rename(self.files(), &hidden).unwrap(),
            Storage::Minio => switch.plug(HOST, false),
        }
        let result = work();
        match self.storage {
            Storage::Directory => fs::rename(&hidden, self.files()).unwrap(),
            Storage::Minio => switch.plug(HOST, true),
        }
        result
    }

    /// Returns the repository of the snapshots of `app_data`.
    #[must_use]
    pub fn repository(&self, agent: &Agent) -> Repository<'_> {
        let shown = agent.expect_exit(0, &["backup", "key", "--volume", "app_data"]);
        let location = shown.stderr.lines().find_map(|line| line.strip_prefix("Repository: "));
        let password = shown.stdout.trim().to_owned();
        Repository { destination: self, location: location.unwrap().to_owned(), password }
    }

    /// Returns the repository of the log of `app_data`.
    #[must_use]
    pub fn log_repository(&self, agent: &Agent) -> Repository<'_> {
        let volume = self.repository(agent);
        Repository { location: format!("{}/_wal", volume.location), ..volume }
    }

    /// Lists the path, size and modification time of each stored file, apart from restic's locks.
    #[must_use]
    pub fn objects(&self) -> Vec<String> {
        let mut find = Command::new("find");
        find.arg(self.files()).args(["-type", "f", "!", "-path", "*/locks/*"]);
        let listed = Output::of(find.args(["-printf", "%s %T@ %P\n"])).stdout;
        let mut objects: Vec<String> = listed.lines().map(str::to_owned).collect();
        objects.sort();
        objects
    }
}

fn start_minio(host: &Host, dir: &tempfile::TempDir) -> BackgroundProcess {
    let [(_, user), (_, password)] = S3Server::CREDENTIALS;
    let line = format!(
        "HOME={dir} MINIO_ROOT_USER={user} MINIO_ROOT_PASSWORD={password} MINIO_UPDATE=off \
         MINIO_BROWSER=off {} server {dir}",
        test_artifact("minio/bin/minio").display(),
        dir = dir.path().display(),
    );
    let process = host.start("env", &Vec::from_iter(line.split(' ')));
    let ready = || host.get_from_loopback(9000, "/minio/health/cluster");
    until("MinIO is ready", ready, Option::is_some);
    process
}

/// A restic repository in a destination.
pub struct Repository<'a> {
    destination: &'a Destination,
    pub location: String,
    pub password: String,
}

impl Repository<'_> {
    /// Returns a command in whose environment restic opens the repository.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let Destination { host, storage, dir, .. } = self.destination;
        let mut command = host.command(program);
        command.env("PATH", storage.path()).env("no_proxy", "*").envs(S3Server::CREDENTIALS);
        command.env("RESTIC_REPOSITORY", &self.location).env("RESTIC_PASSWORD", &self.password);
        command.env("RESTIC_CACHE_DIR", dir.path().join(".cache"));
        command
    }

    /// Runs restic, which must succeed, and returns its output.
    pub fn restic(&self, args: &[&str]) -> String {
        let done = Output::of(self.command("restic").args(args));
        assert_eq!(done.code, 0, "restic {args:?}: {done:#?}");
        done.stdout
    }
}
