//! Tests of the questions before a commit is built, and of which answers count.

use shoal_proto::v1::{
    BuildSpec, CommitResult, GitMissingInputs, GitSyncPreview, MissingGrant, MissingVariable,
    Mount, MountType, ReviewGitSyncRequest, UserRole,
};

use super::*;
use crate::access::token;

fn deployer_access(grants: &[&str]) -> Access {
    let grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
    Access { role: UserRole::Deployer.into(), stacks: vec!["app".to_owned()], grants }
}

fn with_ports(ports: &[u32]) -> StackSpec {
    let mut spec = app("1");
    declared(&mut spec, "web").ports = ports.iter().copied().map(crate::testing::port).collect();
    spec
}

fn with_socket() -> StackSpec {
    let mut spec = with_ports(&[8001]);
    container(&mut spec, "web").mounts.push(Mount {
        r#type: MountType::Bind.into(),
        source: "/var/run/docker.sock".to_owned(),
        target: "/var/run/docker.sock".to_owned(),
        ..Mount::default()
    });
    spec
}

fn with_build(tag: &str) -> GitSyncPreview {
    let build = BuildSpec { tags: vec![tag.to_owned()], ..BuildSpec::default() };
    GitSyncPreview { builds: vec![build], ..GitSyncPreview::default() }
}

fn requiring_approval(require_approval: bool) -> SetGitSourceRequest {
    let mut request = with_url(URL);
    request.spec.get_or_insert_default().require_approval = require_approval;
    request
}

impl Site {
    /// Starts a sync of `commit`, and returns its state after the preview.
    fn preview(&mut self, commit: &str, spec: &StackSpec, sent: &GitSyncPreview) -> GitSourceState {
        assert_eq!(self.poll(commit), Building);
        let mut request = self.request(spec);
        let previewed = self.call(|store, context, changes| {
            submit::prepare(store, "git:app", &mut request)?;
            let mut deploy = Changes::default();
            let summary =
                deploy::deploy_stack(store, spec.clone(), true, context, &mut deploy).unwrap();
            let draft = Some(preview::Draft { summary, changes: deploy });
            match preview::review(store, &request, sent, draft, context)? {
                Some(question) => preview::ask(store, &request, &question, context, changes),
                None => Ok(()),
            }
        });
        previewed.unwrap();
        self.source().state()
    }

    fn missing_grants(&self) -> Vec<String> {
        self.sync().missing.unwrap().grants.into_iter().map(|needed| needed.grant).collect()
    }

    /// Returns the request that accepts the grants of the latest sync.
    fn acceptance(&self) -> ReviewGitSyncRequest {
        ReviewGitSyncRequest {
            stack: "app".to_owned(),
            sync: self.sync().number,
            approve: true,
            accept_grants: true,
            ..ReviewGitSyncRequest::default()
        }
    }

    fn answer(
        &mut self,
        caller: Caller<'_>,
        request: &ReviewGitSyncRequest,
    ) -> Result<(), SourceError> {
        self.call(|store, context, changes| review(store, request, caller, context, changes))
    }
}

#[test]
fn grants_of_the_stack_and_its_builds_are_accepted_in_one_step() {
    let mut site = Site::new();
    let (spec, builds) = (with_ports(&[8001, 8002]), with_build("example.com/web:1"));
    assert_eq!(site.preview("first", &spec, &builds), AwaitingApproval);
    assert_eq!(site.missing_grants(), ["image=example.com/web", "port=8001", "port=8002"]);
    site.settle();
    assert!(site.announced().is_empty(), "a user may be answering");

    let access = deployer_access(&[]);
    let deployer = Caller { name: "token:ci", access: Some(&access) };
    assert!(site.answer(deployer, &site.acceptance()).is_err());
    assert!(site.review(ADMIN, site.sync().number, true).is_err());

    site.answer(ADMIN, &site.acceptance()).unwrap();
    assert_eq!(site.preview("first", &spec, &builds), Building);
}

#[test]
fn acceptance_fails_once_a_newer_commit_waits() {
    let mut site = Site::new();
    site.preview("first", &with_ports(&[8001]), &GitSyncPreview::default());
    let reviewed = site.acceptance();
    site.preview("second", &with_ports(&[22]), &GitSyncPreview::default());

    assert!(matches!(site.answer(ADMIN, &reviewed), Err(SourceError::Stale(_))));
    assert!(site.source().status.grants.is_empty());
}

#[test]
fn docker_socket_must_be_named_and_reserves_the_source_for_admins() {
    let mut site = Site::new();
    let add_grants = vec!["host".to_owned()];
    site.set(ADMIN, &SetGitSourceRequest { add_grants, ..with_url(URL) }).unwrap();
    site.preview("first", &with_socket(), &GitSyncPreview::default());
    assert_eq!(site.missing_grants(), ["docker-socket"]);
    assert!(site.answer(ADMIN, &site.acceptance()).is_err());

    let add_grants = vec!["docker-socket".to_owned()];
    site.answer(ADMIN, &ReviewGitSyncRequest { add_grants, ..site.acceptance() }).unwrap();
    assert_eq!(site.preview("first", &with_socket(), &GitSyncPreview::default()), Building);

    let access = deployer_access(&["host"]);
    let deployer = Caller { name: "token:ci", access: Some(&access) };
    let refusal = site.set(deployer, &with_url(URL)).unwrap_err().to_string();
    assert!(refusal.contains("needs the admin role"), "{refusal}");
    assert!(token::validate_access(deployer_access(&["docker-socket"])).is_err());
}

