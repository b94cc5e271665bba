//! How the leader fetches and builds the commits of a Git source (docs/internals/git-sources.md).

mod build_nodes;
mod hostile;
mod parts;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use shoal_tests::{Agent, GitFixture, GitServer, Output, Switch, TestCluster, until};

const SERVICE: &str = "command: [sleep, '1000'], init: true, stop_grace_period: 0s";

/// Returns a compose file whose service `web` also has these `keys`.
fn compose(keys: &str) -> String {
    format!("services: {{web: {{{SERVICE}, {keys}}}}}\n")
}

/// Deploys the stack `shop` without polling.
fn deploy(agent: &Agent, url: &str, flags: &[&str]) -> Output {
    agent.ctl(&[&["stack", "deploy", "shop", "--poll-interval=0s", "--git", url], flags].concat())
}

fn sync(agent: &Agent) -> Output {
    agent.ctl(&["stack", "sync", "shop"])
}

#[track_caller]
fn assert_output(output: Output, code: i32, text: &str) {
    assert!(output.code == code && output.stderr.contains(text), "expected {text:?}: {output:#?}");
}

fn in_task(agent: &Agent, script: &str) -> String {
    agent.must(&["exec", &agent.running("shop")[0].0, "sh", "-c", script])
}

fn temporary_dirs(agent: &Agent) -> usize {
    fs::read_dir(agent.dir().join("data/backup")).map_or(0, Iterator::count)
}

#[test]
#[ignore = "make acceptance"]
fn commit_has_the_files_of_a_checkout() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let mounts = |data: &str| {
        compose(&format!("build: ../app, volumes: ['../www:/www:ro', './{data}:/data']"))
    };
    let long_name = format!("app/{}", "long-é/".repeat(40) + "name");
    repository.commit(
        "Start",
        &[
            ("deploy/compose.yaml", &mounts("data")),
            ("deploy/data/seed", "seed\n"),
            (".gitattributes", "deploy export-ignore\n"),
            ("www/index", "one\n"),
            ("app/Dockerfile", "FROM busybox\nCOPY . /app\nRUN /app/link"),
            ("app/.dockerignore", "*.md\n"),
            ("app/notes.md", ""),
            ("app/old", ""),
            (&long_name, ""),
            ("app/run", "#!/bin/sh\necho built $((6 * 7))\n"),
        ],
    );
    fs::set_permissions(repository.dir.join("app/run"), PermissionsExt::from_mode(0o755)).unwrap();
    symlink("run", repository.dir.join("app/link")).unwrap();
    // A large repository is kept for the next fetch.
    let random = format!("head -c 2000000 /dev/urandom > {}/www/large", repository.dir.display());
    assert_eq!(server.host.run("sh", &["-c", &random]), "");
    repository.commit("Add a script", &[]);
    assert_output(deploy(agent, &format!("{}#:deploy", repository.url), &[]), 0, "built 42");
    let script =
        format!("cat /www/index /data/seed /{long_name}; ! ls /app/*.md && echo own >/data/own");
    assert_eq!(in_task(agent, &script), "one\nseed\n");

    repository.git(&["checkout", "--quiet", "--orphan", "rewritten"]);
    fs::remove_file(repository.dir.join("app/old")).unwrap();
    let files = [
        ("www/index", "two\n"),
        ("deploy/data/seed", "new\n"),
        ("app/run", "#!/bin/sh\necho built $((6 * 8))\n"),
    ];
    repository.commit("Rewrite the history", &files);
    assert_output(sync(agent), 0, "built 48");
    assert_eq!(in_task(agent, "! ls /app/old && cat /www/index /data/*"), "two\nown\nnew\n");
    until("only the repository is kept", || temporary_dirs(agent), |count| *count == 1);

    repository.git(&["mv", "deploy/data", "deploy/state"]);
    repository.commit("Rename the data directory", &[("deploy/compose.yaml", &mounts("state"))]);
    assert_output(sync(agent), 2, "");
    assert_eq!(in_task(agent, "cat /data/own"), "own\n");
    agent.must(&["stack", "source", "approve", "shop", "--force"]);
    assert_eq!(in_task(agent, "cat /data/*"), "new\n");
}

