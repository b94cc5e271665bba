//! Repositories and servers that attack the leader.

use shoal_tests::{BackgroundProcess, Host};

use super::*;

/// Starts hostile_server.py on port 8000. Returns a function that reads its log of requests.
fn serve(host: &Host, log: String) -> (BackgroundProcess, impl Fn() -> String + use<>) {
    let process = host.start("python3", &["-c", include_str!("hostile_server.py"), &log]);
    let requests = move || fs::read_to_string(&log).unwrap();
    until("the server listens", &requests, |log| log.contains("listening"));
    (process, requests)
}

fn wait_for_cleanup(agent: &Agent, tasks: usize) {
    let containers = || fs::read_dir(agent.dir().join("run/containers")).unwrap().count();
    let state = || (temporary_dirs(agent), containers());
    until("the helpers and their files are gone", state, |state| *state == (0, tasks));
}

#[test]
#[ignore = "make acceptance"]
fn hostile_commits_are_refused_and_restart_nothing() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let good = repository.commit("Start", &[("compose.yaml", &compose("image: busybox"))]);
    assert_output(deploy(agent, &repository.url, &[]), 0, "");
    let tasks = agent.running("shop");
    let doubling = "echo A=aaaaaaaa > .env; for i in $(seq 40); do echo 'A=$A$A'; done >> .env";
    let nested = |levels: u32| {
        format!(
            "entry=\"100644 blob $(git hash-object -w compose.yaml)\"; for level in $(seq {levels}); do \
             tree=$(for i in $(seq 10); do printf '%s\\t%s\\n' \"$entry\" $i; done | git mktree); \
             entry=\"040000 tree $tree\"; done; echo $tree"
        )
    };
    let staged = |script: &str| format!("{script}; git add --all; git write-tree");
    for (script, expected) in [
        (staged("ln -sf /etc/passwd compose.yaml"), "a symlink points outside the repository"),
        (staged("ln -s /proc/self/environ .env"), "a symlink points outside the repository"),
        (staged("echo 'include: [/etc/passwd]' >> compose.yaml"), "outside the repository"),
        (
            staged("git clone -q . lib; echo 'include: [lib/compose.yaml]' > compose.yaml"),
            "./lib is a submodule",
        ),
        (staged(doubling), "expand to more than"),
        (nested(5), "more than 100000 files"),
        (nested(10), "the repository is too large"),
        ("printf '040000 tree %s\\t..\\n' $(git write-tree) | git mktree".into(), "invalid path"),
    ] {
        let script = format!("cd {} && {script}", repository.dir.display());
        let tree = server.host.run("sh", &["-ec", &script]);
        let commit = repository.git(&["commit-tree", "-m", "Attack", tree.trim()]);
        repository.git(&["update-ref", "HEAD", &commit]);
        assert_output(sync(agent), 1, expected);
        repository.git(&["update-ref", "HEAD", &good]);
        repository.git(&["reset", "--quiet", "--hard"]);
        repository.git(&["clean", "-qffd"]);
    }
    assert_eq!(agent.running("shop"), tasks);
    wait_for_cleanup(agent, 1);
}

#[test]
#[ignore = "make acceptance"]
fn endless_responses_are_cut_off_and_a_crash_leaves_nothing() {
    let GitFixture { agent, server, .. } = &mut GitFixture::start();
    let (_process, requests) = serve(&server.host, agent.file("requests", ""));
    let url = |name: &str| format!("http://{}:8000/{name}", server.host.address());
    assert_output(deploy(agent, &url("endless-refs"), &[]), 1, "the repository is too large");
    let flags = ["--fetch-limit=512m"];
    assert_output(deploy(agent, &url("endless-object"), &flags), 1, "512MiB of disk space");
    wait_for_cleanup(agent, 0);

    assert_output(deploy(agent, &url("silent-object"), &["--detach"]), 0, "");
    until("the fetch hangs", &requests, |log| log.contains("/silent-object/objects"));
    agent.kill("-9");
    until("git is killed", &requests, |log| log.contains("disconnected"));
    agent.restart();
    until("the fetch is repeated", &requests, |log| {
        log.matches("/silent-object/objects").count() > 1
    });
    agent.must(&["stack", "source", "rm", "-f", "shop"]);
    wait_for_cleanup(agent, 0);
}

#[test]
#[ignore = "make acceptance"]
fn tokens_and_local_addresses_are_out_of_reach() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let (_remote, remote_requests) = serve(&server.host, agent.file("remote", ""));
    let (_local, local_requests) = serve(&agent.host, agent.file("local", ""));
    let redirect = |host: &str| format!("http://{}:8000/redirect/{host}", server.host.address());
    let token = agent.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    for url in [
        "http://localhost:8000/a",
        "http://169.254.169.254/a",
        "ssh://127.0.0.1:8000/a",
        &redirect("127.0.0.1"),
    ] {
        let output = agent.ctl_with_token(&token, &["stack", "deploy", "shop", "--git", url]);
        assert_output(output, 1, "refusing to connect");
    }
    let flags = ["--git-token-file", &agent.file("token", GitServer::TOKEN)];
    assert_output(
        deploy(agent, &redirect(agent.host.address()), &flags),
        1,
        "the server redirects",
    );
    assert!(remote_requests().contains("Basic"));
    assert_eq!(local_requests(), "listening\n");

    agent.must(&["stack", "source", "rm", "-f", "shop"]);
    assert_output(deploy(agent, "http://localhost:8000/missing", &[]), 1, "not found");
}
