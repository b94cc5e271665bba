//! Tests of reverted variables, and of returns to revisions that were rolled back.

use shoal_proto::GitSourceId;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{self, ComposeProject, GitSecrets, SecretChoice, StackSource, StackSpec};

use super::*;
use crate::consequence::history_fixture::Fixture;
use crate::deploy;
use crate::store::{GitSource, Meta};
use crate::testing::{declared, stack_spec};

fn app(version: u32, password: &str) -> StackSpec {
    let mut spec = stack_spec("app", &["web"]);
    let task = declared(&mut spec, "web").task.get_or_insert_default();
    task.container.get_or_insert_default().env =
        vec![format!("URL=pg://pg:{password}@db"), format!("VERSION={version}")];
    spec
}

/// Returns a stack whose service has only this variable.
fn with_assignment(assignment: &str) -> StackSpec {
    let mut spec = stack_spec("app", &["web"]);
    let task = declared(&mut spec, "web").task.get_or_insert_default();
    task.container.get_or_insert_default().env = vec![assignment.to_owned()];
    spec
}

/// Deploys one version per password from a Git source, which stores the last password.
fn synced(passwords: [&str; 2]) -> Fixture {
    synced_with(passwords, |_| {})
}

/// Works like [`synced`], and lets `edit` change the first version's stored project.
fn synced_with(passwords: [&str; 2], edit: impl Fn(&mut ComposeProject)) -> Fixture {
    let variables = |password: &str| [("PASSWORD".to_owned(), password.to_owned())];
    let mut fixture = Fixture::new(&[]);
    for (version, password) in (1..).zip(passwords) {
        let mut project =
            ComposeProject { variables: variables(password).into(), ..Default::default() };
        if version == 1 {
            edit(&mut project);
        }
        let source = StackSource { project: Some(project), ..StackSource::default() };
        fixture.deploy(Origin::GitSync, &app(version, password), Some(&source));
    }

    fixture.cluster.put(GitSource {
        id: GitSourceId::from_bits(1),
        meta: Meta::default(),
        spec: Default::default(),
        status: v1::GitSource { stack: "app".to_owned(), ..Default::default() },
        secrets: GitSecrets { variables: variables(passwords[1]).into(), ..Default::default() },
        owner: None,
        choices: Default::default(),
        plan: None,
        log: String::new(),
        inputs: Default::default(),
        environment: Default::default(),
    });
    fixture
}

fn environment(fixture: &Fixture) -> &[String] {
    &fixture.spec("app_web").task().container().env
}

/// Returns the names for which a rollback to the revision `number` needs a choice.
fn changed_secrets(fixture: &Fixture, number: usize) -> Vec<String> {
    let store = &fixture.cluster.store;
    let mut revisions = store.stack_revisions(store.stack_by_name("app").unwrap().id);
    history::changed_secrets(store, revisions.nth(number - 1).unwrap())
}

#[test]
fn stack_rollback_keeps_a_variable_or_reports_its_reversal() {
    let rotated = synced(["pg", "new"]);
    assert_eq!(changed_secrets(&rotated, 1), ["${PASSWORD}"]);

    let mut kept = rotated.clone();
    assert!(kept.roll_back(Origin::Rollback, 1, true).asked.is_empty());
    assert_eq!(environment(&kept), ["URL=pg://pg:new@db", "VERSION=1"]);
    assert_eq!(changed_secrets(&kept, 1), ["${PASSWORD}"]);
    assert!(changed_secrets(&kept, 2).is_empty());

    for (origin, asks, warns) in [
        (Origin::Rollback, true, false),
        (Origin::Restore, false, true),
        (Origin::AutomaticRollback, false, false),
    ] {
        let mut fixture = rotated.clone();
        let outcome = fixture.roll_back(origin, 1, false);
        assert_eq!(outcome.asked == [Kind::RevertedVariable], asks, "{outcome:?}");
        assert_eq!(outcome.messages.contains("variable PASSWORD"), warns, "{outcome:?}");
        assert_eq!(environment(&fixture), ["URL=pg://pg:pg@db", "VERSION=1"]);
    }
}

