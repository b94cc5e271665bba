use std::time::Duration;

use shoal_proto::v1::{EndLoginSessionsRequest, TokenSession, UserRole};

use super::*;
use crate::testing::{Cluster, edge_cluster};

const DAY: Duration = Duration::from_secs(86_400);
const ADMIN: Caller<'_> = Caller { name: "root", session_hash: &[], is_admin: true };
const ANN: Caller<'_> = Caller { name: "user:ann", session_hash: &[1], is_admin: false };
const BOB: Caller<'_> = Caller { name: "user:bob", session_hash: &[2], is_admin: false };

fn key(byte: u8) -> TokenSession {
    TokenSession { hash: vec![byte], ..TokenSession::default() }
}

fn record(cluster: &Cluster, name: &str) -> Token {
    Token::clone(find(&cluster.store, name).unwrap())
}

fn issue(cluster: &mut Cluster, caller: Caller<'_>, name: &str) -> Result<String, UserError> {
    let mut user = record(cluster, name);
    let link =
        cluster.with(|store, context| link::issue(store, context, caller, &mut user, None))?;
    cluster.put(user);
    Ok(link.path.split_once('#').unwrap().1.to_owned())
}

fn redeem(cluster: &mut Cluster, code: &str, byte: u8) -> bool {
    link::redeem(&cluster.store, code, key(byte), cluster.now).map(|user| cluster.put(user)).is_ok()
}

fn end(cluster: &mut Cluster, caller: Caller<'_>, id: &str, user: &str) -> bool {
    let request = EndLoginSessionsRequest { id: id.to_owned(), user: user.to_owned() };
    sessions::end(&cluster.store, caller, &request, cluster.now)
        .map(|record| cluster.put(record))
        .is_ok()
}

/// Returns a cluster in which the viewers ann and bob have one session each.
fn team() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(edge_cluster(&[]));
    for (name, byte) in [("ann", 1), ("bob", 2)] {
        let access = Access { role: UserRole::Viewer.into(), ..Access::default() };
        let user = cluster.with(|store, context| invite(store, context, ADMIN, name, access));
        cluster.put(user.unwrap());
        let code = issue(&mut cluster, ADMIN, name).unwrap();
        assert!(redeem(&mut cluster, &code, byte));
    }
    cluster
}

#[test]
fn expiry_ends_sessions_and_links_and_a_renewal_does_not_revive_them() {
    let renew = |cluster: &mut Cluster, lifetime| {
        let mut ann = record(cluster, "ann");
        set_expiry(&mut ann, lifetime, cluster.now);
        cluster.put(ann);
    };
    let session_count =
        |cluster: &Cluster| describe(&cluster.store, &record(cluster, "ann"), cluster.now).sessions;

    let mut cluster = team();
    let code = issue(&mut cluster, ADMIN, "ann").unwrap();
    renew(&mut cluster, DAY / 2);
    renew(&mut cluster, DAY);
    assert_eq!(session_count(&cluster), 1);

    cluster.now += DAY;
    assert!(matches!(issue(&mut cluster, ADMIN, "ann"), Err(UserError::Expired(_))));
    assert_eq!((session_count(&cluster), redeem(&mut cluster, &code, 3)), (0, false));

    renew(&mut cluster, Duration::ZERO);
    assert_eq!((session_count(&cluster), redeem(&mut cluster, &code, 3)), (0, false));
    let code = issue(&mut cluster, ADMIN, "ann").unwrap();
    assert!(redeem(&mut cluster, &code, 3));
}

