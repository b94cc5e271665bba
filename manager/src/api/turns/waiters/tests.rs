use shoal_core::conflict::Scope;

use super::*;

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Returns ann's request for a service, which she has made at the second `since`.
fn request(action: Action, service: &str, since: u64) -> (Caller, Waiter) {
    let stack = service.split('_').next().unwrap().to_owned();
    let scope =
        Scope { stacks: [stack].into(), services: [service.to_owned()].into(), ..Scope::default() };
    let waiter = Waiter {
        requests: vec![Request { action, scope }],
        operation: Operation { id: since.to_string(), ..Operation::default() },
        since: at(since),
        needs_admin: false,
        basis: None,
    };
    (Caller { user: "ann".to_owned(), ticket: since.to_string() }, waiter)
}

fn queue(waiters: &mut Waiters, (caller, waiter): &(Caller, Waiter)) -> bool {
    waiters.queue(caller, waiter.clone(), &Operation::default(), waiter.since)
}

/// Starts a request while no operation runs. Returns the ID of the request that goes first.
fn start(waiters: &mut Waiters, (caller, waiter): &(Caller, Waiter)) -> Option<String> {
    waiters.start(caller, waiter, waiter.since, |_| true).map(|operation| operation.id)
}

#[test]
fn ticket_has_twelve_digits_and_a_bounded_age() {
    let waited = |text: &str| Ticket::parse(text).map(|ticket| ticket.waited);
    assert_eq!(waited("0123456789ab,7"), Some(Duration::from_secs(7)));
    assert_eq!(waited("0123456789ab,18446744073709551615"), Some(WAIT_TIMEOUT));
    for text in ["", "0123456789ab", "0123456789ab,-1", "0123456789a,0", "0123456789ag,0"] {
        assert_eq!(waited(text), None, "{text}");
    }
    for random in [1, u64::MAX] {
        assert_eq!(Ticket::new(random).id.len(), TICKET_LEN);
    }
}

#[test]
fn place_expires_unless_the_client_is_in_a_call() {
    let mut waiters = Waiters::default();
    let deploy = request(Action::Deploy, "shop_db", 0);
    queue(&mut waiters, &deploy);
    assert_eq!(waiters.list(at(50)).len(), 1);

    waiters.expect_repeat(&deploy.0, at(50));
    assert_eq!(waiters.list(at(54)).len(), 1);

    let call = waiters.attend(&deploy.0);
    assert_eq!(waiters.list(at(70)).len(), 1);
    drop(call);
    assert!(waiters.list(at(70)).is_empty());
}

#[test]
fn waiters_are_limited_per_user() {
    let mut waiters = Waiters::default();
    for number in 0..MAX_WAITERS as u64 {
        assert!(queue(&mut waiters, &request(Action::Update, "shop_db", number)));
    }
    assert!(queue(&mut waiters, &request(Action::Update, "shop_db", 0)));

    let mut excess = request(Action::Update, "shop_db", 1000);
    assert!(!queue(&mut waiters, &excess));
    excess.0.user = "bob".to_owned();
    assert!(queue(&mut waiters, &excess));
}

#[test]
fn waiters_of_a_stack_go_in_order_of_arrival() {
    let mut waiters = Waiters::default();
    let first = request(Action::Deploy, "shop_db", 1);
    let second = request(Action::Deploy, "shop_web", 2);
    let foreign = request(Action::Deploy, "wiki_db", 3);
    for waiting in [&second, &first, &foreign] {
        queue(&mut waiters, waiting);
    }

    assert_eq!(start(&mut waiters, &foreign), None);
    assert_eq!(start(&mut waiters, &second).as_deref(), Some("1"));
    assert_eq!(start(&mut waiters, &first), None);
    assert_eq!(start(&mut waiters, &second).as_deref(), Some("1"));

    waiters.finish(&first.0);
    assert_eq!(start(&mut waiters, &second), None);
    assert_eq!(waiters.ending(&second.0), None);
}

#[test]
fn blocked_waiter_delays_no_other() {
    let mut waiters = Waiters::default();
    let deploy = request(Action::Deploy, "shop_db", 2);
    queue(&mut waiters, &request(Action::Move, "shop_db", 1));
    queue(&mut waiters, &deploy);
    assert_eq!(waiters.start(&deploy.0, &deploy.1, at(2), |_| false), None);
}

