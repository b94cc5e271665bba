//! The commands for Git sources, and webhooks.

use ring::hmac;
use shoal_tests::{GitFixture, GitServer, serial_guard, skip, until};

fn compose(version: u32) -> String {
    format!(
        "services: {{web: {{image: busybox, command: sleep 1000, stop_grace_period: 0s, \
         environment: ['TEXT={version} ${{GREETING}}'], secrets: [key], \
         deploy: {{update_config: {{monitor: 1ms}}}}}}}}\nsecrets: {{key: {{file: key.txt}}}}"
    )
}

/// Returns the headers with which GitHub, Gitea and GitLab authenticate a webhook.
pub(crate) fn webhook_headers(secret: &str) -> [String; 3] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let signature = hex::encode(hmac::sign(&key, GitServer::WEBHOOK_PAYLOAD.as_bytes()));
    [
        format!("X-Hub-Signature-256: sha256={signature}"),
        format!("X-Gitea-Signature: {signature}"),
        format!("X-Gitlab-Token: {secret}"),
    ]
}

#[test]
fn source_is_deployed_triggered_reviewed_and_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let ctl = |code: i32, line: &str| {
        let output = agent.expect_exit(code, &Vec::from_iter(line.split(' ')));
        output.stdout + &output.stderr
    };
    let expect = |code: i32, line: &str, text: &str| {
        let output = ctl(code, line);
        assert!(output.contains(text), "{line}: {output}");
    };
    let repository = server.repository("shop");
    let push = |version| {
        repository.commit("Change", &[("deploy/app.yml", &compose(version))])[..7].to_owned()
    };
    let first = push(1);

    let deploy =
        format!("stack deploy shop --git {}#main:deploy -f app.yml", repository.private_url);
    expect(1, &format!("{deploy} --no-build"), "--no-build cannot be combined with --git");
    expect(1, "stack deploy shop --var A=1", "need --git");
    let (ca, key) = (server.ca_file(), agent.file("key", "open sesame"));
    let settings = format!("--git-ca {ca} --secret-file key.txt={key} --var GREETING=hello");
    expect(1, &format!("{deploy} {settings} --poll-interval 0 --monitor 1ms"), "source was saved");
    expect(0, "stack ls", "shop is not deployed from Git yet");
    let token = agent.file("token", &format!("{}\n", GitServer::TOKEN));
    expect(0, &format!("{deploy} --git-token-file {token}"), "is deployed as revision 1");
    expect(0, "exec shop_web cat /run/secrets/key", "open sesame");
    expect(0, "stack ls", &format!("{first} synced"));
    expect(0, "stack history shop", &first);
    expect(0, "stack history shop --revision 1", &format!("{first} \"Change\" by Ann"));
    let format = "--format {{.Author}},{{.StackRevision}},{{.Commit}},{{.CommitAuthor}}";
    expect(0, &format!("service history shop_web {format}"), &format!("git:shop,1,{first},Ann"));
    expect(0, "stack source update shop --var GREETING=welcome", "revision 2");
    expect(0, "exec shop_web env", "TEXT=1 welcome");

    ctl(0, "stack source update shop --require-approval");
    let old = ctl(0, "stack source webhook shop -q");
    let secret = ctl(0, "stack source webhook shop -q --rotate");
    let shown =
        ctl(0, "stack source inspect shop") + &ctl(0, "stack source inspect shop --format json");
    for value in ["welcome", "sesame", GitServer::TOKEN, secret.trim()] {
        assert!(!shown.contains(value), "{shown}");
    }
    let (second, polls) = (push(2), server.operations());
    for header in webhook_headers(old.trim()) {
        assert_eq!(server.send_webhook(agent, "shop", &header), 403);
    }
    assert_eq!(server.operations(), polls);
    for header in webhook_headers(secret.trim()) {
        assert_eq!(server.send_webhook(agent, "other", &header), 403);
        assert_eq!(server.send_webhook(agent, "shop", &header), 202);
    }
    let waiting = format!("shop: {second} awaiting approval");
    until(&waiting, || agent.ctl(&["status"]).stdout, |status| status.contains(&waiting));
    expect(0, "stack source reject shop", &second);
    expect(2, "stack sync shop", "~ service shop_web");
    expect(1, "stack source approve shop", "without confirmation");
    expect(1, &format!("stack source approve shop --commit {first}"), "the waiting commit is");
    expect(0, &format!("stack source approve shop --commit {second}"), "revision 3");

    ctl(0, "stack source suspend shop");
    expect(1, "stack sync shop", "ctl stack source resume shop");
    repository.commit("Break", &[("deploy/app.yml", "services: {web: {imagee: busybox}}")]);
    expect(1, "stack source resume shop", "imagee");
    expect(0, "stack source logs shop", "imagee");
    expect(1, "stack rm shop", "GREETING");
    ctl(0, "stack source rm shop --force");
    expect(0, "exec shop_web env", "TEXT=2 welcome");
}
