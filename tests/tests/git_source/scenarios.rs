//! Git sources together with roles, data, rollbacks and leader changes
//! (docs/internals/git-sources.md).

use shoal_tests::{
    Agent, GitFixture, GitRepository, GitServer, Laptop, Output, TestCluster, until,
};

const SERVICE: &str = "command: [sleep, '1000'], init: true, stop_grace_period: 0s, \
                       deploy: {update_config: {monitor: 1ms}}";

/// Commits a project whose service `web` also has `keys`. Returns the short ID.
fn push(repository: &GitRepository, keys: &str, rest: &str) -> String {
    let file = format!("services: {{web: {{{SERVICE}, {keys}}}}}\n{rest}");
    repository.commit("Change", &[("compose.yaml", &file)])[..7].to_owned()
}

/// Runs the command in `line`, checks its exit code and output, and returns the output.
#[track_caller]
fn check(ctl: impl Fn(&[&str]) -> Output, code: i32, line: &str, text: &str) -> String {
    let output = ctl(&Vec::from_iter(line.split(' ')));
    let all = output.stdout + &output.stderr;
    assert!(output.code == code && all.contains(text), "{line}: exit code {}: {all}", output.code);
    all
}

fn await_state(agent: &Agent, state: &str) {
    until(state, || agent.ctl(&["stack", "ls"]).stdout, |list| list.contains(state));
}

#[test]
#[ignore = "make acceptance"]
fn commits_that_lose_data_wait_for_approval() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let repository = server.repository("shop");
    repository.commit("Add files", &[("old/file", "old"), ("new/file", "new")]);
    let backup = "x-shoal-backup: {repository: /srv/backups, password_secret: password}";
    let change = |mounts: &str, policy: &str| {
        let rest = format!(
            "volumes: {{data: {{{policy}}}, typo: {{}}}}\n\
             secrets: {{key: {{environment: KEY}}, password: {{environment: PASSWORD}}}}"
        );
        push(&repository, &format!("image: busybox, secrets: [key], volumes: [{mounts}]"), &rest)
    };
    let mounts = "'data:/data', './old:/files', /cache";
    change(mounts, backup);
    let flags = "--poll-interval 0 --var KEY=one --var PASSWORD=backups --grant backup=*";
    expect(0, &format!("stack deploy shop --git {} {flags}", repository.url), "revision 1");
    let tasks = agent.running("shop");
    agent.must(&["exec", "shop_web", "touch", "/data/file", "/cache/file"]);

    let mut commit = String::new();
    for (mounts, policy, consequence) in [
        (mounts, "", "removes the backup policy of volume shop_data"),
        ("'typo:/data', './old:/files', /cache", backup, "empty or other data at /data"),
        ("'data:/data', './old:/files'", backup, "its anonymous volume at /cache"),
        ("'data:/data', './new:/files', /cache", backup, "empty or other data at /files"),
    ] {
        commit = change(mounts, policy);
        expect(2, "stack sync shop", consequence);
    }
    assert_eq!(agent.running("shop"), tasks);
    assert!(!expect(0, "volume ls", "old").contains("new"), "a waiting commit has made a volume");
    expect(0, &format!("stack source approve shop --commit {commit}"), "revision 2");
    expect(0, "exec shop_web cat /files/file", "new");

    expect(0, &format!("secret update shop_key {}", agent.file("key", "rotated")), "");
    expect(2, "stack source update shop --var KEY=two", "replaces secret shop_key");
    expect(0, "stack sync shop --keep-secrets", "");
    expect(0, "exec shop_web cat /run/secrets/key", "rotated");
    expect(2, "stack sync shop", "replaces secret shop_key");
    expect(0, &format!("stack source approve shop --commit {commit}"), "");
    expect(0, "exec shop_web cat /run/secrets/key", "two");
}

