//! The limits of a deployer who uses a source.

use super::*;

fn access(grants: &[&str]) -> Access {
    let grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
    Access { role: v1::UserRole::Deployer.into(), stacks: vec!["*".to_owned()], grants }
}

fn deployer(access: &Access) -> Caller<'_> {
    Caller { name: "token:ci", access: Some(access) }
}

#[test]
fn deployer_needs_every_grant_of_a_source_to_control_it() {
    let (mut site, mut request) = (Site::new(), with_url(URL));
    request.spec.get_or_insert_default().require_approval = true;
    request.add_grants = access(&["port=80-81", "domain=*.example.com"]).grants;
    assert!(site.set(deployer(&access(&["host", "domain=*"])), &request).is_err());
    site.set(ADMIN, &request).unwrap();
    assert_eq!(site.push("first", &app("1")), AwaitingApproval);
    for (grants, is_allowed) in [
        (["port=80", "domain=*"], false),
        (["port=1-100", "domain=a*.example.com"], false),
        (["port=1-100", "domain=*.com"], true),
    ] {
        let own = access(&grants);
        assert_eq!(site.clone().set(deployer(&own), &with_url(URL)).is_ok(), is_allowed);
        assert_eq!(site.clone().review(deployer(&own), 1, true).is_ok(), is_allowed);
    }
}

#[test]
fn credentials_do_not_follow_a_changed_url() {
    let (mut site, own) = (Site::new(), access(&[]));
    site.set(ADMIN, &SetGitSourceRequest { token: Some("secret".into()), ..with_url(URL) })
        .unwrap();
    let sibling = with_url("https://git.example.com/acme/other.git");
    assert!(matches!(site.set(deployer(&own), &sibling), Err(SourceError::TokenRedirected)));
    assert!(site.set(ADMIN, &with_url("http://git.example.com/acme/app.git")).is_err());
    site.set(ADMIN, &sibling).unwrap();
    let keys = [(ADMIN, "a"), (ADMIN, "b"), (deployer(&own), "c")].map(|(caller, path)| {
        let mut request = with_url(&format!("git@example.com:{path}"));
        request.spec.get_or_insert_default().host_keys = vec!["ssh-ed25519 AAAA".to_owned()];
        site.set(caller, &request).unwrap();
        site.source().secrets.private_key.clone()
    });
    assert!(keys[0] == keys[1] && keys[1] != keys[2]);
    assert!(site.source().owner.is_some() && site.source().secrets.token.is_empty());
}

#[test]
fn source_of_a_deployer_shares_its_quota_and_ends_with_its_token() {
    let mut site = Site::new();
    site.set(deployer(&access(&["quota-tasks=1"])), &with_url("https://example.com/a")).unwrap();
    site.poll("first");
    assert!(matches!(site.submit(site.request(&app("1"))), Err(SourceError::Denied(_))));
    let id = shoal_proto::TokenId::from_bits(1).to_string();
    let access = Some(access(&[]));
    let token = Some(v1::ApiToken { id, access, name: "ci".to_owned(), ..Default::default() });
    site.cluster
        .put(store::Token::try_from(v1::StoredToken { token, ..Default::default() }).unwrap());
    site.cluster.commit(|store, context, changes| {
        changes.delete(&store::Object::Token(Arc::clone(store.token_by_name("ci").unwrap())));
        suspend_for_revoked_tokens(store, context, changes);
    });
    assert_eq!(site.poll("second"), Suspended);
}

#[test]
fn only_the_source_can_submit_its_sync() {
    let mut site = Site::new();
    site.poll("first");
    assert!(
        submit::prepare(&site.cluster.store, "token:ci", &mut site.request(&app("1"))).is_err()
    );
}

#[test]
fn paths_stay_in_the_repository() {
    for (directory, file, is_valid) in
        [("a", "../b", true), ("a", "../../b", false), ("..", "b", false), ("", "/etc/b", false)]
    {
        let mut request = with_url(URL);
        request.spec.get_or_insert_default().directory = directory.to_owned();
        request.set_secret_files.insert(file.to_owned(), Vec::new());
        assert_eq!(Site::new().set(ADMIN, &request).is_ok(), is_valid, "{directory} {file}");
    }
}

#[test]
fn later_grant_does_not_silently_apply_to_the_edit_of_a_deployer() {
    let (mut site, own, mut edit) = (Site::new(), access(&[]), with_url(URL));
    edit.set_secret_files.insert("compose.override.yaml".to_owned(), Vec::new());
    site.set(deployer(&own), &SetGitSourceRequest { trust_edits: true, ..edit }).unwrap();
    let grant = SetGitSourceRequest { add_grants: vec!["host".to_owned()], ..with_url(URL) };
    assert!(matches!(site.set(ADMIN, &grant), Err(SourceError::Edited { .. })));
    site.set(ADMIN, &SetGitSourceRequest { trust_edits: true, ..grant }).unwrap();
}

