//! Tests of how a restore treats the credentials in a backup.

use shoal_tests::{Agent, Host, skip};

use super::volume_backups::ctl;

fn start(name: &str) -> Agent {
    let mut agent = Agent::on(Host::new(), &["--name", name, "--api-listen", "0.0.0.0:2378"]);
    agent.restart();
    agent
}

/// Returns the digest of the root CA, and the secrets of the worker's and the manager's join token.
fn join_secrets(agent: &Agent) -> [String; 3] {
    let part = |role, index| {
        let token = agent.must(&["cluster", "join-token", role, "-q"]);
        token.trim().rsplit('-').nth(index).unwrap().to_owned()
    };
    [part("worker", 1), part("worker", 0), part("manager", 0)]
}

#[test]
fn restore_lists_the_access_that_it_revives_or_revokes_it() {
    if skip() {
        return;
    }
    let original = start("original");
    let token = original.create_token("leaked", &["--role", "admin"]);
    ctl(&original, 0, "cluster update --dashboard-url https://shoal.test");
    ctl(&original, 0, "user invite ann --role viewer");
    let file = original.dir().join("backup").display().to_string();
    let key = original.file("key", &original.back_up_cluster(&file));
    let restore = format!("cluster restore {file} --recovery-key-file {key}");
    ctl(&original, 0, "token revoke leaked");
    let secrets = join_secrets(&original);

    let spare = start("spare");
    let listing = ctl(&spare, 0, &restore).stdout;
    for expected in ["token:leaked", "user:ann", "--revoke-access"] {
        assert!(listing.contains(expected), "{listing}");
    }
    assert_eq!(spare.ctl_with_token(&token, &["node", "ls"]).code, 0);
    assert_eq!(join_secrets(&spare), secrets);

    let listing = ctl(&spare, 0, &format!("{restore} --revoke-access")).stdout;
    assert!(listing.contains("token:leaked"), "{listing}");
    assert_ne!(spare.ctl_with_token(&token, &["node", "ls"]).code, 0);
    assert!(!ctl(&spare, 0, "token ls").stdout.contains("leaked"));
    assert!(!ctl(&spare, 0, "user ls").stdout.contains("ann"));
    assert!(join_secrets(&spare).iter().all(|new| !secrets.contains(new)));

    let token = spare.create_token("new", &["--role", "admin"]);
    assert_eq!(spare.ctl_with_token(&token, &["node", "ls"]).code, 0);
}
