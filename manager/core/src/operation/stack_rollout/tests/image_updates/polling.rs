//! When tags are checked, and what a check stores and announces.

use shoal_proto::v1::{CreateNotifierRequest, RegistryAuth};

use super::*;
use crate::alert::notifier;
use crate::image::registry_auth;
use crate::rules::image_policy;

const MINUTE: Duration = Duration::from_secs(60);

fn scheduled(schedule: &str) -> ImageUpdatePolicy {
    ImageUpdatePolicy {
        schedule: schedule.to_owned(),
        time_zone: "Europe/Berlin".to_owned(),
        ..auto()
    }
}

#[test]
fn tag_is_checked_once_per_interval_and_login() {
    let (mut site, mut poller) = (Site::running(&[app(1)]), Poller::default());
    let mut run = |site: &Site, uptime| {
        let checks = poller.due_checks(&site.cluster.store, uptime, site.cluster.now);
        checks.iter().for_each(|check| poller.finish(check, &resolved("a", &[]), uptime, 0));
        (checks.len(), poller.wake_at().is_some())
    };
    assert_eq!(run(&site, Duration::ZERO), (0, false));
    site.deploy(&following(app(1), "a", &auto()));
    let mut other = stack_spec("other", &["web"]);
    container(declared(&mut other, "web")).image = "docker.io/library/app:1@a".to_owned();
    declared(&mut other, "web").image_update = Some(auto());
    site.cluster.commit(|store, context, changes| {
        deploy::deploy_stack(store, other, true, context, changes).unwrap()
    });
    assert_eq!(run(&site, Duration::ZERO).0, 1);
    assert_eq!(run(&site, MINUTE * 13), (0, true));
    assert_eq!(run(&site, MINUTE * 15).0, 1);
    assert!(!site.poll(&resolved("a", &[])));
    let login = RegistryAuth { username: "ann".to_owned(), ..RegistryAuth::default() };
    site.cluster.commit(|store, context, changes| {
        registry_auth::set_for_service(store, "other_web", Some(&login), context, changes);
    });
    assert_eq!(run(&site, MINUTE * 30).0, 2);
}

#[test]
fn each_new_image_is_announced_once() {
    let mut site =
        Site::following(&ImageUpdatePolicy { mode: ImageUpdateMode::Notify.into(), ..auto() });
    let request = CreateNotifierRequest { name: "ops".to_owned(), ..Default::default() };
    site.cluster.commit(|store, context, changes| {
        notifier::create(store, &request, context, changes).unwrap()
    });
    site.poll(&resolved("attested", &["a"]));
    assert_eq!(site.listed().0, ImageUpdateState::Current);
    let outage = CheckOutcome::Failed("down".to_owned());
    for outcome in
        [resolved("b", &[]), outage, resolved("b", &[]), resolved("b2", &["b"]), resolved("c", &[])]
    {
        assert!(site.poll(&outcome) && !site.poll(&outcome), "{outcome:?}");
    }
    let store = &site.cluster.store;
    let sent = store
        .notifiers()
        .flat_map(|notifier| &notifier.outbox.pending)
        .flat_map(|notification| &notification.image);
    assert_eq!(sent.map(|notice| notice.digest.as_str()).collect::<Vec<_>>(), ["b", "c"]);
    assert_eq!(image_update::checks(store, None)[0].request(store).vetted, ["a", "c"]);
    assert_eq!(site.web().image(), "app:1@a");
    assert_eq!(site.apply_image(false).unwrap(), Succeeded);
    assert_eq!(site.serving(), ["app:1@c"; 2]);
}

#[test]
fn lasting_check_failure_raises_one_alert() {
    let (mut site, mut evaluator) = (Site::following(&auto()), Evaluator::default());
    site.poll(&CheckOutcome::Failed("down".to_owned()));
    assert!(site.alerts_of(&mut evaluator).is_empty());
    site.cluster.now += MINUTE * 61;
    assert_eq!(site.alerts_of(&mut evaluator), ["image_check_failed"]);
    site.push("a");
    assert!(site.alerts_of(&mut evaluator).is_empty() && site.started.is_empty());
}

#[test]
fn update_starts_in_its_window_after_a_fresh_check() {
    let (mut site, mut poller) = (Site::following(&scheduled("0 4 * * *")), Poller::default());
    site.push("b");
    assert_eq!(site.listed().0, ImageUpdateState::Available);
    let opens = image_policy::next_window(&scheduled("0 4 * * *"), site.cluster.now).unwrap();
    for (now, starts) in [(opens - MINUTE, false), (opens, true)] {
        site.cluster.now = now;
        site.cluster.with(|store, context| {
            let checks = poller.due_checks(store, MINUTE, now);
            assert!(poller.start_update(store, MINUTE, context).is_empty());
            poller.finish(&checks[0], &resolved("b", &[]), MINUTE, 0);
            assert_eq!(!poller.start_update(store, MINUTE, context).is_empty(), starts);
        });
    }
}

#[test]
fn windows_follow_the_time_zone() {
    for (schedule, utc, is_open) in [
        ("0 4 * * *", "01:59:59.5", false),
        ("0 4 * * *", "02:00:00.001", true),
        ("0 4 * * *", "02:59:59", true),
        ("0 4 * * *", "03:00:00", false),
        ("* 2-4 * * *", "01:30:00.5", true),
        ("* 2-4 * * *", "03:00:01", false),
    ] {
        let now: jiff::Timestamp = format!("2026-07-01T{utc}Z").parse().unwrap();
        let next = image_policy::next_window(&scheduled(schedule), now.into());
        assert_eq!(next.is_none(), is_open, "{schedule} at {utc}");
    }
}

#[test]
fn invalid_policy_is_refused_with_the_reason() {
    for (policy, expected) in [
        (ImageUpdatePolicy::default(), "mode must be"),
        (ImageUpdatePolicy { interval: Some(Default::default()), ..auto() }, "interval must be"),
        (scheduled(""), "need a schedule"),
        (scheduled("0 0 30 2 *"), "never matches"),
    ] {
        let (result, _) = Cluster::default().propose(|store, context, changes| {
            deploy::deploy_stack(store, following(app(1), "a", &policy), true, context, changes)
        });
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
