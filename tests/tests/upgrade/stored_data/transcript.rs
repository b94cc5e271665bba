//! Runs the `.txt` files in this directory. Each line of such a transcript is one of these:
//!
//! | Line | Meaning |
//! | --- | --- |
//! | `$ COMMAND` | A shell command that must succeed |
//! | `~ COMMAND` | The same, but repeated until it succeeds and has the expected output |
//! | An indented text | Text that the output of the previous command must contain |
//! | `[since N] TITLE` | Starts a section for the fixtures from protocol version N on |
//! | `[only N] TITLE` | Starts a section for the fixture of protocol version N |
//! | `# TEXT` | A comment |
//!
//! Commands run on the node, in `/srv`. `$PROTOCOL` is the current protocol version, and `$API` the
//! URL of the node's API port.

use std::ops::RangeInclusive;
use std::time::Duration;
use std::{env, fs};

use shoal_proto::PROTOCOL_VERSION;
use shoal_tests::{Agent, Output, binary, until_within};

/// How long a command is repeated. The longest wait is for a backup of the whole cluster, which
/// derives a key in each of its many calls of restic.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(240);

/// A command with its expected output.
struct Step<'a> {
    /// The protocol versions whose fixtures have what the command uses.
    versions: RangeInclusive<u32>,
    is_repeated: bool,
    command: &'a str,
    expected: Vec<&'a str>,
}

impl Step<'_> {
    fn is_satisfied_by(&self, output: &Output) -> bool {
        output.code == 0 && self.expected.iter().all(|text| output.stdout.contains(text))
    }
}

fn parse(transcript: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    let mut versions = 0..=u32::MAX;
    let number = |heading: &str| heading.split_once(']').unwrap().0.parse::<u32>().unwrap();
    for line in transcript.lines().filter(|line| !line.is_empty()) {
        match line.split_once(' ') {
            Some(("#", _)) => {}
            Some(("[since", rest)) => versions = number(rest)..=u32::MAX,
            Some(("[only", rest)) => versions = number(rest)..=number(rest),
            Some((prompt @ ("$" | "~"), command)) => {
                steps.push(Step {
                    versions: versions.clone(),
                    is_repeated: prompt == "~",
                    command,
                    expected: Vec::new(),
                });
            }
            Some(("", text)) => steps.last_mut().unwrap().expected.push(text.trim_start()),
            _ => panic!("invalid line in a transcript: {line}"),
        }
    }
    steps
}

/// Runs a shell command on the node. Its standard error becomes part of its standard output.
fn execute(agent: &Agent, command: &str) -> Output {
    let programs = binary("ctl").with_file_name("");
    let mut shell = agent.on_node("bash");
    shell.args(["-eo", "pipefail", "-c", &format!("exec 2>&1; cd /srv; {command}")]);
    shell.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap()));
    shell.env("HOME", "/srv/home").env_remove("XDG_CONFIG_HOME");
    shell.env("DOCKER_CONFIG", agent.docker_config());
    shell.env("SHOAL_HOST", format!("unix://{}", agent.socket().display()));
    shell.env("API", agent.api_url());
    Output::of(&mut shell)
}

/// Runs the steps of the transcript `name` that apply to the fixture of `version`.
pub(super) fn run(agent: &Agent, name: &str, version: u32) {
    let path = format!("{}/tests/upgrade/stored_data/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let transcript = fs::read_to_string(path).unwrap();
    let transcript = transcript.replace("$PROTOCOL", &PROTOCOL_VERSION.to_string());
    for step in parse(&transcript).iter().filter(|step| step.versions.contains(&version)) {
        let what = format!("fixture {version}: `{}` prints {:?}", step.command, step.expected);
        if step.is_repeated {
            until_within(
                REPEAT_TIMEOUT,
                &what,
                || execute(agent, step.command),
                |output| step.is_satisfied_by(output),
            );
        } else {
            let output = execute(agent, step.command);
            assert!(step.is_satisfied_by(&output), "expected that {what}:\n{}", output.stdout);
        }
    }
}
