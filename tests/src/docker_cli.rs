//! Runs a real Docker CLI against an agent's Docker socket.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::{Agent, Output, test_artifact};

/// A Docker CLI with its own configuration directory. It ignores the user's Docker settings.
pub struct DockerCli {
    program: PathBuf,
    socket: PathBuf,
    config: tempfile::TempDir,
    is_classic: bool,
}

impl Agent {
    /// Returns the path of the Docker API socket.
    #[must_use]
    pub fn docker_socket(&self) -> PathBuf {
        self.dir().join("run/docker.sock")
    }

    /// Returns Debian's Docker CLI, connected to this agent.
    #[must_use]
    pub fn docker(&self) -> DockerCli {
        DockerCli::debian(&self.docker_socket())
    }
}

/// Returns the path of a current `docker`, `docker-compose` or `traefik`. Only `make acceptance`
/// and `make bench` install them.
#[must_use]
pub fn current_docker_client(name: &str) -> PathBuf {
    test_artifact("docker-clients/bin").join(name)
}

impl DockerCli {
    /// Returns Debian's CLI, which `make test` unpacks.
    #[must_use]
    pub fn debian(socket: &Path) -> Self {
        Self::new(shoal_prereq::program("docker").into(), socket)
    }

    /// Returns a current CLI with the buildx and Compose plugins; see [`current_docker_client`].
    #[must_use]
    pub fn current(socket: &Path) -> Self {
        let cli = Self::new(current_docker_client("docker"), socket);
        let plugins = cli.config.path().join("cli-plugins");
        fs::create_dir(&plugins).unwrap();
        symlink(current_docker_client("docker-compose"), plugins.join("docker-compose")).unwrap();
        symlink(current_docker_client("docker-buildx"), plugins.join("buildx")).unwrap();
        let wrapper = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docker_cli/buildx.sh");
        symlink(wrapper, plugins.join("docker-buildx")).unwrap();
        cli
    }

    fn new(program: PathBuf, socket: &Path) -> Self {
        assert!(program.exists(), "{} is missing; run the tests with make", program.display());
        let config = tempfile::Builder::new().prefix("shoal-docker-cli-").tempdir().unwrap();
        // Without any entry, `docker login` would use the user's credential helper.
        fs::write(config.path().join("config.json"), r#"{"auths":{"unused.invalid":{}}}"#).unwrap();
        Self { program, socket: socket.to_owned(), config, is_classic: false }
    }

    /// Makes the CLI use the classic build protocol instead of BuildKit's.
    #[must_use]
    pub fn classic(self) -> Self {
        Self { is_classic: true, ..self }
    }

    /// Gives `command` the environment in which Docker clients use this socket.
    pub fn configure(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("DOCKER_") || text.starts_with("COMPOSE_") {
                command.env_remove(&name);
            }
        }
        command.env("DOCKER_HOST", format!("unix://{}", self.socket.display()));
        command.env("DOCKER_CONFIG", self.config.path());
        if self.is_classic {
            command.env("DOCKER_BUILDKIT", "0");
        }
    }

    /// Creates a `docker` command without running it.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        self.configure(command.args(args));
        command
    }

    #[must_use]
    pub fn run(&self, args: &[&str]) -> Output {
        Output::of(&mut self.command(args))
    }

    /// Runs `docker`, asserts that it succeeds and returns its stdout.
    pub fn must(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert_eq!(output.code, 0, "docker {args:?}: {output:#?}");
        output.stdout
    }

    /// Runs `docker` and asserts that it fails with `message` on stderr.
    pub fn must_fail(&self, args: &[&str], message: &str) -> Output {
        let output = self.run(args);
        let has_failed = output.code != 0 && output.stderr.contains(message);
        assert!(has_failed, "docker {args:?} should fail with {message:?}: {output:#?}");
        output
    }

    /// Runs `docker`, asserts that it succeeds and parses its stdout.
    #[must_use]
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.must(args)).unwrap()
    }

    /// Runs a shell script in which `docker` is this CLI.
    #[must_use]
    pub fn shell(&self, script: &str) -> Output {
        let bin = self.program.parent().unwrap().display();
        let mut command = Command::new("sh");
        command.env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()));
        self.configure(command.args(["-ec", script]));
        Output::of(&mut command)
    }

    /// Sends a request with curl, and returns the status code and the body. `@PATH` sends a file.
    #[must_use]
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-sg", "-m", "60", "-X", method, "-w", "\n%{http_code}", "--unix-socket"]);
        curl.arg(&self.socket).arg(format!("http://localhost{path}"));
        if !body.is_empty() {
            curl.args(["-H", "Content-Type: application/json", "--data-binary", body]);
        }
        let output = Output::of(&mut curl);
        let (body, status) = output.stdout.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), body.to_owned())
    }
}
