//! Runs the modules of Ansible's `community.docker` collection against the Docker socket.

use shoal_tests::{Agent, Output, serial_guard, skip, test_artifact};

#[test]
#[ignore = "make acceptance"]
fn ansible_modules_report_no_change_on_a_second_run() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let (docker, mut ansible) = (agent.docker(), agent.on_node("python3"));
    docker.configure(&mut ansible);
    ansible.env("PYTHONPATH", test_artifact("ansible")).env("HOME", agent.dir());
    ansible.envs([("ANSIBLE_PIPELINING", "1"), ("LC_ALL", "C.UTF-8")]);
    let playbook = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/docker_api/current_clients/ansible/playbook.yml"
    );
    let output = Output::of(ansible.args(["-m", "ansible.cli.playbook", "--diff", playbook]));
    assert_eq!(output.code, 0, "{}\n{}", output.stdout, output.stderr);
}