#[test]
#[ignore = "make acceptance"]
fn syncs_do_not_undo_what_an_operator_has_done() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let repository = server.repository("shop");
    let version =
        |number| push(&repository, &format!("image: busybox, environment: [V={number}]"), "");
    version(1);
    expect(0, &format!("stack deploy shop --poll-interval 1s --git {}", repository.url), "");

    expect(0, "stack stop shop", "");
    let second = version(2);
    await_state(agent, "held");
    expect(1, "stack sync shop", "the stack is stopped (\"ctl stack start shop\" starts it)");
    assert!(agent.running("shop").is_empty());
    expect(0, "stack start shop", "");
    await_state(agent, &format!("{second} synced"));

    let manual = format!("stack deploy shop -f {}/compose.yaml", repository.dir.display());
    expect(1, &manual, "ctl stack source suspend shop");
    let roll_back = |line: &str| {
        expect(0, line, "syncing from Git is suspended");
        expect(1, "stack sync shop", "rolled back by");
        expect(0, "exec shop_web env", "V=1");
    };
    roll_back("stack rollback shop");
    expect(0, "stack source resume shop", &second);

    // The rollback of one service is a manual change, which the commit would undo.
    roll_back("service rollback shop_web");
    expect(2, "stack source resume shop", "undoes a change");
    expect(0, &format!("stack source approve shop --commit {second}"), "");
    expect(0, "exec shop_web env", "V=2");

    let tasks = agent.running("shop");
    repository.git(&["update-ref", "-d", "refs/heads/main"]);
    await_state(agent, "unreachable");
    repository.git(&["update-ref", "refs/heads/main", &second]);
    await_state(agent, "synced");
    assert_eq!(agent.running("shop"), tasks);

    expect(0, "stack clone shop copy", "");
    expect(1, "stack sync copy", "has no Git source");
    expect(0, "events --since 1h --until 0s -f type=source", "state.new=held");
    expect(0, "stack rm shop --force", "");
    expect(1, "stack sync shop", "has no Git source");
}

#[test]
#[ignore = "make acceptance"]
fn neither_a_commit_nor_a_deployer_gains_permissions() {
    let GitFixture { agent, server, switch } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let repository = server.repository("shop");
    push(&repository, "image: busybox, privileged: true", "");
    let deploy = format!("stack deploy --poll-interval 0 --git {}", repository.url);
    expect(1, &format!("{deploy} shop"), "ctl stack source update shop --grant host");

    let user = |number, name, role: &[&str]| {
        let mut laptop = Laptop::new(switch.host(number));
        laptop.set_env("SHOAL_HOST", &agent.api_url());
        laptop.set_env("SHOAL_TOKEN", &agent.create_token(name, role));
        move |code, line: &str, text: &str| check(|args| laptop.ctl(args), code, line, text)
    };
    let viewer = user(50, "wall", &["--role", "viewer"]);
    let deployer = user(51, "ci", &["--role", "deployer", "--stack", "shop*"]);
    viewer(0, "stack source inspect shop", "grant host");
    viewer(1, "stack source webhook shop", "permission denied");
    deployer(0, "stack source logs shop", "privileged");
    deployer(1, "stack source update shop --grant host", "needs the admin role");
    deployer(1, &format!("{deploy} other"), "permission denied");

    expect(1, "stack source update shop --grant host", "token:ci may have left files");
    expect(0, "stack source update shop --grant host --trust-edits", "revision 1");
    expect(0, "stack history shop", "git:shop");
    deployer(1, "stack source update shop --var A=1", "needs the grant host");
    push(&repository, "image: busybox", "");
    deployer(1, "stack sync shop", "needs the grant host");
    deployer(0, &format!("{deploy} shop2"), "revision 1");
    expect(0, "stack source update shop2 --grant port=8080", "");
    deployer(0, "stack sync shop2", "revision 1");
    expect(0, "token revoke ci", "");
    expect(1, "stack sync shop2", "token:ci set the URL");
    expect(0, "stack sync shop", "revision 2");

    let deployer = user(52, "dev", &["--role", "deployer", "--stack", "shop"]);
    deployer(1, "service rm shop_web", "needs the grant host");
    expect(0, "stack source update shop --grant-rm host", "");
    deployer(0, "tag busybox shop-own", "");
    deployer(0, "service update shop_web --image shop-own", "");
    deployer(0, "stack source suspend shop", "");
    push(&repository, "image: shop-own, privileged: true", "");
    expect(1, "stack source update shop --grant host", "former deployer token:ci, token:dev");
    expect(0, "stack source update shop --detach --grant host --trust-edits", "");
    deployer(1, "stack source resume shop", "needs the grant host");
    expect(2, "stack source resume shop", "keeps the image that token:dev deployed");
}

