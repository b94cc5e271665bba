//! The stack `app` follows the stack `staging`.

use super::*;

fn follow(stack: &str, followed: &str) -> SetGitSourceRequest {
    let follow = v1::GitFollowSettings { stack: followed.to_owned(), rebuild: Vec::new() };
    SetGitSourceRequest { stack: stack.to_owned(), follow: Some(follow), ..Default::default() }
}

fn staging_at(reference: &str) -> SetGitSourceRequest {
    let mut request = SetGitSourceRequest { stack: "staging".to_owned(), ..with_url(URL) };
    request.spec.get_or_insert_default().reference = reference.to_owned();
    request
}

impl Site {
    fn following(require_approval: bool) -> Self {
        let mut site = Self::new();
        site.set(ADMIN, &staging_at("main")).unwrap();
        let mut request =
            SetGitSourceRequest { follow: follow("", "staging").follow, ..with_url(URL) };
        request.spec.get_or_insert_default().require_approval = require_approval;
        site.set(ADMIN, &request).unwrap();
        site
    }

    /// Submits the stack as a job would that has the image `digest` for `web`.
    fn submit_built(&mut self, stack: &str, digest: &str) -> GitSourceState {
        let mut spec = stack_spec(stack, &["web"]);
        container(&mut spec, "web").image =
            if digest == "broken" { "web:broken".into() } else { format!("{stack}-web@{digest}") };
        let mut request = self.request(&spec);
        let build =
            v1::SourceBuild { digest: digest.into(), service: "web".into(), ..Default::default() };
        request.source.get_or_insert_default().builds = vec![build];

        self.submit(request).unwrap();
        self.settle();
        self.source_of(stack).state()
    }

    fn push_staging(&mut self, commit: &str, digest: &str) -> GitSourceState {
        self.step_of("staging", Some(Ok(commit)), Job::Available);
        self.submit_built("staging", digest)
    }

    /// Takes the follower's step, and runs its job if one starts.
    fn promote(&mut self) -> GitSourceState {
        self.step_of("app", None, Job::Available);
        if self.source().state() != Building {
            return self.source().state();
        }
        let digest = self.source().environment.promoted.as_ref().unwrap().builds[0].digest.clone();
        self.submit_built("app", &digest)
    }

    fn approve(&mut self) -> GitSourceState {
        self.review(ADMIN, self.sync().number, true).unwrap();
        self.promote()
    }

    fn production_image(&self) -> &str {
        self.cluster.store.service_by_name("app_web").unwrap().image()
    }

    fn waiting_commits(&self) -> String {
        let commits = self.source().status.follow.clone().unwrap().commits;
        Vec::from_iter(commits.into_iter().map(|commit| commit.id)).join(" ")
    }

    fn roll_staging_back(&mut self) -> String {
        let warning = self.cluster.commit(|store, context, changes| {
            suspend_after_rollback(store, "staging", "rolled back".into(), context, changes)
        });
        warning.unwrap().to_string()
    }
}

#[test]
fn follower_gets_only_what_the_other_stack_has_deployed_successfully() {
    let mut site = Site::following(false);
    assert_eq!(site.promote(), Held);
    assert!(site.source().status.hold.contains("no successful sync"));

    site.push_staging("a", "sha256:a");
    assert_eq!((site.promote(), site.production_image()), (Synced, "app-web@sha256:a"));
    site.step_of("app", None, Job::Available);
    assert!(!site.step_of("app", None, Job::Available), "an idle follower writes nothing");

    site.step_of("staging", Some(Ok("b")), Job::Available);
    assert_eq!((site.promote(), site.sync().commit_id()), (Synced, "a"));
    assert_eq!(site.submit_built("staging", "broken"), Failed);
    assert_eq!((site.promote(), site.sync().commit_id()), (Synced, "a"));
}

#[test]
fn plan_names_the_commits_the_image_and_the_variables_of_staging() {
    let mut site = Site::following(true);
    let mut variables = staging_at("main");
    variables.set_variables.insert("NEW_FLAG".to_owned(), "hidden-value".to_owned());
    site.set(ADMIN, &variables).unwrap();
    site.push_staging("a", "sha256:a");
    site.promote();
    site.approve();

    // More commits than staging keeps revisions.
    let commits = Vec::from_iter((1..=12).map(|number| format!("c{number}")));
    for commit in &commits {
        site.push_staging(commit, &format!("sha256:{commit}"));
        assert_eq!(site.promote(), AwaitingApproval);
    }
    assert_eq!(site.waiting_commits(), commits.join(" "));
    let plan = site.source().plan.clone().unwrap();
    let text = [plan.notes, plan.warnings].concat().join("\n");
    for expected in ["commit c1 from staging", "staging, sha256:c12", "NEW_FLAG is stored only"] {
        assert!(text.contains(expected) && !text.contains("hidden-value"), "{text}");
    }

    assert_eq!((site.approve(), site.production_image()), (Synced, "app-web@sha256:c12"));
    site.promote();
    assert_eq!(site.waiting_commits(), "");
}