#[test]
fn stack_from_files_guards_only_its_secret_variables() {
    for (name, is_guarded) in [("DB_PASSWORD", true), ("TAG", false)] {
        let mut fixture = Fixture::new(&[]);
        for (version, value) in [(1, "old"), (2, "new")] {
            let file_variables = [(name.to_owned(), value.to_owned())].into();
            let source = StackSource { file_variables, ..StackSource::default() };
            let spec = with_assignment(&format!("VALUE={value},{version}"));
            fixture.deploy(Origin::Deploy, &spec, Some(&source));
        }

        let reverted = fixture.clone().roll_back(Origin::Rollback, 1, false);
        assert_eq!(reverted.asked == [Kind::RevertedVariable], is_guarded, "{name}: {reverted:?}");
        assert!(fixture.roll_back(Origin::Rollback, 1, true).asked.is_empty());
        assert_eq!(environment(&fixture) == ["VALUE=new,1"], is_guarded, "{name}");
    }
}

#[test]
fn literal_password_is_kept_or_needs_consent() {
    let [old_key, new_key] = ["a", "b"].map(|digit| digit.repeat(64));
    // The name, its earlier and its current value, and its value after keeping the secrets.
    for (name, earlier, current, kept) in [
        ("DB_PASSWORD", "old", "new", "new"),
        ("PGPASSWORD", "old", "new", "new"),
        ("SECRET_KEY_BASE", old_key.as_str(), new_key.as_str(), new_key.as_str()),
        ("URL", "pg://pg:pg@db/v1", "pg://pg:new@db/v2", "pg://pg:new@db/v1"),
        ("URL", "pg://pg:pg@db/v1", "pg://pg:pg@db/v2", "pg://pg:pg@db/v1"),
        ("DB_PASSWORD_FILE", "/old", "/new", "/old"),
        ("KEYCLOAK_VERSION", "25", "26", "25"),
    ] {
        let mut fixture = Fixture::new(&[]);
        for value in [earlier, current] {
            let spec = with_assignment(&format!("{name}={value}"));
            fixture.deploy(Origin::Deploy, &spec, Some(&StackSource::default()));
        }
        let is_guarded = kept != earlier;
        assert_eq!(changed_secrets(&fixture, 1) == [format!("${{{name}}}")], is_guarded, "{name}");

        let of_stack = fixture.clone().roll_back(Origin::Rollback, 1, false);
        let of_service = fixture.clone().roll_back_web(SecretChoice::Replace);
        for outcome in [of_stack, of_service] {
            assert_eq!(
                outcome.asked == [Kind::RevertedVariable],
                is_guarded,
                "{name}: {outcome:?}"
            );
        }

        let mut by_service = fixture.clone();
        assert!(by_service.roll_back_web(SecretChoice::Keep).asked.is_empty(), "{name}");
        assert!(fixture.roll_back(Origin::Rollback, 1, true).asked.is_empty(), "{name}");
        for fixture in [fixture, by_service] {
            assert_eq!(environment(&fixture), [format!("{name}={kept}")]);
        }
    }
}

#[test]
fn service_rollback_needs_a_choice_for_a_variable() {
    let mut rotated = synced(["pg", "new"]);
    let (refused, _) = rotated.cluster.propose(|store, context, changes| {
        let web = store.service_by_name("app_web").unwrap();
        deploy::roll_back_service(store, web, 0, SecretChoice::Unspecified.into(), context, changes)
    });
    assert!(refused.unwrap_err().to_string().contains("variable ${PASSWORD}"));

    assert_eq!(
        rotated.clone().roll_back_web(SecretChoice::Replace).asked,
        [Kind::RevertedVariable]
    );
    assert!(rotated.roll_back_web(SecretChoice::Keep).asked.is_empty());
    assert_eq!(environment(&rotated), ["URL=pg://pg:new@db", "VERSION=1"]);
}

#[test]
fn variable_beyond_the_limits_is_not_kept_and_needs_consent() {
    let mut rotated = synced(["pg", "new"]);
    // The current spec has the value once, and the next revision has it twice.
    let store = &rotated.cluster.store;
    let sources: Vec<_> = store
        .stack_revisions(store.stack_by_name("app").unwrap().id)
        .map(|revision| revision.source.clone())
        .collect();
    rotated.deploy(Origin::GitSync, &app(3, "pg@db,pg:pg"), sources[0].as_ref());
    rotated.deploy(Origin::GitSync, &app(4, "new"), sources[1].as_ref());

    let by_stack = rotated.clone().roll_back(Origin::Rollback, 3, true);
    let by_service = rotated.roll_back_web(SecretChoice::Keep);
    for outcome in [by_stack, by_service] {
        assert_eq!(outcome.asked, [Kind::RevertedVariable]);
        assert!(!outcome.messages.contains("keeping variable"), "{outcome:?}");
    }
}

