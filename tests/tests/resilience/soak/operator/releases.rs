//! The operations that change the web image or its secret.

use shoal_tests::until;

use crate::resilience::soak::lab::must;
use crate::resilience::soak::model::{Promise, Release};
use crate::resilience::soak::{Soak, alerts};

const DEPLOY: [&str; 2] = ["stack deploy app", "stack deploy app --rollback-on-failure"];
/// A broken image exits, never listens, or responds to every request with an error.
const DEFECTS: [&str; 3] = ["exit 1", "exec sleep 1000", "exec httpd -f -p 8000 -h /tmp"];

impl Soak {
    /// Writes a new version of the project, and returns the release that it would become.
    pub(super) fn edit_project(&mut self, defect: &str) -> Release {
        let version = self.model.next_number();
        self.lab.write_project(version, defect);
        // The project's secret never changes, so a rotated value must stay.
        Release { version, ..self.model.release }
    }

    pub(super) fn suspend_source(&mut self) {
        if std::mem::take(&mut self.model.follows_git) {
            self.prepare(|soak| soak.command("stack source suspend app"));
        }
    }

    /// Returns the command that deploys the newest commit.
    fn sync_command(&mut self) -> &'static str {
        let follows_git = std::mem::replace(&mut self.model.follows_git, true);
        if follows_git { "stack sync app" } else { "stack source resume app" }
    }

    /// Runs a deploy that must fail because of the web service.
    fn failing_command(&mut self, line: &str) {
        if self.fault.is_some() {
            // The fault can end the command before it has deployed anything.
            let output = self.attempt(line);
            assert_ne!(output.code, 0, "a broken image was deployed: {output:#?}");
        }
        let output = self.attempt(line);
        assert_eq!(output.code, 1, "a broken image was deployed: {output:#?}");
        assert!(output.stderr.contains("app_web"), "ctl {line} has another error: {output:#?}");
        alerts::wait_for_failed_deploy(&self.lab);
    }

    pub(super) fn deploy(&mut self, choice: usize) {
        self.suspend_source();
        let release = self.edit_project("");
        self.command(DEPLOY[choice % 2]);
        self.model.deployed(self.lab.stack().revision, release);
    }

    pub(super) fn deploy_broken_image(&mut self, choice: usize) -> Promise {
        self.suspend_source();
        self.edit_project(DEFECTS[choice % 3]);
        self.failing_command(DEPLOY[choice % 2]);
        self.model.has_failed_deploy = true;
        if choice.is_multiple_of(2) {
            self.command("stack rollback app");
        }
        Promise::FAILED_DEPLOY
    }

    pub(super) fn push(&mut self) {
        self.model.has_failed_commit = false;
        if self.fault.is_some() {
            return self.commit_and_sync();
        }
        if !self.model.follows_git {
            self.commit_and_sync();
        }
        // Without a fault, a push needs no command.
        let (release, before) = (self.edit_project(""), self.lab.stack().revision);
        let synced = format!("{:.7} synced", self.lab.repository.commit("Add a feature", &[]));
        until("the commit is deployed", || self.lab.stack().revision, |now| *now > before);
        self.wait_for_update();
        until(&synced, || must(self.lab.manager(), "stack ls"), |all| all.contains(&synced));
        self.model.deployed(self.lab.stack().revision, release);
    }

    fn commit_and_sync(&mut self) {
        let release = self.edit_project("");
        self.lab.repository.commit("Add a feature", &[]);
        let line = self.sync_command();
        self.command(line);
        self.model.deployed(self.lab.stack().revision, release);
    }

    pub(super) fn push_broken_image(&mut self, choice: usize) -> Promise {
        self.edit_project(DEFECTS[choice % 3]);
        self.lab.repository.commit("Break the server", &[]);
        let line = self.sync_command();
        self.failing_command(line);
        (self.model.has_failed_deploy, self.model.has_failed_commit) = (true, true);
        Promise::FAILED_DEPLOY
    }

    pub(super) fn roll_back(&mut self, choice: usize) {
        let (revision, mut release) = loop {
            match self.model.rollback_target(self.lab.stack().revision) {
                Some(target) => break target,
                None => self.prepare(|soak| soak.deploy(0)),
            }
        };
        let mut secrets = "--restore-secrets";
        if choice.is_multiple_of(2) {
            (secrets, release.secret) = ("--keep-secrets", self.model.release.secret);
        }
        let accept = "--accept rolled-back-revision";
        self.command(&format!("stack rollback app --to {revision} {secrets} {accept}"));
        self.model.deployed(self.lab.stack().revision, release);
        self.model.follows_git = false;
    }

    pub(super) fn rotate_secret(&mut self) {
        let secret = self.model.next_number();
        let file = self.lab.manager().file("key", &secret.to_string());
        self.command_unless(&format!("secret update --wait app_key {file}"), |lab| {
            // The command fails if the fault has paused the update, which must then be resumed.
            lab.ctl(false, "service update app_web")();
            false
        });
        self.model.release.secret = secret;
    }
}