#[test]
fn source_of_an_expired_deployer_deploys_nothing_until_it_is_resumed() {
    let (mut site, own) = (Site::new(), access(&[]));
    site.set(deployer(&own), &with_url("https://example.com/a")).unwrap();
    let token = Some(v1::ApiToken {
        id: shoal_proto::TokenId::from_bits(1).to_string(),
        name: "ci".to_owned(),
        access: Some(own),
        expires_at: Some(Default::default()),
        ..Default::default()
    });
    site.cluster
        .put(store::Token::try_from(v1::StoredToken { token, ..Default::default() }).unwrap());
    assert_eq!((site.poll("first"), site.settle()), (Suspended, Suspended));
    assert_eq!(site.announced(), ["sync_failed"]);
    site.request_sync(true).unwrap();
    assert_eq!(site.poll("first"), Building);
}

#[test]
fn deployer_cannot_write_to_a_stack_whose_source_has_more_access() {
    use prost::Message as _;
    for (of_source, own, is_allowed) in
        [("host", "port=80", false), ("host", "host", true), ("domain=*", "port=80", true)]
    {
        let (mut site, own) = (Site::new().running(&app("1")), access(&[own]));
        let add_grants = vec![of_source.to_owned()];
        site.set(ADMIN, &SetGitSourceRequest { add_grants, ..with_url(URL) }).unwrap();
        let task = site.cluster.store.tasks().next().unwrap().id.to_string();
        for (method, name) in [
            ("CopyFromContainer", task.as_str()),
            ("RemoveVolume", "app_data"),
            ("PushImage", "app-base"),
        ] {
            // Each of these requests has its target in field 1.
            let mut message = name.to_owned().encode_to_vec();
            let policy = crate::access::Policy::new(&site.cluster.store, &own);
            let checked = policy.authorize_request(method, false, &mut message);
            assert_eq!(checked.is_ok(), is_allowed, "{method}: {checked:?}");
        }
        let removed = site.call(|store, context, changes| {
            deploy::remove_service(store.service_by_name("app_web").unwrap(), context, changes);
            Ok(crate::access::Policy::new(store, &own).authorize_changes(changes)?)
        });
        assert_eq!(removed.is_ok(), is_allowed, "{removed:?}");
    }
}

#[test]
fn grant_stops_for_present_and_former_deployers_of_the_stack() {
    for (pattern, own, grant, stops) in [
        ("a*", "port=80", "bind=/srv", [true, true]),
        ("app", "host", "bind=/srv", [false, true]),
        ("app", "port=80", "domain=*", [false, false]),
        ("other", "port=80", "host", [false, false]),
    ] {
        let mut site = Site::new();
        site.cluster.commit(|store, context, changes| remove(store, "app", context, changes));
        let id = shoal_proto::TokenId::from_bits(1).to_string();
        let access = Some(Access { stacks: vec![pattern.to_owned()], ..access(&[own]) });
        let token = Some(v1::ApiToken { id, access, name: "ci".to_owned(), ..Default::default() });
        let stored = v1::StoredToken { token, explicit_grants: true, ..Default::default() };
        site.cluster.put(store::Token::try_from(stored).unwrap());
        let request = SetGitSourceRequest { add_grants: vec![grant.to_owned()], ..with_url(URL) };
        let is_refused = |site: &Site| {
            let result = site.clone().set(ADMIN, &request);
            result.is_err_and(|error| error.to_string().contains("token:ci may have left"))
        };
        let before_revocation = is_refused(&site);
        site.cluster.commit(|store, context, changes| {
            changes.delete(&store::Object::Token(Arc::clone(store.token_by_name("ci").unwrap())));
            crate::access::source_access::record_former_deployers(store, context, changes);
        });
        assert_eq!([before_revocation, is_refused(&site)], stops, "{pattern} {own} {grant}");
        site.set(ADMIN, &SetGitSourceRequest { trust_edits: true, ..request.clone() }).unwrap();
        site.set(ADMIN, &request).unwrap();
    }
}

/// Deletes the source, and has `caller` bring back its record. Returns the warning.
fn restore_source(site: &mut Site, caller: Caller<'_>) -> String {
    let saved = site.source();
    site.cluster.commit(|store, context, changes| remove(store, "app", context, changes));
    site.cluster
        .commit(|store, context, changes| bring_back(store, &saved, caller, context, changes))
}

