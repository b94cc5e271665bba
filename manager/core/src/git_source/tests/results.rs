//! Unrelated commits, manual changes and commit statuses.

use shoal_proto::v1::{CommitResult, GitForgeKind, GitForgeSettings};

use super::*;
use crate::consequence::{self, Request};
use crate::git_source::commit_status::Attempt;
use crate::rules::origin::Origin;

impl Site {
    /// Syncs a commit with the given hash of its inputs, as a job does. Returns whether it was submitted.
    fn push_inputs(&mut self, commit: &str, hash: &str, spec: &StackSpec) -> bool {
        assert_eq!(self.poll(commit), Building);
        let is_changed = inputs::deployed(&self.source()) != Some(hash);
        if is_changed {
            self.submit(self.request(spec)).unwrap();
        }
        let result = JobResult { inputs: hash.to_owned(), ..JobResult::default() };
        self.step(Ok(commit), Job::Ended(&result));
        self.settle();
        is_changed
    }

    fn with_inputs() -> Self {
        let mut site = Self::new();
        assert!(site.push_inputs("first", "1", &app("1")));
        site
    }

    /// Scales `app_web` by hand, and returns the warnings.
    fn scale(&mut self, replicas: u64) -> Vec<String> {
        self.cluster.commit(|store, context, changes| {
            let service = store.service_by_name("app_web").unwrap();
            deploy::scale_service(store, service, replicas, context, changes).unwrap();
            let verdict = consequence::review(store, changes, Request::new(Origin::Edit)).unwrap();
            stack::history::drift::record_edits(store, None, context, changes);
            verdict.warnings
        })
    }

    /// Posts the due statuses, and returns them.
    fn post(&mut self) -> Vec<(String, CommitResult)> {
        let mut source = GitSource::clone(&self.source());
        let settled = commit_status::due(&source);
        let posted =
            settled.iter().map(|status| (status.commit.clone(), status.result())).collect();
        commit_status::record(&mut source, &Attempt { settled, ..Attempt::default() });
        self.cluster.commit(|_, context, changes| changes.update(context, source.clone()));
        posted
    }
}

/// Returns a request for the given status token.
fn with_statuses(token: &str) -> SetGitSourceRequest {
    let kind = GitForgeKind::Gitea.into();
    let forge = Some(GitForgeSettings { token: token.to_owned(), kind, api_url: String::new() });
    SetGitSourceRequest { stack: "app".to_owned(), forge, ..SetGitSourceRequest::default() }
}

#[test]
fn unrelated_commit_is_synced_and_keeps_a_manual_change_until_a_sync_is_requested() {
    let mut site = Site::with_inputs();
    site.scale(3);
    for commit in ["readme", "license"] {
        assert!(!site.push_inputs(commit, "1", &app("1")));
        assert_eq!((site.source().state(), site.sync().unchanged), (Synced, true));
        assert_eq!(site.source().status.deployed.as_ref().unwrap().id, commit);
    }

    site.request_sync(false).unwrap();
    assert!(site.push_inputs("license", "1", &app("1")));
    assert_eq!(site.source().state(), AwaitingApproval);

    // Once the request is rejected, unrelated commits do not repeat the question.
    site.review(ADMIN, site.sync().number, false).unwrap();
    assert!(!site.push_inputs("notes", "1", &app("1")));
}

#[test]
fn requested_sync_passes_to_the_commit_that_replaces_it() {
    let mut site = Site::with_inputs();
    site.request_sync(false).unwrap();
    assert_eq!(site.poll("first"), Building);
    assert!(site.push_inputs("readme", "1", &app("1")));
    assert!(!site.push_inputs("license", "1", &app("1")));
}

#[test]
fn inputs_that_were_rolled_back_are_deployed_again_only_on_request() {
    let mut site = Site::with_inputs();
    assert!(site.push_inputs("broken", "2", &app("broken")));
    for commit in ["license", "notes"] {
        assert!(!site.push_inputs(commit, "2", &app("broken")));
        assert_eq!(site.source().state(), Failed);
        assert!(site.sync().error.contains("inputs of commit broken"), "{}", site.sync().error);
        assert_eq!(site.source().status.deployed.as_ref().unwrap().id, "first");
    }

    site.request_sync(false).unwrap();
    assert!(site.push_inputs("notes", "2", &app("broken")));
    assert!(site.push_inputs("revert", "1", &app("1")));
    assert!(!site.push_inputs("readme", "1", &app("1")));
    assert_eq!(site.source().state(), Synced);
}

#[test]
fn manual_change_warns_unless_it_restores_the_files_or_syncing_is_suspended() {
    let mut site = Site::with_inputs();
    assert!(site.scale(3).concat().contains("app_web differ from Git"));
    assert_eq!(site.scale(1), Vec::<String>::new());

    let source = site.source();
    site.cluster.commit(|_, context, changes| suspend(&source, "pause".into(), context, changes));
    assert_eq!(site.scale(3), Vec::<String>::new());
}

#[test]
fn every_commit_gets_a_final_status_even_if_posting_lags() {
    use CommitResult::{Canceled, Deployed, InProgress, RolledBack, Unchanged};
    let status = |commit: &str, result: CommitResult| (commit.to_owned(), result);
    let mut site = Site::with_inputs();
    site.set(ADMIN, &with_statuses("token")).unwrap();
    assert_eq!(site.source().state(), Synced, "the settings have started a sync");
    assert_eq!(site.post(), [status("first", Deployed)]);
    assert!(site.post().is_empty());

    site.poll("replaced");
    assert_eq!(site.post(), [status("replaced", InProgress)]);
    site.push_inputs("readme", "1", &app("1"));
    site.push_inputs("broken", "2", &app("broken"));
    let expected =
        [status("broken", RolledBack), status("replaced", Canceled), status("readme", Unchanged)];
    assert_eq!(site.post(), expected);
    assert!(site.post().is_empty());
}

#[test]
fn only_an_admin_decides_where_the_status_token_goes() {
    let mut site = Site::new();
    let access = site.source().access();
    let deployer = Caller { name: "ci", access: Some(&access) };
    assert!(matches!(site.set(deployer, &with_statuses("token")), Err(SourceError::Denied(_))));
    site.set(ADMIN, &with_statuses("token")).unwrap();

    let other_repository = with_url("https://git.example.com/acme/other.git");
    assert!(matches!(site.set(deployer, &other_repository), Err(SourceError::Denied(_))));
    site.set(ADMIN, &other_repository).unwrap();

    let other_server = with_url("https://other.example.com/acme/app.git");
    assert!(site.set(ADMIN, &other_server).is_err());
    site.set(ADMIN, &with_statuses("")).unwrap();
    assert!(site.source().secrets.status_token.is_empty());
    site.set(ADMIN, &other_server).unwrap();
}
