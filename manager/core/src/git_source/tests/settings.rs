//! Domains, references between variables, and findings that need approval.

use shoal_proto::api::git_source::GENERATED_FILE;
use shoal_proto::v1::{ComposeProject, GitDomain, ProjectFile, VariableTemplate};

use super::*;

fn change() -> SetGitSourceRequest {
    SetGitSourceRequest { stack: "app".to_owned(), ..SetGitSourceRequest::default() }
}

/// Syncs `commit` with a request that `edit` has completed.
fn sync_with(
    site: &mut Site,
    commit: &str,
    spec: &StackSpec,
    edit: impl FnOnce(&mut DeployStackRequest),
) -> GitSourceState {
    assert_eq!(site.poll(commit), Building);
    let mut request = site.request(spec);
    edit(&mut request);
    site.submit(request).unwrap();
    site.settle()
}

fn with_project(project: ComposeProject) -> impl FnOnce(&mut DeployStackRequest) {
    move |request| request.source.get_or_insert_default().project = Some(project)
}

#[test]
fn losing_a_stored_value_needs_approval_even_if_no_file_reads_it_as_empty() {
    let with_env = |entries: &[&str]| {
        let mut spec = app("1");
        container(&mut spec, "web").env = entries.iter().map(|entry| (*entry).to_owned()).collect();
        spec
    };
    let env_file = ProjectFile { path: ".env".into(), content: "KEY\n".into(), executable: false };
    let variables = [("KEY".to_owned(), "real".to_owned())].into();
    let project = ComposeProject { files: vec![env_file], variables, ..Default::default() };
    let mut site = Site::new();
    sync_with(&mut site, "first", &with_env(&["KEY=real"]), with_project(project));

    for (spec, expected) in [
        (with_env(&["KEY=placeholder"]), AwaitingApproval),
        (with_env(&[]), AwaitingApproval),
        (with_env(&["KEY=real"]), Synced),
    ] {
        let edit = with_project(ComposeProject::default());
        assert_eq!(sync_with(&mut site.clone(), "second", &spec, edit), expected, "{spec:?}");
    }
}

#[test]
fn switching_between_a_dockerfile_and_a_compose_file_needs_approval() {
    let from = |file: &str| {
        with_project(ComposeProject { compose_files: vec![file.to_owned()], ..Default::default() })
    };
    for (old, new) in [(GENERATED_FILE, "compose.yaml"), ("compose.yaml", GENERATED_FILE)] {
        let mut site = Site::new();
        assert_eq!(sync_with(&mut site, "first", &app("1"), from(old)), Synced);
        assert_eq!(sync_with(&mut site, "second", &app("2"), from(new)), AwaitingApproval);
    }
}

#[test]
fn a_lone_dockerfile_keeps_its_last_domain() {
    let domain = |host: &str| GitDomain { host: host.to_owned(), port: 80, service: String::new() };
    let removal = SetGitSourceRequest { remove_domains: vec!["a.test".to_owned()], ..change() };
    let replacement =
        SetGitSourceRequest { set_domains: vec![domain("b.test")], ..removal.clone() };
    for (file, request, is_accepted) in [
        (GENERATED_FILE, &removal, false),
        (GENERATED_FILE, &replacement, true),
        ("compose.yaml", &removal, true),
    ] {
        let mut site = Site::new();
        let project = ComposeProject { compose_files: vec![file.to_owned()], ..Default::default() };
        assert_eq!(sync_with(&mut site, "first", &app("1"), with_project(project)), Synced);
        let addition = SetGitSourceRequest { set_domains: vec![domain("a.test")], ..change() };
        site.set(ADMIN, &addition).unwrap();
        assert_eq!(site.set(ADMIN, request).is_ok(), is_accepted, "{file}");
    }
}

#[test]
fn domain_brings_its_grant_only_if_the_user_may_give_it() {
    let adding = |host: &str| {
        let domain = GitDomain { host: host.to_owned(), port: 80, service: String::new() };
        SetGitSourceRequest { set_domains: vec![domain], ..change() }
    };
    let access = Access {
        role: v1::UserRole::Deployer.into(),
        stacks: vec!["app".to_owned()],
        grants: vec!["domain=a.test".to_owned(), "domain=own.test".to_owned()],
    };
    let deployer = Caller { name: "token:ci", access: Some(&access) };

    let mut site = Site::new();
    site.set(ADMIN, &adding("a.test")).unwrap();
    site.set(deployer, &adding("b.test")).unwrap();
    site.set(deployer, &adding("own.test")).unwrap();
    site.set(ADMIN, &change()).unwrap();
    assert_eq!(site.source().status.grants, ["domain=a.test", "domain=own.test"]);
    assert_eq!(site.source().status.domains.len(), 3);

    assert!(matches!(site.set(ADMIN, &adding("c.test")), Err(SourceError::Edited { .. })));
    assert!(matches!(site.set(ADMIN, &adding("*")), Err(SourceError::Invalid { .. })));
}

#[test]
fn variable_follows_those_that_it_refers_to_until_it_is_set() {
    let setting = |name: &str, value: &str, parts: &[&str]| {
        let mut request = change();
        request.set_variables.insert(name.to_owned(), value.to_owned());
        if !parts.is_empty() {
            let parts = parts.iter().map(|part| (*part).to_owned()).collect();
            request.variable_templates.insert(name.to_owned(), VariableTemplate { parts });
        }
        request
    };
    let mut site = Site::new();
    site.set(ADMIN, &setting("KEY", "old", &[])).unwrap();
    site.set(ADMIN, &setting("URL", "db://old", &["db://", "KEY"])).unwrap();
    site.set(ADMIN, &setting("DSN", "db://old/", &["", "URL", "/"])).unwrap();

    site.set(ADMIN, &setting("KEY", "new", &[])).unwrap();
    assert_eq!(site.source().secrets.variables["DSN"], "db://new/");
    assert!(site.set(ADMIN, &setting("KEY", "x", &["", "DSN", "", "DSN"])).is_err());

    site.set(ADMIN, &setting("URL", "fixed", &[])).unwrap();
    site.set(ADMIN, &setting("KEY", "newer", &[])).unwrap();
    assert_eq!(site.source().secrets.variables["DSN"], "fixed/");
}
