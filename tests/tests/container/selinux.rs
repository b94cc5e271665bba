//! Docker's SELinux options on a host without SELinux.

use std::path::Path;

use shoal_prereq::lacks;
use shoal_tests::{serial_guard, skip};

use super::{run, start};

const COMPOSE: &str = "
services:
  confined: &base
    {image: busybox, init: true, command: sleep 1000, volumes: ['a:/a:Z'],
     security_opt: ['label:type:container_t', 'label=level:s0:c1,c2']}
  plain: {<<: *base, volumes: ['b:/b:z'], security_opt: ['label:disable']}
volumes: {a: {}, b: {}}
";

#[test]
fn label_options_are_validated_and_accepted() {
    let _turn = serial_guard();
    if skip() || lacks("a host without SELinux", !Path::new("/sys/fs/selinux/context").exists()) {
        return;
    }
    let agent = start();
    let options = ["user:u", "role:r", "type:t", "filetype:f", "level:s0:c1,c2"]
        .map(|option| format!("--security-opt=label={option}"));
    let mut args: Vec<&str> = options.iter().map(String::as_str).collect();
    args.extend(["-v", "/etc:/host:ro,Z", "busybox", "echo", "ok"]);
    assert_eq!(run(&agent, &args), "ok\n");
    let typo = agent.expect_exit(125, &["run", "--security-opt=label=typ:t", "busybox"]);
    assert!(typo.stderr.contains("type:TYPE"), "{typo:#?}");

    agent.must(&["stack", "deploy", "-f", &agent.file("compose.yml", COMPOSE), "app"]);
    let spec = |name| agent.must(&["service", "inspect", "--format", "api", name]);
    assert!(spec("app_confined").contains("\"relabel\": \"Z\""), "{}", spec("app_confined"));
    assert!(!spec("app_plain").contains("\"z\""));
}