#[test]
#[ignore = "make acceptance"]
fn credentials_and_server_identities_are_checked() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    repository.commit("Start", &[("compose.yaml", &compose("image: busybox"))]);
    repository.git(&["tag", "--annotate", "--message=Release", "v1"]);
    repository.commit("Break the branch", &[("compose.yaml", "[")]);

    let (url, token) =
        (format!("{}#v1", repository.private_url), agent.file("token", GitServer::TOKEN));
    assert_output(deploy(agent, &url, &[]), 1, "TLS certificate");
    assert_output(
        deploy(agent, &url, &["--git-ca", &server.ca_file()]),
        1,
        "authentication failed",
    );
    let flags = ["--git-ca", &server.ca_file(), "--git-token-file", &token];
    assert_output(deploy(agent, &url, &flags), 0, "");
    assert!(!agent.log().contains(GitServer::TOKEN));
    agent.must(&["stack", "source", "rm", "-f", "shop"]);

    let url = format!("{}#v1", repository.ssh_url);
    assert_output(deploy(agent, &url, &["--git-host-key", &server.sshd().fingerprint()]), 1, "");
    assert_output(sync(agent), 1, "refused the deploy key");
    let key = agent.must(&["stack", "source", "key", "shop"]);
    server.sshd().authorize(key.trim());
    assert_output(sync(agent), 0, "");
    let other = Vec::from_iter(key.split(' ').take(2)).join(" ");
    assert_output(
        deploy(agent, &url, &["--git-host-key", &other]),
        1,
        "differs from the pinned key",
    );
}

#[test]
#[ignore = "make acceptance"]
fn repository_may_use_sha256() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    fs::remove_dir_all(repository.dir.join(".git")).unwrap();
    repository.git(&["init", "--quiet", "--object-format=sha256"]);
    repository.commit("Start", &[("compose.yaml", &compose("image: busybox"))]);
    assert_output(deploy(agent, &repository.url, &[]), 0, "");
}

#[test]
#[ignore = "make acceptance"]
fn new_leader_does_not_rebuild_an_unchanged_image() {
    let cluster = TestCluster::start(3, 0);
    let server = GitServer::start(&cluster.switch);
    let leader = cluster.leader(&cluster.managers[0]).unwrap();
    let (repository, agent) = (server.repository("shop"), &cluster.managers[(leader + 1) % 3]);
    let dockerfile = ("app/Dockerfile", "FROM busybox\nRUN head -c 8 /dev/urandom > /random");
    repository.commit("Start", &[("compose.yaml", &compose("build: app")), dockerfile]);
    assert_output(deploy(agent, &repository.url, &[]), 0, "Building shop-web");
    for manager in &cluster.managers {
        let images = || manager.must(&["image", "ls", "--all", "--digests"]);
        until("each manager has the image", images, |list| list.contains("shop-web"));
    }
    let tasks = agent.running("shop");

    agent.must(&["node", "demote", &format!("m{}", leader + 1)]);
    until(
        "another manager leads",
        || cluster.leader(agent),
        |new| new.is_some_and(|new| new != leader),
    );
    repository.commit("Add a README", &[("README", "")]);
    assert_output(sync(agent), 0, "shop-web:latest is up to date");
    assert_eq!(agent.running("shop"), tasks);
}

/// On SUSE, the file that Git's TLS library reads is in `/var/lib/ca-certificates`.
#[test]
#[ignore = "make acceptance"]
fn trust_store_below_var_lib_is_used() {
    let switch = Switch::new();
    let server = GitServer::start(&switch);
    let mut agent = Agent::on(switch.host(1), &[]);
    agent.separate_files();
    let script = "mount -t tmpfs tmpfs /var/lib; mkdir /var/lib/ca-certificates
        cp \"$0\" /var/lib/ca-certificates/ca-bundle.pem; mount -t tmpfs tmpfs /etc/ssl/certs
        ln -s /var/lib/ca-certificates/ca-bundle.pem /etc/ssl/certs/ca-certificates.crt";
    let prepared = Output::of(agent.on_node("sh").args(["-ec", script, &server.ca_file()]));
    assert_output(prepared, 0, "");
    agent.restart();
    agent.import_busybox();

    let repository = server.repository("shop");
    repository.commit("Start", &[("compose.yaml", &compose("image: busybox"))]);
    let token = agent.file("token", GitServer::TOKEN);
    assert_output(deploy(&agent, &repository.private_url, &["--git-token-file", &token]), 0, "");
}
