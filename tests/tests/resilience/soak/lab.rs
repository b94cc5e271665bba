//! The cluster and its surroundings: a client, a Git server, a backup repository and a pager.

use std::fs;
use std::process::Command;

use shoal_proto::v1::{ClusterVolume, ListClusterVolumesRequest, ListStacksRequest, Stack};
use shoal_tests::api_client::list;
use shoal_tests::{
    API_FLAGS, Agent, BackgroundProcess, GitRepository, GitServer, Host, HttpReceiver, Output,
    TestCluster, binary, until,
};

use super::journal::Journal;
use super::{NEVER_KILLED, NODES};

pub(super) const PAGER_PORT: u16 = 9000;
/// The values of `x-shoal-backup`, through which the versions cycle.
const BACKUP_METHODS: [&str; 3] =
    ["{max_pause: 15s}", "{dump: pg_dumpall -h /tmp, load: psql -h /tmp}", "{stop: true}"];

pub(super) struct Lab {
    client: Option<BackgroundProcess>,
    /// The host of the client and the deployer.
    outside: Host,
    _git: GitServer,
    pub(super) repository: GitRepository,
    pub(super) cluster: TestCluster,
    pub(super) journal: Journal,
    /// Receives the notifications of all managers.
    pub(super) pager: HttpReceiver,
    token: String,
    dir: tempfile::TempDir,
}

pub(super) fn host_number(node: usize) -> u8 {
    u8::try_from(node + 1).unwrap()
}

/// Runs `ctl` as an admin, asserts that it succeeds and returns its stdout.
pub(super) fn must(agent: &Agent, line: &str) -> String {
    let output = agent.ctl(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, 0, "ctl {line} failed\n{}{}", output.stdout, output.stderr);
    output.stdout
}

impl Lab {
    pub(super) fn start() -> Self {
        let cluster = TestCluster::start_prepared(3, 2, API_FLAGS, Agent::format_large_data);
        let (git, dir) = (GitServer::start(&cluster.switch), tempfile::tempdir().unwrap());
        let mut lab = Self {
            client: None,
            outside: cluster.switch.host(50),
            repository: git.repository("app"),
            _git: git,
            cluster,
            journal: Journal::create(dir.path().join("journal").to_str().unwrap()),
            pager: HttpReceiver::default(),
            token: String::new(),
            dir,
        };
        // All hosts see this directory, as they would a network filesystem.
        fs::create_dir(lab.path("backups")).unwrap();
        let manager = lab.manager();
        must(manager, "cluster update --encryption on");
        for agent in &lab.cluster.managers {
            // There is no registry, and any manager may have to resolve these tags.
            agent.import_packed("postgres");
            agent.import_packed("python");
            lab.pager.listen(&agent.host, PAGER_PORT);
        }
        must(manager, &format!("notify add pager http://127.0.0.1:{PAGER_PORT}/"));
        let create = format!("token create ci -q --role deployer --stack app {}", lab.grants());
        lab.token = must(manager, &create).trim().to_owned();
        lab
    }

    /// Starts writing through the ingress of every node.
    pub(super) fn start_client(&mut self) {
        let manager = self.manager();
        let ca = until("the CA exists", || manager.ctl(&["ingress", "ca"]), |ca| ca.code == 0);
        fs::write(self.path("ca.pem"), ca.stdout).unwrap();
        let (ca, journal) = (self.path("ca.pem"), self.path("journal"));
        let mut args = vec!["-c", include_str!("client.py"), &ca, &journal];
        args.extend(self.cluster.agents().into_iter().map(|agent| agent.host.address()));
        self.client = Some(self.outside.start("python3", &args));
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn grants(&self) -> String {
        format!("--grant domain=soak.lan --grant backup={}*", self.path("backups"))
    }

    /// Returns the manager on which the admin works.
    pub(super) fn manager(&self) -> &Agent {
        &self.cluster.managers[NEVER_KILLED[0]]
    }

    pub(super) fn agent(&mut self, node: usize) -> &mut Agent {
        self.cluster.managers.iter_mut().chain(&mut self.cluster.workers).nth(node).unwrap()
    }

    /// Starts a node that is switched off.
    pub(super) fn boot(&mut self, node: usize) {
        let host = self.cluster.switch.host(host_number(node));
        self.pager.listen(&host, PAGER_PORT);
        host.announce();
        self.agent(node).host = host;
        self.agent(node).restart_worker();
    }

    /// Writes the project into the Git working tree. The web image runs `defect` before its server.
    pub(super) fn write_project(&self, version: u32, defect: &str) {
        let method = BACKUP_METHODS[version as usize % BACKUP_METHODS.len()];
        let start = format!(
            "{defect}\nVERSION=\"{version} $(cat /run/secrets/key) $(hostname)\" \
             exec python3 /server.py\n"
        );
        for (name, text) in [
            ("compose.yml", &*include_str!("compose.yml").replace("BACKUP_METHOD", method)),
            ("Dockerfile", "FROM python\nCOPY server.py web.sh /\nCMD [\"sh\", \"/web.sh\"]\n"),
            ("server.py", include_str!("server.py")),
            ("web.sh", start.as_str()),
            ("key", "0"),
        ] {
            fs::write(self.repository.dir.join(name), text).unwrap();
        }
    }

    /// Returns a function that runs `ctl` in the project directory, and asserts that it finishes.
    pub(super) fn ctl(&self, is_deployer: bool, line: &str) -> impl FnOnce() -> Output + use<> {
        let mut command = Command::new("timeout");
        command.env("SHOAL_HOST", format!("unix://{}", self.manager().socket().display()));
        if is_deployer {
            let urls: Vec<_> = self.cluster.managers.iter().map(Agent::api_url).collect();
            command = self.outside.command("timeout");
            command.env("SHOAL_HOST", urls.join(",")).env("SHOAL_TOKEN", &self.token);
        }
        command.env("DOCKER_CONFIG", self.path("docker")).current_dir(&self.repository.dir);
        command.arg("240").arg(binary("ctl")).args(line.split(' '));
        let line = line.to_owned();
        move || {
            let output = Output::of(&mut command);
            assert_ne!(output.code, 124, "ctl {line} did not finish: {output:#?}");
            output
        }
    }

    pub(super) fn stack(&self) -> Stack {
        let find = || {
            let all = list(self.manager(), ListStacksRequest::default()).into_iter();
            all.filter_map(|summary| summary.stack)
                .find(|stack| stack.spec.as_ref().unwrap().name == "app")
        };
        until("the stack is listed", find, Option::is_some).unwrap()
    }

    pub(super) fn volume(&self) -> ClusterVolume {
        let find = || {
            let all = list(self.manager(), ListClusterVolumesRequest::default());
            all.into_iter().find(|volume| volume.name == "app_data")
        };
        until("the volume is listed", find, Option::is_some).unwrap()
    }

    pub(super) fn database_node(&self) -> usize {
        let name = self.volume().node_name;
        NODES.iter().position(|node| *node == name).unwrap()
    }

    /// Prints the state of the cluster after a failure.
    pub(super) fn describe(&self) {
        for line in
            ["node ls", "stack ls", "stack history app", "stack ps app --no-trunc", "alerts"]
        {
            let output = self.ctl(false, line)();
            eprintln!("$ ctl {line}\n{}{}", output.stdout, output.stderr);
        }
        for (name, agent) in NODES.iter().zip(self.cluster.agents()) {
            eprintln!("{name}: SHOAL_HOST=unix://{}", agent.socket().display());
        }
    }
}
