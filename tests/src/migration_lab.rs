//! A host with an agent and a real Docker, which runs the Compose project `app`: PostgreSQL under a
//! writing client, and a service with a bind mount and an anonymous volume.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::{
    Agent, BackgroundProcess, DockerCli, Dockerd, Output, binary, current_docker_client,
    images_missing, skip, test_artifact, until,
};

/// Inserts increasing numbers with the command in its arguments, and prints each committed number
/// with the time.
const WRITER: &str = r#"n=0; while sleep 0.05; do n=$((n+1))
    "$@" "insert into notes values ($n)" 2>/dev/null && echo $n $(date +%s.%N); done"#;
/// Always uses one source port, so that its conntrack entry outlives the engine that created it.
const UDP_CLIENT: &str = "import socket, sys
client = socket.socket(type=socket.SOCK_DGRAM)
client.bind(('', 7001))
client.settimeout(1)
client.sendto(b'?', (sys.argv[1], 7000))
print(client.recv(1000).decode(), end='')";

pub struct MigrationLab {
    writer: Option<BackgroundProcess>,
    pub docker: DockerCli,
    pub dockerd: Dockerd,
    pub agent: Agent,
}

impl MigrationLab {
    /// Returns once the client writes, or `None` if a prerequisite is missing.
    #[must_use]
    pub fn start() -> Option<Self> {
        if skip() || images_missing(["postgres", "python"]) {
            return None;
        }
        // Docker comes first, so that it sets the policy of the FORWARD chain to DROP.
        let mut agent = Agent::prepare();
        let dockerd = Dockerd::start(&agent.host)?;
        agent.restart();
        let docker = DockerCli::debian(&dockerd.socket());
        let mut lab = Self { writer: None, docker, dockerd, agent };
        for image in ["postgres", "python"] {
            let archive = test_artifact(&format!("{image}.tar")).display().to_string();
            lab.docker.must(&["import", "-c", r#"ENTRYPOINT ["/start"]"#, &archive, image]);
        }
        ["app/shared", "client"].iter().for_each(|dir| fs::create_dir_all(lab.path(dir)).unwrap());
        fs::write(lab.path("app/compose.yml"), include_str!("migration_lab/compose.yml")).unwrap();
        fs::write(lab.path("app/shared/witness.py"), include_str!("migration_lab/witness.py"))
            .unwrap();
        let mut tar = Command::new("tar");
        must(tar.arg("-xf").arg(test_artifact("postgres.tar")).current_dir(lab.path("client")));
        lab.compose(&["up", "-d"]);
        lab.query("create table notes (number int primary key)");
        let mut writer = lab.agent.host.command_outside("sh");
        writer.args(["-c", WRITER, "sh", "chroot"]).args(lab.psql());
        writer.stdout(fs::File::create(lab.path("acknowledged")).unwrap());
        lab.writer = Some(BackgroundProcess(writer.spawn().unwrap()));
        lab.assert_served_by("docker");
        Some(lab)
    }

    /// Returns the path of a file of the lab. The project is in `app`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.agent.dir().join(name)
    }

    /// Runs Compose against Docker.
    pub fn compose(&self, args: &[&str]) {
        let mut compose = Command::new(current_docker_client("docker-compose"));
        self.docker.configure(&mut compose);
        must(compose.args(args).current_dir(self.path("app")));
    }

    /// Builds the command that migrates the project.
    #[must_use]
    pub fn migrate_command(&self, flags: &[&str]) -> Command {
        let mut ctl = self.agent.on_node(binary("ctl").to_str().unwrap());
        self.docker.configure(&mut ctl);
        ctl.arg(format!("--host=unix://{}", self.agent.socket().display()));
        ctl.args(["migrate", "--yes", "app"]).args(flags);
        ctl
    }

    /// Runs `ctl migrate` and asserts that it succeeds.
    pub fn migrate(&self, flags: &[&str]) -> Output {
        must(&mut self.migrate_command(flags))
    }

    /// Returns the arguments of chroot(1) that precede a statement.
    fn psql(&self) -> [String; 4] {
        let url = format!("postgres://postgres:db@{}?connect_timeout=2", self.agent.host.address());
        [self.path("client").display().to_string(), "/usr/bin/psql".into(), url, "-qAtc".into()]
    }

    fn query(&self, sql: &str) -> String {
        let run =
            || Output::of(self.agent.host.command_outside("chroot").args(self.psql()).arg(sql));
        until("the database responds", run, |done| done.code == 0).stdout
    }

    /// Waits for further inserts. Returns all acknowledged numbers, with their times in seconds.
    pub fn acknowledged(&self) -> Vec<(u32, f64)> {
        let read = || -> Vec<(u32, f64)> {
            let text = fs::read_to_string(self.path("acknowledged")).unwrap();
            let rows = text.lines().filter_map(|line| line.split_once(' '));
            rows.map(|(number, time)| (number.parse().unwrap(), time.parse().unwrap())).collect()
        };
        let before = read().len();
        until("the client writes", || read().len(), |count| *count >= before + 3);
        read()
    }

    /// Returns the acknowledged numbers that the database lacks.
    #[must_use]
    pub fn lost_rows(&self) -> BTreeSet<u32> {
        let expected: BTreeSet<u32> = self.acknowledged().iter().map(|row| row.0).collect();
        let text = self.query("select * from notes");
        let found: BTreeSet<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
        &expected - &found
    }

    /// Asserts that only `engine` ("docker" or "shoal") runs the project, and that the two have never
    /// overlapped. Returns the engines that have stopped it, according to the anonymous volume.
    pub fn assert_served_by(&self, engine: &str) -> String {
        let host = &self.agent.host;
        let ask =
            || Output::of(host.command_outside("python3").args(["-c", UDP_CLIENT, host.address()]));
        let answer = until("the UDP port answers", ask, |done| done.code == 0).stdout;
        let (serving, stops) = answer.split_once(':').unwrap();
        assert_eq!(serving, engine);
        let others = match engine {
            "docker" => self.agent.must(&["ps", "-q"]),
            _ => self.docker.must(&["ps", "-q"]),
        };
        assert_eq!(others, "", "the other engine has containers");
        assert!(!self.path("app/shared/second-writer").exists(), "both engines ran at once");
        self.acknowledged();
        stops.trim().to_owned()
    }
}

#[track_caller]
fn must(command: &mut Command) -> Output {
    let output = Output::of(command);
    assert_eq!(output.code, 0, "{command:?}\n{}{}", output.stdout, output.stderr);
    output
}