#[test]
#[ignore = "make acceptance"]
fn viewer_sees_why_a_sync_failed_but_no_value() {
    let GitFixture { agent, server, switch } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let mut laptop = Laptop::new(switch.host(50));
    laptop.set_env("SHOAL_HOST", &agent.api_url());
    laptop.set_env(
        "SHOAL_TOKEN",
        &agent.create_token("wall", &["--role", "viewer", "--stack", "shop"]),
    );
    let viewer = |code, line: &str, text: &str| {
        let shown = check(|args| laptop.ctl(args), code, line, text);
        assert!(!shown.contains("hunter"), "{line}: {shown}");
    };

    let repository = server.repository("shop");
    push(&repository, "image: busybox, environment: {A: $KEY}, entrypoint: [env, B=hunter1]", "");
    let flags = "--poll-interval 0 --var KEY=hunter2";
    expect(0, &format!("stack deploy shop --git {} {flags}", repository.url), "revision 1");
    viewer(0, "stack history shop --revision 1 --reveal", "busybox");
    viewer(1, "stack source inspect other", "permission denied");
    viewer(1, "stack source rm shop", "\"ctl stack source rm\" needs the deployer role");

    let dockerfile = "FROM busybox\nARG KEY\nRUN echo hunter3 $KEY; exit 7\n";
    repository.commit("Add a Dockerfile", &[("Dockerfile", dockerfile)]);
    for (keys, reason) in [
        ("image: busybox, shm_size: $KEY, user: hunter4", "services.web.shm_size"),
        ("build: {context: ., args: [KEY]}", "Dockerfile:3:1: the command failed with exit code 7"),
    ] {
        push(&repository, keys, "");
        expect(1, "stack sync shop", "hunter");
        for line in ["inspect shop", "logs shop", "inspect shop --format api", "ls --format api"] {
            viewer(0, &format!("stack source {line}"), reason);
        }
    }
}

#[test]
#[ignore = "make acceptance"]
fn losing_the_leader_during_a_build_or_a_rollout_deploys_the_commit_once() {
    let mut cluster = TestCluster::start(3, 0);
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("shop");
    push(&repository, "build: .", "");
    for (revision, state) in [(1, "building"), (2, "deploying")] {
        let find = || cluster.leader(&cluster.managers[0]);
        let leader = until("there is a leader", find, Option::is_some).unwrap();
        let dockerfile = format!("FROM busybox\nRUN sleep 3; echo {revision} $(date) > /version");
        let commit = repository.commit("Build", &[("Dockerfile", &dockerfile)]);
        let agent = &cluster.managers[(leader + 1) % 3];
        agent.must(&["stack", "deploy", "-d", "shop", "--monitor=5s", "--git", &repository.url]);
        until(state, || agent.must(&["stack", "source", "ls"]), |list| list.contains(state));
        cluster.managers[leader].kill("-9");
        let find = || cluster.leader(&cluster.managers[(leader + 1) % 3]);
        until("another manager leads", find, |new| new.is_some_and(|new| new != leader));
        cluster.managers[leader].restart();

        let agent = &cluster.managers[(leader + 1) % 3];
        await_state(agent, &format!("{commit:.7} synced"));
        let history = agent.must(&["stack", "history", "shop"]);
        assert_eq!(history.lines().count(), 1 + revision, "{history}");
        assert!(agent.must(&["stack", "source", "logs", "shop"]).contains("RUN sleep 3"));
    }
}

