//! Deploys that would lose data, a variable or another project's site.

use shoal_tests::{Agent, serial_guard, skip};

const BASE: &str = "image: busybox, command: sleep 1000, stop_grace_period: 0s";

/// Deploys `file` as the stack `shop`, and returns the error output.
fn deploy(agent: &Agent, code: i32, file: &str, flags: &[&str]) -> String {
    let args = [&["stack", "deploy", "--monitor", "0s", "-f", file, "shop"][..], flags].concat();
    agent.expect_exit(code, &args).stderr
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn refused_deploy_changes_nothing_and_consent_is_specific() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let project = |name: &str, worker: &str, volume: &str| {
        let text = format!(
            "services:\n  db: {{{BASE}, environment: [PASSWORD], volumes: ['{volume}:/data']}}\n  \
             {worker}: {{{BASE}}}\nvolumes: {{{volume}: {{}}}}"
        );
        agent.file(name, &text)
    };
    let variables = agent.file("shop.env", "PASSWORD=real-value");
    let with_variables = ["--env-file", variables.as_str()];
    let file = project("shop.yml", "mail", "data");
    deploy(&agent, 0, &file, &with_variables);
    agent.must(&["exec", "shop_db", "touch", "/data/rows"]);
    let tasks = agent.running("shop");

    let refusal = deploy(&agent, 1, &file, &[]);
    assert_has(&refusal, &["unsets variable PASSWORD", "--accept unset-variable"]);
    assert!(!refusal.contains("real-value"), "{refusal}");
    assert_has(&deploy(&agent, 1, &file, &["--yes"]), &["--accept unset-variable"]);

    std::fs::create_dir(agent.dir().join("blog")).unwrap();
    let other = project("blog/blog.yml", "feed", "data");
    let refusal = deploy(&agent, 1, &other, &with_variables);
    assert_has(&refusal, &["shop.yml", "blog.yml", "shop_mail", "--accept other-project"]);

    let file = project("shop.yml", "mail", "typo");
    let refusal = deploy(&agent, 1, &file, &["--accept", "unset-variable"]);
    assert_has(&refusal, &["empty or other data at /data", "--accept other-data"]);
    assert_eq!(agent.running("shop"), tasks);

    deploy(&agent, 0, &file, &["--accept", "unset-variable,other-data"]);
}
