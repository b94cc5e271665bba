//! `ctl` on a user's machine, over SSH and through the API port.

use shoal_tests::{Laptop, Sshd, TestCluster, serial_guard, skip, until};

/// Commands that pass files, descriptors or a terminal between the client and the node.
const CLIENT_SIDE_COMMANDS: &str = r#"
ctl build -q -t app --secret id=key,src=app/note app
ctl save -o app.tar app; ctl load -i app.tar
ctl run -d --name box app sleep 1000
ctl cp app/Dockerfile box:/uploaded; ctl cp box:/uploaded copy; cmp copy app/Dockerfile
test "$(echo piped | ctl exec -i box cat)" = piped
script -qec 'ctl exec -it box sh -c "test -t 0 && cat /note"' /dev/null | grep hello
ctl export -o box.tar box; ctl import box.tar flat
ctl rm -f box
ctl exec app_web.1 true
ctl service logs app_web
"#;

fn assert_fails(laptop: &Laptop, args: &[&str], message: &str) {
    let output = laptop.ctl(args);
    assert!(output.code == 1 && output.stderr.contains(message), "{args:?}: {output:#?}");
}

#[test]
fn unprivileged_user_works_through_contexts() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let (manager, worker) = (&cluster.managers[0], &cluster.workers[0]);
    cluster.deploy(manager, 2);
    let (mut laptop, sshd) = (Laptop::new(cluster.switch.host(50)), Sshd::start(&manager.host));
    laptop.allow_ssh(&[&sshd]);
    let token = manager.create_token("ann", &["--role", "admin"]);
    let ssh = format!("{}{}", sshd.url(), manager.socket().display());
    let (first, second) = (worker.api_url(), manager.api_url());
    laptop.must(&["context", "create", "shell", &ssh]);
    laptop.shell(&format!("echo {token} | ctl context create api {first} {second} --token-stdin"));
    assert_eq!(laptop.shell("stat -c %a .config/shoal/contexts/api.json"), "600\n");
    laptop.file("app/note", "hello\n");
    let steps =
        "FROM busybox\nCOPY note /\nRUN --mount=type=secret,id=key cmp /run/secrets/key /note\n";
    laptop.file("app/Dockerfile", steps);
    for context in ["shell", "api"] {
        laptop.must(&["context", "use", context]);
        laptop.shell(CLIENT_SIDE_COMMANDS);
    }
    let listed = laptop.must(&["context", "ls"]);
    assert!(listed.contains("api *") && !listed.contains(&token), "{listed}");

    // The first host serves the API only while it is a manager.
    let warnings =
        || Some(laptop.ctl(&["node", "ls"])).filter(|it| it.code == 0).map(|it| it.stderr);
    let failover = Some(format!("warning: {first} is unavailable; using {second}\n"));
    assert_eq!(warnings(), failover);
    manager.must(&["node", "promote", "w1"]);
    until("the new manager serves the API", warnings, |text| text.as_deref() == Some(""));
    until("w1 is demoted", || manager.ctl(&["node", "demote", "w1"]), |output| output.code == 0);
    until("the client fails over", warnings, |text| *text == failover);

    assert_fails(&laptop, &["context", "create", "api", &ssh], "already exists");
    assert_fails(&laptop, &["context", "create", "../x", &ssh], "invalid context name");
    assert_fails(&laptop, &["context", "rm", "api"], "is in use");
    laptop.must(&["context", "rm", "-f", "api"]);
    assert_eq!(laptop.must(&["context", "show"]), "default\n");
    assert_fails(&laptop, &["--context", "api", "ps"], "no such context");
    assert_fails(&laptop, &["-H", &format!("{ssh}.missing"), "ps"], "is it running?");
    laptop.set_env("SHOAL_HOST", &second);
    assert_fails(&laptop, &["ps"], "requires an API token");
    laptop.set_env("SHOAL_TOKEN", &token);
    laptop.must(&["ps"]);
    // A node's certificate has the same root CA, but must not receive the token.
    assert_fails(&laptop, &["-H", &first.replace("2378", "2377"), "ps"], "token was not sent");
}
