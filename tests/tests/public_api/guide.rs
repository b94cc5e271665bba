//! Follows docs/guides/api.md with third-party gRPC clients.

use std::fs;
use std::process::Command;

use shoal_tests::{Agent, TestCluster, example, serial_guard, skip, test_artifact, until};

/// A shell that is set up as the guide's "Connect" section describes.
pub(crate) struct Shell<'a> {
    agent: &'a Agent,
    token: String,
}

impl<'a> Shell<'a> {
    pub(crate) fn new(agent: &'a Agent) -> Self {
        let _ = agent.file("ca.pem", &agent.must(&["cluster", "ca"]));
        for name in ["client.py", "compose.yml"] {
            let _ =
                agent.file(name, &fs::read_to_string(example("python-client").join(name)).unwrap());
        }
        Self {
            agent,
            token: agent.create_token("clock", &["--role", "deployer", "--stack", "clock"]),
        }
    }

    fn command(&self, script: &str) -> Command {
        let script = script
            .replace(
                "/usr/share/shoal",
                example("../proto").canonicalize().unwrap().to_str().unwrap(),
            )
            .replace("/run/shoal/shoal.sock", self.agent.socket().to_str().unwrap());
        let mut command = self.agent.host.command("bash");
        command.args(["-ec", &script]).current_dir(self.agent.dir());
        command.env("SHOAL_HOST", self.agent.api_url()).env("SHOAL_TOKEN", &self.token);
        command.env("PYTHONPATH", test_artifact("python-grpc"));
        for name in ["http_proxy", "https_proxy", "HTTPS_PROXY"] {
            command.env_remove(name);
        }
        command
    }

    /// Runs a script that must succeed, and returns its stdout followed by its stderr.
    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.command(script).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{script}\n{text}");
        text
    }

    /// Runs the `console` blocks of a section, and checks that the shown lines appear in order.
    pub(crate) fn follow(&self, heading: &str) -> String {
        let guide = fs::read_to_string(example("../docs/guides/api.md")).unwrap();
        let section = guide.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
        let lines = section.split("```").filter_map(|block| block.strip_prefix("console\n"));
        let (commands, shown): (Vec<_>, Vec<_>) =
            lines.flat_map(str::lines).partition(|line| line.starts_with("$ "));
        let commands: Vec<_> = commands.iter().map(|line| &line[2..]).collect();
        let output = self.run(&commands.join("\n"));
        let mut lines = output.lines();
        for expected in shown.into_iter().filter(|line| *line != "...") {
            assert!(lines.any(|line| line == expected), "{expected:?} is missing:\n{output}");
        }
        output
    }
}

const LIST_BY_REFLECTION: &str = r#"python3 -c '
import client
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import *
database = ProtoReflectionDescriptorDatabase(client.connect(client.HOSTS[0]))
print(database.get_services(), database.FindFileContainingSymbol("shoal.v1.Secrets"))'"#;

#[test]
fn python_example_lists_watches_and_deploys() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    let shell = Shell::new(agent);
    shell.follow("Write a client in Python");

    let output = agent.file("watch.out", "");
    let mut watch =
        shell.command("exec timeout 120 python3 client.py watch >watch.out").spawn().unwrap();
    let read = || fs::read_to_string(&output).unwrap();
    until("the snapshot", read, |text| text.contains("clock_tick 2/2"));
    agent.must(&["service", "scale", "--detach", "clock_tick=1"]);
    until("the change", read, |text| text.contains("clock_tick 1/1"));
    agent.must(&["token", "revoke", "clock"]);
    assert_eq!(watch.wait().unwrap().code(), Some(1));

    let _ = agent.file("bad.yml", "services:\n  web:\n    image: busybox\n    prots: []\n");
    let output = shell.run(&format!(
        "SHOAL_HOST=unix:///run/shoal/shoal.sock\n! python3 client.py list shop\n\
         ! python3 client.py deploy bad.yml bad\n{LIST_BY_REFLECTION}"
    ));
    for text in
        ["reason NOT_FOUND, kind stack", "bad.yml:4:5: ", "'shoal.v1.Control'", "Creates a secret."]
    {
        assert!(output.contains(text), "{text:?} is missing:\n{output}");
    }
    assert!(!output.contains("shoal.v1.Raft"), "{output}");
}
