use serde_json::{Value, json};
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{Access, OidcIdentity, OidcRule, TokenSession, UserRole};

use super::*;
use crate::access::user::{Caller, link, sessions};
use crate::testing::{self, edge_cluster};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns a rule for a deployer of `stack`, or without a stack for an admin.
fn rule(claims: &str, stack: &str) -> OidcRule {
    let role = if stack.is_empty() { UserRole::Admin } else { UserRole::Deployer };
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let access = Access { role: role.into(), stacks: words(stack), grants: Vec::new() };
    OidcRule { claims: words(claims), access: Some(access) }
}

struct Team(testing::Cluster);

impl Team {
    fn new(rules: Vec<OidcRule>) -> Self {
        let mut team = Self(testing::Cluster::default());
        team.0.put(edge_cluster(&[]));
        team.change(|provider| {
            provider.client_id = "shoal".to_owned();
            provider.rules = rules;
        });
        team
    }

    fn change(&mut self, edit: impl FnOnce(&mut OidcProvider)) -> SetOidcProviderResponse {
        let provider = provider(&self.0.store).cloned();
        let client_secret = provider.is_none().then(|| "secret".to_owned());
        let mut request = SetOidcProviderRequest { provider, client_secret, ..Default::default() };
        edit(request.provider.get_or_insert_default());
        validate(&mut request).unwrap();
        self.0.commit(|store, context, all| configure(store, context, all, &request)).unwrap()
    }

    fn log_in(&mut self, subject: &str, claims: Value) -> Option<Token> {
        let OidcProvider { issuer, client_id, rules, .. } = provider(&self.0.store)?.clone();
        let claims = rules::relevant_claims(&rules, &[claims]);
        let request = RecordOidcLoginRequest {
            identity: Some(OidcIdentity { issuer, subject: subject.to_owned(), claims }),
            client_id,
            name: "ann".to_owned(),
            session: Some(TokenSession { hash: vec![1], ..TokenSession::default() }),
        };
        let id = self.0.commit(|store, context, all| log_in(store, context, all, &request));
        Some(Token::clone(self.0.store.token(id.unwrap()?)?))
    }
}

#[test]
fn rule_that_admits_other_organizations_is_refused() {
    assert!(rules::validate(&mut []).is_err());
    for claims in [
        "",
        "groups",
        "sub=*",
        "aud=shoal email_verified=true",
        "email=*example.com",
        "email=*.com",
        "email=ann@*",
    ] {
        assert!(rules::validate(&mut [rule(claims, "")]).is_err(), "{claims}");
    }
}

#[test]
fn all_conditions_must_hold_and_an_address_must_be_verified() {
    let mut team = Team::new(vec![rule("email=*@Example.com https://a.io/x.roles=ops", "")]);
    let many = Vec::from_iter((0..2000).map(|n| format!("group-{n}")).chain(["ops".to_owned()]));
    for (email, is_verified, roles, is_admitted) in [
        ("Ann@EXAMPLE.com", true, json!(many), true),
        ("ann@example.com", true, json!({ "ops": { "org": "1" } }), true),
        ("ann@example.com", true, json!({ "ops": false }), false),
        ("ann@example.com", true, json!("devops"), false),
        ("ann@example.com", false, json!("ops"), false),
        ("ann@example.com.evil.test", true, json!("ops"), false),
    ] {
        let claims = json!({
            "email": email, "email_verified": is_verified, "https://a.io/x": { "roles": roles }
        });
        assert_eq!(team.log_in("1", claims).is_some(), is_admitted, "{email} {is_verified}");
        assert_eq!(users(&team.0.store).count(), usize::from(is_admitted));
    }
}

#[test]
fn change_of_the_rules_or_the_issuer_applies_to_logged_in_users() {
    let mut team =
        Team::new(vec![rule("groups=a", "shop"), rule("groups=b", "wiki"), rule("groups=c", "")]);
    let first = team.log_in("1", json!({ "groups": ["a", "b", "c"] })).unwrap();
    let namesake = team.log_in("2", json!({ "groups": "c" })).unwrap();
    assert_eq!((first.access.role(), &*namesake.name), (UserRole::Admin, "user:ann-2"));

    assert_eq!(team.change(|provider| provider.rules.truncate(2)).removed_users, ["ann-2"]);
    assert_eq!(team.0.store.token(first.id).unwrap().access.stacks, ["shop", "wiki"]);
    assert_eq!(stored(&team.0.store).unwrap().client_secret, "secret");

    assert_eq!(
        team.change(|provider| provider.issuer = "https://other".to_owned()).removed_users,
        ["ann"]
    );
    assert_eq!(stored(&team.0.store).unwrap().client_secret, "");
}