#[test]
fn repair_fails_the_earlier_waiters_that_would_undo_it() {
    for (waiting, later, service, is_replaced) in [
        (Action::Deploy, Action::Rollback, "shop_db", true),
        (Action::Deploy, Action::Deploy, "shop_web", true),
        (Action::Deploy, Action::Deploy, "wiki_db", false),
        (Action::Deploy, Action::Stop, "shop_db", true),
        (Action::Deploy, Action::Stop, "shop_web", false),
        (Action::Deploy, Action::Update, "shop_db", false),
        (Action::Deploy, Action::Sync, "shop_db", false),
        (Action::Update, Action::Restore, "shop_db", true),
        (Action::Update, Action::Deploy, "shop_web", false),
        (Action::Start, Action::Stop, "shop_db", true),
        (Action::Move, Action::Rollback, "shop_db", false),
    ] {
        let mut waiters = Waiters::default();
        let earlier = request(waiting, "shop_db", 1);
        let repair = request(later, service, 2);
        queue(&mut waiters, &earlier);

        assert_eq!(start(&mut waiters, &repair), None);
        waiters.finish(&repair.0);
        let has_ended = waiters.ending(&earlier.0).is_some();
        assert_eq!(has_ended, is_replaced, "{waiting:?}, then {later:?} of {service}");
    }
}

#[test]
fn waiter_stays_behind_a_repair_and_survives_its_failure() {
    let mut waiters = Waiters::default();
    let deploy = request(Action::Deploy, "shop_db", 1);
    let rollback = request(Action::Rollback, "shop_db", 2);
    queue(&mut waiters, &deploy);
    start(&mut waiters, &rollback);
    assert_eq!(start(&mut waiters, &deploy).as_deref(), Some("2"));

    waiters.remove(&rollback.0);
    assert_eq!(start(&mut waiters, &deploy), None);
    assert!(waiters.find(at(2), |_| true).is_none());
}

#[test]
fn canceled_request_is_not_revived_by_an_attempt() {
    let mut waiters = Waiters::default();
    let deploy = request(Action::Deploy, "shop_db", 1);
    queue(&mut waiters, &deploy);
    waiters.cancel(&deploy.0, "canceled by bob");

    queue(&mut waiters, &deploy);
    start(&mut waiters, &deploy);
    waiters.expect_repeat(&deploy.0, at(1));
    assert!(waiters.list(at(30)).is_empty());

    let (_, ending) = waiters.ending(&deploy.0).unwrap();
    assert_eq!(ending, Ending::Canceled("canceled by bob".to_owned()));
}

/// Queues two deploys, and admits the earlier one at the second 2. Returns the key of its admission.
fn admit_first(waiters: &mut Waiters, [first, second]: &[(Caller, Waiter); 2]) -> Caller {
    queue(waiters, first);
    queue(waiters, second);
    assert_eq!(start(waiters, first), None);

    let admitted = Caller { ticket: "admitted".to_owned(), ..first.0.clone() };
    waiters.suspend(&first.0, admitted.clone(), at(2));
    admitted
}

fn two_deploys() -> [(Caller, Waiter); 2] {
    [1, 2].map(|since| request(Action::Deploy, "shop_db", since))
}

#[test]
fn admitted_deploy_delays_later_waiters_only_briefly() {
    for (now, expected) in [(2, Some("1")), (11, Some("1")), (12, None)] {
        let mut waiters = Waiters::default();
        let deploys = two_deploys();
        admit_first(&mut waiters, &deploys);

        let (caller, waiter) = &deploys[1];
        let predecessor = waiters.start(caller, waiter, at(now), |_| true);
        assert_eq!(predecessor.map(|operation| operation.id).as_deref(), expected, "at {now}");
        assert_eq!(start(&mut waiters, &request(Action::Rollback, "shop_db", 3)), None);
    }
}

#[test]
fn admitted_deploy_commits_in_its_place_unless_a_later_one_has_committed() {
    for is_overtaken in [false, true] {
        let mut waiters = Waiters::default();
        let deploys = two_deploys();
        let admitted = admit_first(&mut waiters, &deploys);
        let [(_, first), (later, second)] = &deploys;
        if is_overtaken {
            assert_eq!(waiters.start(later, second, at(20), |_| true), None);
            waiters.finish(later);
        }
        assert!(waiters.list(at(600)).iter().all(|operation| operation.id != "1"));

        let commit = Caller { ticket: "commit".to_owned(), ..admitted.clone() };
        waiters.resume(&admitted, &commit);
        assert_eq!(waiters.since(&commit), Some(at(1)));
        assert_eq!(waiters.start(&commit, first, at(600), |_| true), None);
        assert_eq!(waiters.ending(&commit).is_some(), is_overtaken);
    }
}

#[test]
fn admission_of_a_dead_client_is_forgotten() {
    let mut waiters = Waiters::default();
    let admitted = admit_first(&mut waiters, &two_deploys());
    waiters.list(at(2) + WAIT_TIMEOUT);
    assert_eq!(waiters.since(&admitted), None);
}
