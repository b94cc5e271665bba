//! State that users have created with the old release: a Git source, a deployer's stack, an
//! invitation, a backup policy and data on an anonymous volume. Commands run with the `ctl` that the
//! first host has at that time.

use shoal_tests::s3::S3Server;
use shoal_tests::{GitServer, System, SystemLab, until};

use crate::upgrade::old_state::project_files;

const API_URL: &str = "https://192.0.2.1:2378";
/// The directory on each host for the volumes that have their own repository.
const REPOSITORY: &str = "/srv/backups";
const GRANTS: &str =
    "--grant image=busybox --grant backup=/srv/backups --grant 'domain=*' --grant port=1024-65535";
/// Deploys the stack `remote` through the API port, with a deployer's token.
const DEPLOY_REMOTE: &str = "ctl -c ci stack deploy -f /remote/compose.yml remote";
/// A stack can be restored only if its dumps can be loaded.
const LOAD_COMMAND: &str = "volumes: {dumped: {x-shoal-backup: {load: cat}}}";
/// Files of `shop_db`. The first has its own repository, and the second that of the cluster.
const DATA_FILES: &str = "/data/file /uploads/file";

pub(super) struct Deployment<'a> {
    manager: &'a System,
    /// The secret part of an invitation's link.
    invitation: String,
    /// The ID of a backup that the old release has made.
    backup: String,
    _git: GitServer,
    _s3: S3Server,
}

impl<'a> Deployment<'a> {
    /// Sets up the cluster through the first host, which must serve the API port.
    pub(super) fn create(lab: &SystemLab, hosts: &'a [System]) -> Self {
        let manager = &hosts[0];
        let git = GitServer::start(lab.switch());
        let s3 = S3Server::start(lab.switch().host(41));
        for host in hosts {
            host.sh(&format!("mkdir {REPOSITORY}"));
        }

        deploy_from_git(manager, &git);
        deploy_with_token(manager);

        manager.sh(&format!("ctl cluster update --dashboard-url {API_URL}"));
        let link = manager.sh("ctl user invite ann --role viewer");
        let invitation = link.split_once('#').unwrap().1.to_owned();

        write_data(manager, "old");
        manager.write("/credentials", &S3Server::credentials_file());
        let repository = s3.repository();
        manager.sh(&format!("ctl backup policy set --credentials-file /credentials {repository}"));
        let backup = manager.sh("ctl backup run");
        // The backup has stopped the databases for a moment.
        wait_until_healthy(manager);
        manager.sh("ctl exec shop_db sh -c 'echo row >/anonymous/rows'");

        Self { manager, invitation, backup, _git: git, _s3: s3 }
    }

    /// Syncs the Git source, and deploys the other stack with the old token.
    pub(super) fn deploy_unchanged(&self) {
        self.manager.sh("ctl stack sync shop");
        self.manager.sh(DEPLOY_REMOTE);

        // A sync that waits for approval would also restart nothing.
        let status = self.manager.ctl(&["status"]).stdout;
        assert!(status.contains("1/1 synced"), "{status}");
    }

    /// Logs in with the old invitation.
    pub(super) fn check_invitation(&self) {
        let body = format!(r#"{{"link": "{}"}}"#, self.invitation);
        self.manager
            .sh(&format!("curl -fsSk -H 'origin: {API_URL}' --json '{body}' {API_URL}/api/login"));
        assert!(self.manager.sh("ctl user ls").contains("1 session"));
    }

    /// Replaces the task that the old release has started, and reads what that task has written.
    pub(super) fn check_anonymous_volume(&self) {
        self.manager.sh("ctl service update --force shop_db");
        assert_eq!(self.manager.sh("ctl exec shop_db cat /anonymous/rows"), "row");
    }

    /// Restores the old release's backup, and then makes and restores a new backup.
    pub(super) fn check_backups(&self) {
        write_data(self.manager, "lost");
        self.restore(&self.backup, "old");

        write_data(self.manager, "new");
        let backup = self.manager.sh("ctl backup run");
        wait_until_healthy(self.manager);
        write_data(self.manager, "lost");
        self.restore(&backup, "new");
        self.manager.sh("ctl backup check");
    }

    fn restore(&self, backup: &str, expected: &str) {
        self.manager.sh(&format!("ctl stack restore --force --backup {backup} shop"));
        let data = self.manager.sh(&format!("ctl exec shop_db cat {DATA_FILES}"));
        assert_eq!(data, format!("{expected}\n{expected}"));
    }
}

/// Deploys the stack `shop`, which has the route p8081.lan.
fn deploy_from_git(manager: &System, git: &GitServer) {
    let project = project_files(8081, 1, REPOSITORY);
    let mut files = vec![("compose.override.yml", LOAD_COMMAND)];
    files.extend(project.iter().map(|(path, text)| (*path, text.as_str())));

    let repository = git.repository("shop");
    repository.commit("Add the shop", &files);
    manager.sh(&format!("ctl stack deploy --git {} {GRANTS} shop", repository.url));
}

fn deploy_with_token(manager: &System) {
    for (path, text) in project_files(8082, 1, REPOSITORY) {
        manager.write(&format!("/remote/{path}"), &text);
    }
    manager.sh(&format!("ctl token create ci -q --role deployer --stack remote {GRANTS} >/token"));
    manager.sh(&format!("ctl context create ci {API_URL} --token-stdin </token"));
    manager.sh(DEPLOY_REMOTE);
}

fn write_data(manager: &System, text: &str) {
    manager.sh(&format!("ctl exec shop_db sh -c 'echo {text} | tee {DATA_FILES}'"));
}

fn wait_until_healthy(manager: &System) {
    let status = || manager.ctl(&["status"]).stdout;
    until("all services are healthy", status, |status| status.contains("11/11 healthy"));
}