#[test]
fn approval_does_not_cover_another_image_of_the_same_commit() {
    let mut site = Site::following(true);
    site.push_staging("a", "sha256:first");
    site.promote();
    site.review(ADMIN, site.sync().number, true).unwrap();

    let mut changed = staging_at("main");
    changed.set_variables.insert("VERSION".to_owned(), "2".to_owned());
    site.set(ADMIN, &changed).unwrap();
    site.push_staging("a", "sha256:second");
    assert_eq!(site.promote(), AwaitingApproval);
}

#[test]
fn rollback_of_staging_withdraws_its_offer_and_leaves_production_alone() {
    let mut site = Site::following(true);
    site.push_staging("a", "sha256:a");
    site.promote();
    site.approve();
    assert!(site.clone().roll_staging_back().contains("commit a still runs in app"));

    site.push_staging("b", "sha256:b");
    site.promote();
    let waiting = site.sync().number;
    assert!(!site.roll_staging_back().contains("still runs"));

    assert_eq!((site.promote(), site.production_image()), (Synced, "app-web@sha256:a"));
    assert!(site.review(ADMIN, waiting, true).is_err());
    site.promote();
    assert_eq!(site.waiting_commits(), "");
}

#[test]
fn older_commit_needs_approval() {
    let mut site = Site::following(false);
    for (commit, expected) in [("a", Synced), ("b", Synced), ("a", AwaitingApproval)] {
        site.push_staging(commit, &format!("sha256:{commit}"));
        assert_eq!(site.promote(), expected, "{commit}");
    }
    assert_eq!(site.sync().consequences, ["goes back from commit b to the older a"]);
    assert_eq!((site.approve(), site.production_image()), (Synced, "app-web@sha256:a"));
}

#[test]
fn commit_with_a_failing_service_needs_approval() {
    let mut site = Site::following(false);
    site.push_staging("a", "sha256:a");
    let mut staging = GitSource::clone(&site.source_of("staging"));
    staging.environment.tested.as_mut().unwrap().already_failing = vec!["staging_job".to_owned()];
    site.cluster.put(staging);

    assert_eq!(site.promote(), AwaitingApproval);
    assert!(site.sync().consequences[0].contains("staging_job is failing"));
}

#[test]
fn other_branch_or_source_of_staging_waits_for_an_admin() {
    let changes: [fn(&mut Site); 2] = [
        |site| site.set(ADMIN, &staging_at("feature")).unwrap(),
        |site| {
            site.cluster
                .commit(|store, context, changes| remove(store, "staging", context, changes));
            site.set(ADMIN, &staging_at("main")).unwrap();
        },
    ];
    for change in changes {
        let mut site = Site::following(false);
        site.push_staging("a", "sha256:a");
        site.promote();

        change(&mut site);
        site.push_staging("b", "sha256:b");
        assert_eq!((site.promote(), site.production_image()), (Held, "app-web@sha256:a"));
        assert!(site.source().status.hold.contains("--follow staging"));

        site.set(ADMIN, &follow("app", "staging")).unwrap();
        assert_eq!((site.promote(), site.production_image()), (Synced, "app-web@sha256:b"));
    }
}

#[test]
fn commit_of_another_branch_is_not_offered_after_staging_returns_to_its_own() {
    let mut site = Site::following(false);
    site.push_staging("a", "sha256:a");
    site.promote();

    site.set(ADMIN, &staging_at("feature")).unwrap();
    site.push_staging("unreviewed", "sha256:b");
    site.set(ADMIN, &staging_at("main")).unwrap();
    assert_eq!((site.promote(), site.production_image()), (Synced, "app-web@sha256:a"));
}

#[test]
fn unsuitable_stack_is_refused_by_name() {
    let mut site = Site::following(false);
    let other = SetGitSourceRequest { stack: "blog".to_owned(), ..with_url("https://x.test/blog") };
    site.set(ADMIN, &other).unwrap();
    let access =
        Access { role: v1::UserRole::Deployer.into(), stacks: vec!["*".into()], grants: vec![] };
    let deployer = Caller { name: "token:ci", access: Some(&access) };

    for (caller, request, expected) in [
        (ADMIN, follow("staging", "app"), "cycle: staging follows app follows staging"),
        (ADMIN, follow("app", "app"), "cycle: app follows app"),
        (ADMIN, follow("app", "stagin"), "stagin: it has no Git source"),
        (ADMIN, follow("app", "blog"), "its repository is https://x.test/blog"),
        (ADMIN, SetGitSourceRequest { stack: "app".into(), ..staging_at("v2") }, "has no effect"),
        (deployer, follow("app", ""), "needs the admin role"),
    ] {
        let error = site.set(caller, &request).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn commit_id_is_a_reference_that_no_branch_can_take_over() {
    let id = "3f".repeat(20);
    let refs = [(format!("refs/heads/{id}"), "other".to_owned())].into();

    assert_eq!(machine::resolve(&refs, &id.to_ascii_uppercase()), Ok(id.clone()));
    assert!(machine::resolve(&refs, &id[..12]).unwrap_err().to_string().contains("full ID"));
}