#[test]
fn refused_user_stays_without_access_until_an_admin_decides_about_their_tokens() {
    let mut team = Team::new(vec![rule("groups=ops", "")]);
    let ann = team.log_in("1", json!({ "groups": "ops" })).unwrap();
    team.0.commit(|_, context, changes| {
        let record = user::new_record(context, "ci", Access::default());
        let (name, created_by) = ("ci".to_owned(), ann.author_name());
        changes.create(context, Token { name, created_by, user: None, ..record });
    });

    assert!(team.log_in("1", json!({ "groups": "sales" })).is_none());
    let locked = Token::clone(user::find(&team.0.store, "ann").unwrap());
    assert_eq!((locked.access.role(), locked.sessions.len()), (UserRole::Viewer, 0));
    assert!(user::check_no_tokens(&team.0.store, &locked, team.0.now).is_err());

    // The claims of the earlier login must not restore the role.
    assert_eq!(team.change(|_| {}).removed_users, ["ann"]);
}

#[test]
fn session_cannot_be_extended_without_the_provider() {
    let mut team = Team::new(vec![rule("groups=a", "shop")]);
    let mut ann = team.log_in("1", json!({ "groups": "a" })).unwrap();
    let caller = Caller { name: "user:ann", session_hash: &[1], is_admin: false };
    assert!(
        team.0.with(|store, context| link::issue(store, context, caller, &mut ann, None)).is_err()
    );

    let later = team.0.now + HOUR * 11;
    let cli = TokenSession { hash: vec![2], ..TokenSession::default() };
    let mut used = sessions::derive(&team.0.store, caller, cli, later).unwrap();
    session::record_use(&mut used, &ann.sessions[0], later);
    assert_eq!([later, later + HOUR].map(|now| session::live(&used, now).count()), [2, 0]);

    team.change(|provider| provider.session_lifetime = Some(proto_duration(HOUR)));
    assert_eq!(session::live(team.0.store.token(ann.id).unwrap(), later).count(), 0);
}

#[test]
fn viewer_sees_the_stacks_of_all_matching_rules() {
    let viewer = |claims: &str, stacks: &str| {
        let mut rule = rule(claims, stacks);
        rule.access.get_or_insert_default().set_role(UserRole::Viewer);
        rule
    };
    let rules = [viewer("groups=a", "shop"), viewer("groups=b", "blog"), viewer("groups=c", "")];
    let stacks = |claims: [&str; 2]| {
        rules::evaluate(&rules, &claims.map(str::to_owned)).unwrap().stacks.join(" ")
    };
    assert_eq!(stacks(["groups=a", "groups=b"]), "blog shop");
    assert_eq!(stacks(["groups=a", "groups=c"]), "");
}

#[test]
fn required_sign_on_ends_other_logins_and_leaves_new_ones_to_the_socket() {
    let mut team = Team::new(vec![rule("groups=ops", "")]);
    let admin = Access { role: UserRole::Admin.into(), ..Access::default() };
    let invited = team.0.with(|_, context| user::new_record(context, "bob", admin));
    team.0.put(Token { sessions: vec![TokenSession::default()], ..invited.clone() });
    assert_eq!(team.change(|provider| provider.required = true).removed_users, ["bob"]);
    assert!(user::find(&team.0.store, "bob").unwrap().sessions.is_empty());
    let ann = team.log_in("1", json!({ "groups": "ops" })).unwrap();
    assert!(required::check_session(&team.0.store, &ann).is_ok());
    assert!(required::check_session(&team.0.store, &invited).is_err());

    let new_user = Token { id: TokenId::from_bits(7), name: "user:eve".to_owned(), ..invited };
    let new_token = Token { name: "ci".to_owned(), user: None, ..new_user.clone() };
    for (record, is_local, is_allowed) in
        [(&new_user, true, false), (&new_token, false, false), (&new_token, true, true)]
    {
        let (checked, _) = team.0.propose(|store, context, changes| {
            changes.create(context, record.clone());
            required::check_changes(store, is_local, changes)
        });
        assert_eq!(checked.is_ok(), is_allowed, "{}", record.name);
    }

    for is_local in [false, true] {
        let (checked, _) = team.0.propose(|store, context, changes| {
            configure(store, context, changes, &SetOidcProviderRequest::default()).unwrap();
            required::check_changes(store, is_local, changes)
        });
        assert_eq!(checked.is_ok(), is_local, "disconnecting the provider");
    }
}
