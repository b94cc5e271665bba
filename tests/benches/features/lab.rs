//! One node, a Git server and dockerd with one input, and the shell in which cases run.

use std::fs;
use std::path::PathBuf;

use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use shoal_proto::FILE_DESCRIPTOR_SET;
use shoal_tests::bench_docker::BenchDocker;
use shoal_tests::bench_stats::cpu_seconds;
use shoal_tests::{
    DockerCli, GitFixture, Host, Output, binary, current_docker_client, timeout_multiplier,
};

use crate::table::{DIR, Group, Input, Steps};

/// Time limit of one command, in seconds.
const COMMAND_TIMEOUT: u32 = 120;

pub(crate) struct Lab {
    dockerd: Option<(BenchDocker, Host)>,
    docker_cli: DockerCli,
    variables: Vec<(&'static str, String)>,
    api: DescriptorPool,
    /// The working directory of all commands.
    dir: PathBuf,
    node: GitFixture,
}

impl Lab {
    /// Starts the daemons, and creates the input.
    pub(crate) fn start(group: &Group, input: &Input) -> Self {
        let node = GitFixture::start();
        let (agent, repository) = (&node.agent, node.server.repository("app"));
        let dockerd = (group.dockerd && BenchDocker::is_available()).then(|| {
            let host = Host::new();
            (BenchDocker::start(&host, "docker"), host)
        });

        let text = |path: PathBuf| path.display().to_string();
        let dockerd_socket = dockerd.as_ref().map(|(daemon, _)| text(daemon.socket()));
        let variables = vec![
            ("n", input.count.to_string()),
            ("unit", input.unit.clone()),
            ("CTL", text(binary("ctl"))),
            ("DOCKER", text(current_docker_client("docker"))),
            ("DOCKERD_SOCKET", dockerd_socket.unwrap_or_default()),
            ("AGENT_DIR", text(agent.dir().to_owned())),
            ("AGENT_ADDRESS", agent.host.address().to_owned()),
            ("REPOSITORY_DIR", text(repository.dir)),
            ("REPOSITORY_URL", repository.url),
        ];
        let dir = agent.dir().join("work");
        fs::create_dir(&dir).unwrap();

        let docker_cli = DockerCli::current(&agent.docker_socket());
        let api = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
        let lab = Self { dockerd, docker_cli, variables, api, dir, node };
        lab.shell("ctl", &format!("prepare_lab\n{}", group.setup));
        lab
    }

    pub(crate) fn has_docker(&self) -> bool {
        self.dockerd.is_some()
    }

    /// Takes one sample, and returns its elapsed time or its CPU time in milliseconds.
    pub(crate) fn time(&self, steps: &Steps, is_cpu_time: bool) -> f64 {
        let Steps { cli, call, before, run, check } = steps;
        if let Some(call) = call {
            self.write_request(call);
        }
        // The `sync` keeps earlier writes out of the sample.
        self.shell(cli, &format!("rm -rf out headers new; mkdir new\n{before}\nsync -f ."));

        // The time of a process includes that of its finished children.
        let processes = [self.node.agent.pid(), std::process::id()];
        let cpu_before = cpu_seconds(&processes);
        // Bash reads the clock, so that its own start does not count.
        let now = "${EPOCHREALTIME/./}";
        let timed = format!("started={now}\n{{\n{run}\n}} >out\necho $(({now} - started))");
        let micros: f64 = self.shell(cli, &timed).trim().parse().unwrap();
        let cpu = cpu_seconds(&processes) - cpu_before;

        self.shell(cli, check);
        if is_cpu_time { cpu * 1000.0 } else { micros / 1000.0 }
    }

    /// Writes the message of `SERVICE/METHOD JSON` to the file `request`, as a gRPC frame.
    fn write_request(&self, call: &str) {
        let (path, json) = call.split_once(' ').unwrap();
        let (service, name) = path.split_once('/').unwrap();
        let service = self.api.get_service_by_name(&format!("shoal.v1.{service}")).unwrap();
        let method = service.methods().find(|method| method.name() == name).unwrap();

        let json = self.shell("ctl", &format!("cat <<END\n{json}\nEND"));
        let mut parser = serde_json::Deserializer::from_str(&json);
        let message = DynamicMessage::deserialize(method.input(), &mut parser).unwrap();
        let message = message.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        fs::write(self.dir.join("request"), [&[0][..], &length, &message].concat()).unwrap();
    }

    /// Runs `script` on the node, asserts that it succeeds and returns its stdout.
    fn shell(&self, cli: &str, script: &str) -> String {
        let mut command = self.node.agent.host.command("timeout");
        command.arg((COMMAND_TIMEOUT * timeout_multiplier()).to_string());
        command.args(["bash", "-c", &format!(". '{DIR}/functions.sh'\n{script}")]);
        command.current_dir(&self.dir).env("cli", cli).envs(self.variables.iter().cloned());
        self.docker_cli.configure(&mut command);

        let Output { code, stdout, stderr } = Output::of(&mut command);
        assert_eq!(code, 0, "with $cli={cli}:\n{script}\n{stderr}");
        stdout
    }
}
