//! Tests for `x-shoal-canary`.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use shoal_compose::{LoadOptions, SourceFile, load_stack};
use shoal_proto::v1::{UpdateConfig, UpdateFailureAction};

/// Returns the update config of a service with the keys `deploy`.
fn update_config(deploy: &str) -> Result<UpdateConfig, String> {
    let options = LoadOptions {
        project_name: None,
        default_name: "shop",
        working_dir: "/srv/shop",
        environment: &BTreeMap::new(),
        profiles: &[],
    };
    let text = format!("services: {{web: {{image: web, deploy: {{{deploy}}}}}}}");
    let read = |_: &str| -> std::io::Result<String> { Err(ErrorKind::NotFound.into()) };
    let stack = load_stack(vec![SourceFile::new("compose.yml", text.as_str())], &options, &read)
        .map_err(|errors| errors.to_string())?;
    Ok(stack.spec.services[0].spec.as_ref().unwrap().update.unwrap())
}

#[test]
fn canary_rolls_back_unless_the_file_names_another_action() {
    use UpdateFailureAction::{Pause, Rollback};
    for (mode, keys, expected) in [
        ("replicas: 3", "x-shoal-canary: {replicas: 2, for: 10m}", (2, Some(600), Rollback)),
        ("replicas: 0", "x-shoal-canary: {for: approval}", (1, None, Rollback)),
        ("mode: global", "x-shoal-canary: {for: 5s}, failure_action: pause", (1, Some(5), Pause)),
    ] {
        let config = update_config(&format!("{mode}, update_config: {{{keys}}}")).unwrap();
        let canary = config.canary.unwrap();
        let seconds = canary.duration.map(|duration| duration.seconds);
        assert_eq!((canary.replicas, seconds, config.failure_action()), expected, "{keys}");
    }
}

#[test]
fn invalid_canary_is_refused() {
    for (key, canary, expected) in [
        ("update_config", "{replicas: 3, for: 1m}", "a canary of 3 leaves no old task"),
        ("update_config", "{replicas: 0, for: 1m}", "replicas must be at least 1"),
        ("update_config", "{replicas: -1, for: 1m}", "is negative"),
        ("update_config", "{replicas: 1}", "approval, or a duration"),
        ("update_config", "{for: 0s}", "expected approval, or a duration"),
        ("update_config", "{for: approve}", "expected approval, or a duration"),
        ("update_config", "{for: 1m, replica: 1}", "did you mean \"replicas\""),
        ("rollback_config", "{for: 1m}", "a rollback has no canary"),
    ] {
        let deploy = format!("replicas: 3, {key}: {{x-shoal-canary: {canary}}}");
        let error = update_config(&deploy).unwrap_err();
        assert!(error.contains(expected), "{deploy}: {error}");
    }
}