#[test]
fn accepting_the_list_omits_paths_that_expose_the_docker_socket() {
    for (source, is_accepted) in [
        ("/", false),
        ("/var/run", false),
        ("/run/shoal/shoal.sock", false),
        ("/proc/1/root/run", false),
        ("/proc", true),
        ("/run/udev", true),
        ("/etc/localtime", true),
    ] {
        let mut spec = with_socket();
        source.clone_into(&mut container(&mut spec, "web").mounts.last_mut().unwrap().source);
        let mut site = Site::new();
        site.preview("first", &spec, &GitSyncPreview::default());

        let accepted = site.clone().answer(ADMIN, &site.acceptance());
        assert_eq!(accepted.is_ok(), is_accepted, "{source}");
        let add_grants = vec![format!("bind={source}")];
        site.answer(ADMIN, &ReviewGitSyncRequest { add_grants, ..site.acceptance() }).unwrap();
    }
}

#[test]
fn values_are_required_and_are_no_approval() {
    let mut site = Site::new();
    site.set(ADMIN, &requiring_approval(true)).unwrap();
    let variable = MissingVariable { name: "PORT".to_owned(), hint: String::new(), required: true };
    let missing = Some(GitMissingInputs { variables: vec![variable], ..Default::default() });
    let spec = with_ports(&[GitMissingInputs::PLACEHOLDER.parse().unwrap(), 8001]);
    site.preview("first", &spec, &GitSyncPreview { missing, ..GitSyncPreview::default() });
    assert_eq!(site.missing_grants(), ["port=8001"]);
    assert!(site.answer(ADMIN, &site.acceptance()).is_err());

    let set_variables = [("PORT".to_owned(), "8001".to_owned())].into();
    site.answer(ADMIN, &ReviewGitSyncRequest { set_variables, ..site.acceptance() }).unwrap();
    let state = site.preview("first", &with_ports(&[8001]), &GitSyncPreview::default());
    assert_eq!((state, site.sync().missing), (AwaitingApproval, None));
}

#[test]
fn commit_is_red_if_it_lacks_values_and_pending_if_it_lacks_only_grants() {
    for (files, expected) in [
        (vec!["typo.env".to_owned()], CommitResult::Failed),
        (Vec::new(), CommitResult::AwaitingApproval),
    ] {
        let mut site = Site::new();
        let missing = Some(GitMissingInputs { files, ..Default::default() });
        let sent = GitSyncPreview { missing, ..GitSyncPreview::default() };
        site.preview("first", &with_ports(&[8001]), &sent);
        assert_eq!(commit_status::current(&site.source()).unwrap().result(), expected);
    }
}

#[test]
fn sync_adds_only_grants_for_images_to_the_list() {
    let needed = |grant: &str| MissingGrant { grant: grant.to_owned(), ..MissingGrant::default() };
    let grants = ["image=base", "image=base", "host"].map(needed).to_vec();
    let missing = Some(GitMissingInputs { grants, ..Default::default() });
    let sent = GitSyncPreview { missing, ..GitSyncPreview::default() };

    let mut site = Site::new();
    site.preview("first", &with_ports(&[8001]), &sent);
    assert_eq!(site.missing_grants(), ["port=8001", "image=base"]);

    site.answer(ADMIN, &site.acceptance()).unwrap();
    assert_eq!(site.preview("first", &with_ports(&[8001]), &sent), Building);
}

#[test]
fn build_waits_for_a_required_approval() {
    let mut site = Site::new().running(&app("1"));
    site.set(ADMIN, &requiring_approval(true)).unwrap();
    assert_eq!(site.preview("second", &app("1"), &with_build("app-web")), AwaitingApproval);

    site.review(ADMIN, site.sync().number, true).unwrap();
    assert_eq!(site.preview("second", &app("1"), &with_build("app-web")), Building);
}

#[test]
fn only_an_admin_lifts_the_approval_that_an_admin_requires() {
    let access = deployer_access(&[]);
    let deployer = Caller { name: "token:ci", access: Some(&access) };
    for (authors, may_lift) in
        [([deployer, deployer], true), ([ADMIN, deployer], false), ([deployer, ADMIN], false)]
    {
        let mut site = Site::new();
        for author in authors {
            site.set(author, &requiring_approval(true)).unwrap();
        }

        let lifted = site.clone().call(|store, context, changes| {
            set(store, &requiring_approval(false), None, deployer, context, changes)?;
            Ok(Policy::new(store, &access).authorize_changes(changes)?)
        });
        let removed = site.call(|store, context, changes| {
            remove(store, "app", context, changes);
            Ok(Policy::new(store, &access).authorize_changes(changes)?)
        });
        assert_eq!((lifted.is_ok(), removed.is_ok()), (may_lift, may_lift), "{authors:?}");
    }
}
