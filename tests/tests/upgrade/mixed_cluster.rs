//! A cluster that starts with the binaries in `SHOAL_UPGRADE_FROM` and is upgraded node by node.

use std::path::PathBuf;
use std::process::Command;

use shoal_proto::PROTOCOL_VERSION;
use shoal_tests::{API_FLAGS, Agent, Output, TestCluster, binary, until};

use super::must;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Release {
    Old,
    New,
}

impl Release {
    pub(super) fn binary(self, name: &str) -> PathBuf {
        let old = std::env::var_os("SHOAL_UPGRADE_FROM").expect("run make test-upgrade");
        match self {
            Self::Old => PathBuf::from(old).join(name),
            Self::New => binary(name),
        }
    }

    /// Replaces both programs of a node, as a package does.
    pub(super) fn install(self, agent: &mut Agent) {
        agent.set_program(self.binary("agent"));
        agent.set_ctl(self.binary("ctl"));
    }

    pub(super) fn ctl(self, agent: &Agent, line: &str) -> Output {
        self.shell(agent, &format!("ctl {line}"))
    }

    /// Runs a script with this release's `ctl` in the directory of `agent`. Commands connect to the
    /// agent's socket, unless they name a context.
    pub(super) fn shell(self, agent: &Agent, script: &str) -> Output {
        let mut shell = agent.host.command("sh");
        shell.args(["-ec", &format!("PATH=$0:$PATH\n{script}")]).arg(self.binary(""));
        shell.env("SHOAL_HOST", format!("unix://{}", agent.socket().display()));
        shell.env("SHOAL_CONFIG", "contexts").env("DOCKER_CONFIG", agent.docker_config());
        Output::of(shell.current_dir(agent.dir()))
    }

    /// Runs [`Self::ctl`], asserts that it succeeds and returns its stdout.
    #[track_caller]
    pub(super) fn must(self, agent: &Agent, line: &str) -> String {
        self.shell_must(agent, &format!("ctl {line}"))
    }

    /// Runs [`Self::shell`], asserts that it succeeds and returns its stdout.
    #[track_caller]
    pub(super) fn shell_must(self, agent: &Agent, script: &str) -> String {
        let output = self.shell(agent, script);
        assert_eq!(output.code, 0, "{self:?} {script}: {output:#?}");
        output.stdout
    }
}

/// Returns whether `FROM` names a minor release, such as `0.3`.
pub(super) fn is_from(release: &str) -> bool {
    let version = Output::of(Command::new(Release::Old.binary("agent")).arg("--version"));
    version.stdout.starts_with(&format!("agent {release}."))
}

/// Reports the test as skipped, and returns `true`, if `FROM` names none of these minor releases.
pub(super) fn skip_unless_from(releases: &[&str]) -> bool {
    let is_other = !releases.iter().any(|release| is_from(release));
    if is_other {
        shoal_prereq::skip(&format!("the old release is not {}", releases.join(" or ")));
    }
    is_other
}

/// Nodes are identified by their index in [`TestCluster::agents`].
pub(super) struct MixedCluster {
    pub(super) nodes: TestCluster,
    pub(super) releases: Vec<Release>,
    unlock_key: Option<String>,
}

impl MixedCluster {
    pub(super) fn start(managers: u8, workers: u8) -> Self {
        let install = |agent: &mut Agent| Release::Old.install(agent);
        let nodes = TestCluster::start_prepared(managers, workers, API_FLAGS, install);
        Self { releases: vec![Release::Old; nodes.agents().len()], nodes, unlock_key: None }
    }

    pub(super) fn enable_autolock(&mut self) {
        must(self.agent(0), "cluster update --autolock");
        self.unlock_key = Some(must(self.agent(0), "cluster unlock-key -q").trim().to_owned());
    }

    pub(super) fn agent(&self, node: usize) -> &Agent {
        self.nodes.agents()[node]
    }

    pub(super) fn agent_mut(&mut self, node: usize) -> &mut Agent {
        self.nodes.managers.iter_mut().chain(&mut self.nodes.workers).nth(node).unwrap()
    }

    pub(super) fn leader(&self) -> usize {
        until("there is a leader", || self.nodes.leader(self.agent(0)), Option::is_some).unwrap()
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.agent_mut(node).kill("-TERM");
    }

    fn resume(&mut self, node: usize) {
        self.agent_mut(node).restart_worker();
        if let Some(key) = self.unlock_key.as_ref().filter(|_| node < self.nodes.managers.len()) {
            self.agent(node).must(&["cluster", "unlock", key]);
        }
    }

    /// Restarts a node with the new release. After the last manager, waits for the new protocol.
    pub(super) fn upgrade(&mut self, node: usize) {
        self.stop(node);
        Release::New.install(self.agent_mut(node));
        self.releases[node] = Release::New;
        self.resume(node);
        self.nodes.wait_until_healthy();
        if !self.releases[..self.nodes.managers.len()].contains(&Release::Old) {
            let active = format!("(protocol {PROTOCOL_VERSION})");
            until(
                &active,
                || self.agent(0).ctl(&["status"]),
                |output| output.stdout.contains(&active),
            );
        }
    }

    /// Restarts managers until `node` is the leader of three.
    pub(super) fn elect(&mut self, node: usize) {
        let leader = self.leader();
        if leader == node {
            return;
        }
        // The third manager misses a write, so it cannot win the election.
        let third = 3 - leader - node;
        self.stop(third);
        must(self.agent(leader), "cluster join-token --rotate worker");
        self.stop(leader);
        self.resume(third);
        let elected = || self.nodes.leader(self.agent(node));
        until("the manager is elected", elected, |found| *found == Some(node));
        self.resume(leader);
        self.nodes.wait_until_healthy();
    }
}
