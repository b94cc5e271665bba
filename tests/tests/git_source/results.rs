//! Which commits a sync deploys, when it tries again, and what it reports on the commit.

use shoal_tests::{
    Agent, BrowserLab, GitFixture, Gitea, GiteaRepository, HttpReceiver, Output, serial_guard,
    skip, until,
};

fn expect(agent: &Agent, code: i32, line: &str, text: &str) {
    let output = agent.expect_exit(code, &Vec::from_iter(line.split(' ')));
    assert!(output.stdout.contains(text) || output.stderr.contains(text), "{line}: {output:#?}");
}

fn await_state(agent: &Agent, commit: &str, state: &str) {
    let expected = format!("{commit:.7} {state}");
    // A source whose stack does not exist yet is listed in a note.
    let is_listed = |list: &Output| format!("{}{}", list.stdout, list.stderr).contains(&expected);
    until(&expected, || agent.ctl(&["stack", "ls"]), is_listed);
}

fn compose(image: &str) -> String {
    format!(
        "services: {{web: {{image: '{image}', command: sleep 1000, stop_grace_period: 0s, \
         deploy: {{update_config: {{monitor: 1ms}}}}}}}}"
    )
}

#[test]
fn sync_waits_for_an_image_and_ignores_an_unrelated_commit() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let forge = HttpReceiver::default();
    forge.listen(&agent.host, 9000);
    let repository = server.repository("shop");

    // The commit names an image that does not exist yet.
    let image = "127.0.0.1:1/app:2";
    let first = repository.commit("Start", &[("app/compose.yaml", &compose(image))]);
    let deploy = format!(
        "stack deploy -d shop --git {}#main:app --poll-interval 1s --monitor 1ms --grant image=* \
         --status-token-file {} --forge github --forge-url http://127.0.0.1:9000",
        repository.url,
        agent.file("token", "status-token")
    );
    expect(agent, 0, &deploy, "");
    await_state(agent, &first, "retrying");
    expect(agent, 0, "stack source inspect shop", image);
    agent.must(&["tag", "busybox", image]);
    await_state(agent, &first, "synced");

    expect(agent, 0, "service update shop_web --env-add FIX=1", "differ from Git");
    let unrelated = repository.commit("Document", &[("README", "text")]);
    await_state(agent, &unrelated, "synced");
    expect(agent, 0, "exec shop_web env", "FIX=1");

    let path = format!("/repos/shop/statuses/{unrelated}");
    let status = || forge.requests(&path).last().map(|request| request.json()).unwrap_or_default();
    let posted = until("the commit is green", status, |status| status["state"] == "success");
    assert_eq!(posted["description"], "Nothing to deploy");
    expect(agent, 2, "stack sync shop", "undoes a change");
}

#[test]
#[ignore = "make acceptance"]
fn command_stops_waiting_for_a_mistyped_image() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("shop");
    let commit = repository.commit("Start", &[("compose.yaml", &compose("127.0.0.1:1/typo"))]);

    let deploy = format!("stack deploy shop --git {}", repository.url);
    expect(agent, 1, &deploy, "The cluster keeps trying");
    await_state(agent, &commit, "retrying");
}

fn dockerfile(text: &str) -> String {
    format!(
        "FROM busybox\nRUN mkdir /site && echo {text} >/site/index.html\nSTOPSIGNAL SIGKILL\n\
         CMD [\"httpd\", \"-f\", \"-p\", \"8000\", \"-h\", \"/site\"]\n"
    )
}

/// Waits until the latest status of `commit` is `expected`, and returns all of its statuses.
fn await_status(repository: &GiteaRepository<'_>, commit: &str, expected: &str) -> Vec<String> {
    let expected = format!("shoal/shop {expected}");
    until(&expected, || repository.statuses(commit), |all| all.last() == Some(&expected))
}

#[test]
#[ignore = "make acceptance"]
fn dockerfile_in_gitea_becomes_a_site_and_a_broken_push_is_red() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, switch, .. } = &GitFixture::start();
    let gitea = Gitea::start(switch.host(7));
    let repository = gitea.repository("shop");
    let await_page = |text: &str| {
        let route = format!("::{}:", agent.host.address());
        let args = ["-fsSk", "-m", "20", "--connect-to", &route, "https://shop.localhost/"];
        let page = || Output::of(gitea.host.command("curl").args(args)).stdout;
        until(text, page, |page| page.contains(text));
    };

    let files = [("Dockerfile", &*dockerfile("first")), (".dockerignore", "*.md")];
    let first = repository.push("Start", &files);
    let read_token = agent.file("read", &gitea.token("read:repository"));
    let write_token = agent.file("write", &gitea.token("write:repository"));
    let deploy = format!(
        "stack deploy shop --git {} --domain shop.localhost:8000 --poll-interval 1s \
         --git-token-file {read_token} --status-token-file {write_token} --forge gitea",
        repository.url
    );
    expect(agent, 0, &deploy, "https://shop.localhost");
    await_page("first");
    let statuses = await_status(&repository, &first, "success: Deployed");
    assert!(statuses.iter().all(|status| !status.contains("failure")), "{statuses:?}");

    let ignored = repository.push("Document", &[("README.md", "text")]);
    await_status(&repository, &ignored, "success: Nothing to deploy");

    let slow = repository.push("Wait", &[("Dockerfile", "FROM busybox\nRUN sleep 600\n")]);
    await_status(&repository, &slow, "pending: Deploying");
    let broken = repository.push("Break", &[("Dockerfile", "FROM busybox\nRUN exit 3\n")]);
    await_status(&repository, &broken, "failure: Failed");
    await_status(&repository, &slow, "warning: Canceled, or replaced by a newer commit");
    await_page("first");

    // A token that cannot post does not stop a deploy, and the status follows once it is replaced.
    let set_token = "stack source update shop --status-token-file";
    expect(agent, 0, &format!("{set_token} {read_token}"), "");
    let fixed = repository.push("Fix", &[("Dockerfile", &dockerfile("second"))]);
    await_page("second");
    let source = || agent.must(&["stack", "source", "inspect", "shop"]);
    until("the refusal is shown", source, |source| source.contains("403 Forbidden"));
    expect(agent, 0, &format!("{set_token} {write_token}"), "");
    await_status(&repository, &fixed, "success: Deployed");
}

/// A site that shows two variables.
const GREETER: &str = r#"FROM busybox
WORKDIR /site
STOPSIGNAL SIGKILL
CMD ["sh", "-c", "echo $GREETING $AUDIENCE >index.html; exec httpd -f -p 8000"]
"#;

#[test]
#[ignore = "make acceptance"]
fn one_form_turns_a_dockerfile_in_gitea_into_a_site() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let Some(lab) = BrowserLab::start(0) else { return };
    let gitea = Gitea::start(lab.cluster.switch.host(7));
    let repository = gitea.repository("shop");
    let commit = repository.push("Start", &[("Dockerfile", GREETER)]);

    let read_token = gitea.token("read:repository");
    let status_token = gitea.token("write:repository");
    let settings = [
        ("TEST_GIT_URL", repository.url.as_str()),
        ("TEST_READ_TOKEN", read_token.as_str()),
        ("TEST_STATUS_TOKEN", status_token.as_str()),
    ];
    lab.run_with("control_panel.ts", &["gitea"], &settings);

    // No sync has failed, been repeated or waited for an answer.
    for status in await_status(&repository, &commit, "success: Deployed") {
        let is_expected = status.ends_with("pending: Deploying") || status.contains("success");
        assert!(is_expected, "{status}");
    }
}