#[test]
fn consent_answers_for_variables_but_not_for_secrets() {
    let accepted = Consent::default().with(Kind::RevertedVariable);
    for (names, consent, is_answered) in [
        ("${PASSWORD}", accepted, true),
        ("${PASSWORD}", Consent::default(), false),
        ("app_key ${PASSWORD}", accepted, false),
    ] {
        let list = names.split(' ').map(str::to_owned).collect();
        let error = deploy::check_secret_rollback(list, 1, SecretChoice::Unspecified).unwrap_err();
        assert_eq!(error.is_answered_by(consent), is_answered, "{names}");
    }
}

#[test]
fn unchanged_variable_causes_no_question() {
    let mut fixture = synced(["same", "same"]);
    assert!(changed_secrets(&fixture, 1).is_empty());
    assert!(fixture.clone().roll_back_web(SecretChoice::Unspecified).asked.is_empty());
    assert!(fixture.roll_back(Origin::Rollback, 1, false).asked.is_empty());
}

#[test]
fn return_to_a_revision_that_was_rolled_back_needs_consent() {
    use StackRolloutState::{Failed, Succeeded};
    for (first, state, target, asks) in [
        (Origin::Rollback, Succeeded, 3, true),
        (Origin::Rollback, Succeeded, 1, false),
        (Origin::Rollback, Failed, 2, false),
        (Origin::Rollback, Failed, 3, false),
        (Origin::AutomaticRollback, Succeeded, 3, true),
    ] {
        let mut fixture = Fixture::new(&[app(1, ""), app(2, ""), app(3, "")]);
        assert!(fixture.roll_back(first, 2, false).asked.is_empty());
        fixture.end_rollout(state);

        let outcome = fixture.roll_back(Origin::Rollback, target, false);
        let has_asked = outcome.asked == [Kind::RolledBackRevision];
        assert_eq!(has_asked, asks, "{first:?}, {state:?}, to {target}: {outcome:?}");
    }
}

#[test]
fn service_rollback_after_any_rollback_needs_consent() {
    let mut by_service = Fixture::new(&[app(1, ""), app(2, "")]);
    let mut by_stack = by_service.clone();
    assert!(by_service.roll_back_web(SecretChoice::Keep).asked.is_empty());
    assert!(by_stack.roll_back(Origin::Rollback, 1, false).asked.is_empty());

    for mut fixture in [by_service, by_stack] {
        assert_eq!(fixture.roll_back_web(SecretChoice::Keep).asked, [Kind::RolledBackRevision]);
    }
}

#[test]
fn variable_that_was_unset_or_cannot_be_found_is_kept_or_needs_consent() {
    // The earlier file, the password that it gave, and the outcome of keeping the secrets.
    for (file, earlier, password, asks) in [
        ("url: ${PASSWORD:-postgres}", "postgres", "strong", false),
        ("url: ${PASSWORD-postgres}", "postgres", "strong", false),
        ("url: ${PASSWORD}", "", "", true),
        ("url: ${PASSWORD:-${OTHER}}", "other", "other", true),
        ("url: literal\nnote: ${PASSWORD:-unused}", "literal", "literal", true),
        ("url: literal", "literal", "strong", false),
    ] {
        let mut fixture = synced_with([earlier, "strong"], |project| {
            project.variables.clear();
            let content = file.as_bytes().to_vec();
            project.files = vec![v1::ProjectFile { content, ..Default::default() }];
        });
        assert_eq!(changed_secrets(&fixture, 1).len(), 1, "{file}");

        let of_service = fixture.clone().roll_back_web(SecretChoice::Keep);
        let of_stack = fixture.roll_back(Origin::Rollback, 1, true);
        for outcome in [&of_service, &of_stack] {
            assert_eq!(outcome.asked == [Kind::RevertedVariable], asks, "{file}: {outcome:?}");
        }
        assert_eq!(of_stack.messages.contains("keeping variable"), !asks, "{file}");
        assert_eq!(environment(&fixture)[0], format!("URL=pg://pg:{password}@db"));
    }
}