#[test]
fn restored_source_gets_only_the_grants_that_the_caller_could_add() {
    let all = ["bind=/srv", "port=80"];
    let own = access(&all);
    for (caller, has_weaker_deployer, has_editor, expected) in [
        (ADMIN, false, false, &all[..]),
        (ADMIN, true, false, &all[1..]),
        (ADMIN, false, true, &all[..0]),
        (deployer(&own), false, false, &all[..0]),
    ] {
        let mut site = Site::new();
        let request = SetGitSourceRequest { add_grants: own.grants.clone(), ..with_url(URL) };
        site.set(ADMIN, &request).unwrap();
        if has_editor {
            let mut edit = with_url(URL);
            edit.set_variables.insert("TAG".to_owned(), "1".to_owned());
            site.set(deployer(&own), &edit).unwrap();
        }
        if has_weaker_deployer {
            let token = Some(v1::ApiToken {
                id: shoal_proto::TokenId::from_bits(1).to_string(),
                name: "weak".to_owned(),
                access: Some(access(&[])),
                ..Default::default()
            });
            let stored = v1::StoredToken { token, explicit_grants: true, ..Default::default() };
            site.cluster.put(store::Token::try_from(stored).unwrap());
        }

        let warning = restore_source(&mut site, caller);
        let mut grants = site.source().status.grants.clone();
        grants.sort();
        assert_eq!(grants, expected, "{warning}");
        for grant in all {
            let is_offered = warning.contains(&format!("--grant '{grant}'"));
            assert_eq!(is_offered, !expected.contains(&grant), "{warning}");
        }
    }
}

#[test]
fn only_an_admin_restores_the_credentials_of_a_source() {
    let own = access(&[]);
    let with_token = SetGitSourceRequest { token: Some("token".to_owned()), ..with_url(URL) };
    let mut with_key = with_url("git@example.com:app");
    with_key.spec.get_or_insert_default().host_keys = vec!["ssh-ed25519 AAAA".to_owned()];
    for (request, remedy) in [(with_token, "--git-token-file"), (with_key, "--rotate-deploy-key")] {
        let mut site = Site::new();
        site.set(ADMIN, &request).unwrap();
        let saved = site.source().secrets.clone();

        restore_source(&mut site, ADMIN);
        assert_eq!(site.source().secrets, saved);

        let warning = restore_source(&mut site, deployer(&own));
        let secrets = site.source().secrets.clone();
        assert!(secrets.token.is_empty() && secrets.private_key.is_empty());
        assert!(!secrets.webhook_secret.is_empty());
        assert_ne!(secrets.webhook_secret, saved.webhook_secret);
        assert!(warning.contains(remedy), "{warning}");
    }
}

#[test]
fn deployer_gives_its_source_only_the_host_names_that_it_holds() {
    let own = access(&["domain=pr-*.shop.test", "port=80"]);
    for (grant, is_given) in [
        ("domain=pr-1.shop.test", true),
        ("domain=pr-*.shop.test", true),
        ("domain=*.shop.test", false),
        ("domain=shop.test", false),
        ("port=80", false),
    ] {
        let mut site = Site::new();
        let request = SetGitSourceRequest { add_grants: vec![grant.to_owned()], ..with_url(URL) };

        assert_eq!(site.set(deployer(&own), &request).is_ok(), is_given, "{grant}");
        assert_eq!(site.source().status.grants.len(), usize::from(is_given), "{grant}");
    }
}

#[test]
fn second_environment_gets_the_credentials_and_no_value_or_grant() {
    let mut site = Site::new();
    let mut original = with_url(URL);
    original.spec.get_or_insert_default().directory = "deploy".to_owned();
    original.token = Some("token".to_owned());
    original.add_grants = vec!["port=80".to_owned()];
    original.set_variables.insert("DB_PASSWORD".to_owned(), "secret".to_owned());
    original.override_file = Some("services: {}".to_owned());
    site.set(ADMIN, &original).unwrap();
    let copy = SetGitSourceRequest {
        stack: "staging".to_owned(),
        copy_from: "app".to_owned(),
        ..SetGitSourceRequest::default()
    };

    let unrelated = Access { stacks: vec!["staging".to_owned()], ..access(&["port=80"]) };
    assert!(site.clone().set(deployer(&unrelated), &copy).is_err());
    assert!(site.clone().set(deployer(&access(&[])), &copy).is_err());
    let elsewhere = SetGitSourceRequest { spec: with_url("https://x.test/a").spec, ..copy.clone() };
    assert!(matches!(site.clone().set(ADMIN, &elsewhere), Err(SourceError::TokenRedirected)));

    site.set(ADMIN, &copy).unwrap();
    let new = site.cluster.store.git_source("staging").unwrap();
    let webhook_secret = new.secrets.webhook_secret.clone();
    assert_ne!(webhook_secret, site.source().secrets.webhook_secret);
    let token = "token".to_owned();
    assert_eq!(new.secrets, v1::GitSecrets { token, webhook_secret, ..Default::default() });
    assert!(new.spec == site.source().spec && new.status.grants.is_empty() && new.needs_poll());
    assert!(matches!(site.set(ADMIN, &copy), Err(SourceError::Exists(_))));
}