#[test]
#[ignore = "make acceptance"]
fn moving_a_local_project_to_git_keeps_its_data_and_variables() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let repository = server.repository("shop");
    let commit = push(
        &repository,
        "image: busybox, volumes: ['./db:/data'], hostname: '${TOKEN:-none}'",
        "",
    );
    let local = agent.file("shop.yml", &repository.git(&["show", "HEAD:compose.yaml"]));
    let variables = agent.file("local.env", "TOKEN=shop");
    expect(0, &format!("stack deploy shop -f {local} --env-file {variables}"), "");
    expect(0, "exec shop_web touch /data/orders", "");
    let grant = format!("--grant bind={}/db", agent.dir().display());
    expect(1, &format!("stack deploy shop --git {}", repository.url), &grant);
    expect(2, &format!("stack source update shop {grant}"), "unsets variable TOKEN");
    expect(0, "stack source update shop --var TOKEN=shop", &commit);
    expect(0, "exec shop_web ls /data", "orders");
}

#[test]
#[ignore = "make acceptance"]
fn image_that_moves_its_volume_waits_for_approval() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    push(&repository, "build: .", "");
    for (lines, code, text) in [
        ("VOLUME /db/data", 0, "revision 1"),
        ("VOLUME /db/data\nENV PATCH=1", 0, "revision 2"),
        ("VOLUME /db", 2, "its anonymous volume at /db/data"),
    ] {
        repository.commit("Build", &[("Dockerfile", &format!("FROM busybox\n{lines}"))]);
        check(
            |args| agent.ctl(args),
            code,
            &format!("stack deploy shop --git {}", repository.url),
            text,
        );
        agent.must(&["exec", "shop_web", "touch", "/db/data/file"]);
    }
}

#[test]
#[ignore = "make acceptance"]
fn build_is_retried_while_the_registry_of_its_base_image_is_down() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    push(&repository, "build: .", "");
    repository.commit("Build", &[("Dockerfile", "FROM 127.0.0.1:1/base")]);
    agent.must(&["stack", "deploy", "-d", "shop", "--grant=image=*", "--git", &repository.url]);
    let sources = || agent.must(&["stack", "source", "ls"]);
    until("the sync waits for a retry", sources, |list| list.contains("retrying"));
    agent.must(&["tag", "busybox", "127.0.0.1:1/base"]);
    await_state(agent, "synced");
}

#[test]
#[ignore = "make acceptance"]
fn versions_of_a_large_read_only_directory_expire_with_their_revisions() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let expect = |code, line: &str, text: &str| check(|args| agent.ctl(args), code, line, text);
    let repository = server.repository("shop");
    push(&repository, "image: busybox, volumes: ['./site:/site:ro']", "");
    repository.commit("Add a large file", &[("site/large", &"x".repeat(2 << 20))]);
    let deploy = |version: u32| {
        let commit = repository.commit("Edit", &[("site/version", &format!("v{version}."))]);
        expect(0, &format!("stack deploy shop --monitor 1ms --git {}", repository.url), "");
        expect(0, "exec shop_web cat /site/version", &format!("v{version}."));
        commit
    };
    let commits = Vec::from_iter((1..=13).map(deploy));
    assert_eq!(agent.must(&["volume", "ls", "-q"]), "");
    let images = || agent.must(&["image", "ls", "-a", "-q"]).lines().count();
    until("only busybox and the images of ten revisions remain", images, |count| *count <= 11);
    // The revisions of versions 1 to 3 have expired.
    deploy(3);
    deploy(1);
    expect(0, "stack rollback shop --to 6", "");
    expect(0, "exec shop_web cat /site/version", "v6.");
    expect(0, "stack source ls", &commits[5][..7]);
}
