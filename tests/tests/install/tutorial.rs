//! Runs the commands in the README and the getting-started pages against real agents.
//!
//! - In a `console` block, `$ COMMAND` runs on node-1 and `node-N$ COMMAND` on node N. Each line
//!   below a command must appear in its output, in any order. `...` marks omitted lines.
//! - A command must succeed, unless its shown output has a line that starts with `error:`.
//! - A `yaml` block is saved under the name in its first line, `# NAME`.
//! - A `toml` block configures the agents that are started after it.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use shoal_tests::{Agent, Switch, binary, hello_tar, serial_guard, skip, until};

/// Shell functions that adapt the commands to a test host. The example image is already built.
const SHELL_PRELUDE: &str = r#"
set -eo pipefail
exec 2>&1
sudo() { "$@"; }
ctl() { "$CTL" "$@"; }
curl() { command curl --max-time 5 --noproxy '*' "$@"; }
examples/hello/image.sh() { cat "$HELLO_TAR"; }
"#;

/// Commands that are safe to repeat until the cluster has converged.
const POLLED: [&str; 4] = ["curl ", " ls", " ps ", " logs "];

const TOKEN_PREFIX: &str = "SHOAL-1-";

/// A command and the output that the page shows for it.
struct Step<'a> {
    node: u8,
    command: &'a str,
    shown: Vec<&'a str>,
}

fn parse_prompt(line: &str) -> Option<Step<'_>> {
    let (host, command) = line.split_once("$ ")?;
    let node: u8 = if host.is_empty() { 1 } else { host.strip_prefix("node-")?.parse().ok()? };
    Some(Step { node, command, shown: Vec::new() })
}

fn parse_steps(block: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in block.lines().filter(|line| !line.is_empty() && *line != "...") {
        match parse_prompt(line) {
            Some(step) => steps.push(step),
            None => steps.last_mut().expect("a block starts with a command").shown.push(line),
        }
    }
    steps
}

/// Masks a word that can differ between runs.
fn mask(word: &str) -> &str {
    let is_id = word.len() >= 12 && word.chars().all(|c| c.is_ascii_alphanumeric());
    let is_number = word.parse::<u64>().is_ok() || word.parse::<Ipv4Addr>().is_ok();
    let is_task = word.contains('_') && word.contains('.');
    let is_node_or_token = word.starts_with("node-") || word.starts_with(TOKEN_PREFIX);
    if is_id || is_number || is_task || is_node_or_token { "?" } else { word }
}

/// Returns the masked words of a line, without table cells that hold an age.
fn stable_words(line: &str) -> Vec<&str> {
    let cells = line.split("  ").filter(|cell| !cell.ends_with(" ago"));
    let words = cells.flat_map(|cell| cell.split([' ', '"', ',', ':', '@', '{', '}']));
    words.filter(|word| !word.is_empty()).map(mask).collect()
}

impl Step<'_> {
    fn accepts(&self, succeeded: bool, output: &str) -> bool {
        let mut lines: Vec<Vec<&str>> = output.lines().map(stable_words).collect();
        for shown in &self.shown {
            let expected = stable_words(shown);
            let Some(index) = lines.iter().position(|line| *line == expected) else { return false };
            lines.swap_remove(index);
        }
        let should_fail = self.shown.iter().any(|line| line.starts_with("error:"));
        succeeded != should_fail
    }
}

/// The hosts and files of a reader who follows the pages.
struct Tutorial {
    agents: BTreeMap<u8, Agent>,
    switch: Switch,
    dir: tempfile::TempDir,
    config: String,
    /// The most recently printed join token.
    token: String,
}

impl Tutorial {
    fn new() -> Self {
        Self {
            agents: BTreeMap::new(),
            switch: Switch::new(),
            dir: tempfile::tempdir().unwrap(),
            config: String::new(),
            token: String::new(),
        }
    }

    fn follow(&mut self, page: &str) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
        let text = fs::read_to_string(path).unwrap();
        assert!(text.contains("```console\n"), "{page} has no commands");
        for block in text.split("```").skip(1).step_by(2) {
            let (language, body) = block.split_once('\n').unwrap();
            match language {
                "console" => {
                    for step in parse_steps(body) {
                        self.run(page, &step);
                    }
                }
                "yaml" => {
                    let name = body.lines().next().unwrap().strip_prefix("# ").unwrap();
                    fs::write(self.dir.path().join(name), body).unwrap();
                }
                "toml" => self.config = body.replace("SHOAL-1-...", &self.token),
                _ => {}
            }
        }
    }

    fn start_agent(&mut self, node: u8) {
        let name = format!("node-{node}");
        let mut agent = Agent::on(self.switch.host(node), &["--name", name.as_str()]);
        if self.config.is_empty() {
            agent.restart();
        } else {
            agent.write_config(&self.config);
            agent.restart_worker();
        }
        self.agents.insert(node, agent);
    }

    fn run(&mut self, page: &str, step: &Step<'_>) {
        if step.command == "sudo systemctl enable --now shoal" {
            self.start_agent(step.node);
            return;
        }
        let expected = format!("{page}: `{}` prints {:#?}", step.command, step.shown);
        let (succeeded, output) = if POLLED.into_iter().any(|word| step.command.contains(word)) {
            until(&expected, || self.shell(step), |result| step.accepts(result.0, &result.1))
        } else {
            self.shell(step)
        };
        assert!(step.accepts(succeeded, &output), "{expected}\nsucceeded: {succeeded}\n{output}");
        if let Some(token) = output.split_whitespace().find(|word| word.starts_with(TOKEN_PREFIX)) {
            self.token = token.to_owned();
        }
    }

    /// Runs the command. Returns whether it succeeded, and its combined stdout and stderr.
    fn shell(&self, step: &Step<'_>) -> (bool, String) {
        let agent = &self.agents[&step.node];
        let output = agent
            .host
            .command("bash")
            .arg("-c")
            .arg(format!("{SHELL_PRELUDE}{}", step.command))
            .current_dir(self.dir.path())
            .env("CTL", binary("ctl"))
            .env("HELLO_TAR", hello_tar())
            .env("SHOAL_HOST", format!("unix://{}", agent.socket().display()))
            .env("DOCKER_CONFIG", agent.docker_config())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[test]
fn readme_and_tutorial_work_as_written() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    Tutorial::new().follow("README.md");
    let mut tutorial = Tutorial::new();
    tutorial.follow("docs/getting-started/tutorial.md");
    assert_eq!(tutorial.agents.len(), 3);
}