#[test]
fn link_ends_with_its_use_its_time_its_issuer_and_a_restore() {
    let endings: [fn(&mut Cluster, &str); 5] = [
        |cluster, code| assert!(redeem(cluster, code, 3)),
        |cluster, _| cluster.now += DAY / 24,
        |cluster, _| drop(issue(cluster, ADMIN, "ann")),
        |cluster, _| assert!(end(cluster, ADMIN, "01", "")),
        |cluster, _| {
            let mut restored = edge_cluster(&[]);
            restored.state.epoch = 7;
            cluster.put(restored);
        },
    ];
    for (index, ending) in endings.into_iter().enumerate() {
        let mut cluster = team();
        let code = issue(&mut cluster, ANN, "ann").unwrap();
        assert!(redeem(&mut cluster.clone(), &code, 4));
        ending(&mut cluster, &code);
        assert!(!redeem(&mut cluster, &code, 4), "{index}");
    }
}

#[test]
fn users_manage_only_their_own_links_and_sessions() {
    let mut cluster = team();
    let ended = Caller { session_hash: &[9], ..ANN };
    for caller in [BOB, ended, Caller { session_hash: &[], ..ANN }] {
        assert!(matches!(issue(&mut cluster, caller, "ann"), Err(UserError::NotOwner)));
        assert!(!end(&mut cluster, caller, "01", "") && !end(&mut cluster, caller, "", "ann"));
    }
    assert!(sessions::derive(&cluster.store, ended, key(3), cluster.now).is_err());
    let count = |caller| sessions::list(&cluster.store, caller, "", cluster.now).unwrap().len();
    assert_eq!([ADMIN, ANN, ended].map(count), [2, 1, 0]);
    assert!(token::find(&cluster.store, "user:ann").is_err());
    assert!(!end(&mut cluster, ADMIN, "", ""));
    let code = issue(&mut cluster, ADMIN, "ann").unwrap();
    assert!(end(&mut cluster, ANN, "", "ann") && !redeem(&mut cluster, &code, 3));
}

#[test]
fn session_is_renewed_on_use_and_expires_after_90_idle_days() {
    let cluster = team();
    let mut ann = record(&cluster, "ann");
    session::record_use(&mut ann, &key(1), cluster.now + DAY / 48);
    assert_eq!(ann, record(&cluster, "ann"), "frequent use writes nothing");
    let is_live = [89, 178, 268].map(|day| {
        session::record_use(&mut ann, &key(1), cluster.now + DAY * day);
        session::live(&ann, cluster.now + DAY * day).count() == 1
    });
    assert_eq!(is_live, [true, true, false]);
}

#[test]
fn link_for_another_user_ends_with_the_admin_role_of_its_issuer() {
    let mut cluster = team();
    let (viewer, mut admin) = (record(&cluster, "ann"), record(&cluster, "ann"));
    admin.access.set_role(UserRole::Admin);
    cluster.put(admin);
    let code = issue(&mut cluster, Caller { is_admin: true, ..ANN }, "bob").unwrap();
    assert!(end(&mut cluster, ANN, "01", "") && redeem(&mut cluster.clone(), &code, 3));
    let mut removed = cluster.clone();
    removed.delete(crate::store::Key::Token(viewer.id));
    cluster.put(viewer);
    assert!(!redeem(&mut cluster, &code, 3) && !redeem(&mut removed, &code, 3));
}

#[test]
fn tokens_of_a_user_include_those_of_their_tokens_and_none_that_has_expired() {
    let mut cluster = team();
    let past = Some(shoal_proto::api::time::timestamp(cluster.now - DAY));
    for (name, creator, expires_at) in [
        ("older", "token:ci", None),
        ("ci", "user:ann", None),
        ("spare", "token:ci", None),
        ("expired", "user:ann", past),
        ("heir", "token:expired", None),
        ("other", "root", None),
    ] {
        cluster.commit(|_, context, changes| {
            let record = new_record(context, name, Access::default());
            let (name, created_by) = (name.to_owned(), creator.to_owned());
            changes.create(context, Token { name, created_by, expires_at, user: None, ..record });
        });
    }

    let check = |name| check_no_tokens(&cluster.store, &record(&cluster, name), cluster.now);
    assert!(check("ann").unwrap_err().to_string().contains(": ci, heir, spare;"));
    assert!(check("bob").is_ok());
}
