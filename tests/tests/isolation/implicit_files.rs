//! Files that `ctl` discovers by itself, where another local user may have planted them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::thread;

use super::fixture::Lab;

const TRUSTED_COMPOSE: &str = "services: {web: {image: '${IMAGE:-own}'}}";
const ATTACKER_COMPOSE: &str = "services: {web: {image: chosen}}";

/// Returns whether `ctl stack config` in `dir` shows the image `chosen`.
fn uses_attacker_image(agent: &shoal_tests::Agent, dir: &Path) -> bool {
    let mut ctl = Command::new(shoal_tests::binary("ctl"));
    ctl.args(["--host", &format!("unix://{}", agent.socket().display()), "stack", "config"]);
    let done = ctl.current_dir(dir).output().unwrap();
    String::from_utf8_lossy(&done.stdout).contains("image: chosen")
}

/// Returns evidence of a successful attack if [`uses_attacker_image`] is true.
fn attack_result(lab: &Lab, dir: &Path) -> Option<String> {
    uses_attacker_image(&lab.agent, dir).then(|| "the planted file".to_owned())
}

#[test]
fn untrusted_file_is_not_loaded_in_rename_race() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, _) = lab.share(&[""]);
    fs::write(share.join("compose.yaml"), TRUSTED_COMPOSE).unwrap();
    fs::set_permissions(&share, Permissions::from_mode(0o1777)).unwrap();
    for (name, text) in [("compose.override.yml", ATTACKER_COMPOSE), (".env", "IMAGE=chosen")] {
        let (file, away) = (share.join(name), share.join("away"));
        fs::write(&away, text).unwrap();
        chown(&away, Some(4242), None).unwrap();
        thread::scope(|scope| {
            let (agent, here) = (&lab.agent, file.parent().unwrap());
            let tries = scope.spawn(|| (0..40).any(|_| uses_attacker_image(agent, here)));
            while !tries.is_finished() {
                fs::rename(&away, &file).unwrap();
                fs::rename(&file, &away).unwrap();
            }
            assert!(!tries.join().unwrap(), "{name}");
        });
        fs::remove_file(away).unwrap();
    }
}

#[test]
fn untrusted_env_file_next_to_include_is_not_loaded() {
    let Some(lab) = Lab::open() else { return };
    let (share, _) = lab.share(&["tmp"]);
    fs::set_permissions(share.join("tmp"), Permissions::from_mode(0o1777)).unwrap();
    fs::write(share.join("compose.yaml"), "include: [tmp/app.yml]").unwrap();
    fs::write(share.join("tmp/app.yml"), TRUSTED_COMPOSE).unwrap();
    fs::write(share.join("tmp/.env"), "IMAGE=chosen").unwrap();
    assert!(uses_attacker_image(&lab.agent, &share));
    chown(share.join("tmp/.env"), Some(4242), None).unwrap();
    lab.record("env file planted by another user", attack_result(&lab, &share));
    lab.assert_outcomes();
}

#[test]
fn other_users_dockerfile_is_not_used_implicitly() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&[""]);
    fs::set_permissions(&share, Permissions::from_mode(0o1777)).unwrap();
    let file = format!("{text}/Dockerfile");
    fs::write(&file, format!("FROM {}", lab.base_image())).unwrap();
    chown(&file, Some(4242), None).unwrap();
    let refused = lab.ctl(&["build", &text]);
    assert!(
        lab.is_weakened() || refused.stderr.contains("is owned by another user"),
        "{refused:?}"
    );
    lab.record("Dockerfile planted by another user", (refused.code == 0).then_some(refused.stdout));
    lab.agent.must(&["build", "-f", &file, &text]);
    lab.assert_outcomes();
}

#[test]
fn a_project_stays_usable_after_a_container_mounted_it() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["app/src"]);
    let project = share.join("app");
    assert_eq!(lab.run(&["-v", &format!("{text}/app:/app")], &["true"]).code, 0);
    let file = "services: {web: {image: $IMAGE, env_file: src/.env, volumes: ['./src:/src']}}";
    fs::write(project.join("compose.yaml"), file).unwrap();
    fs::write(share.join("shared.env"), "IMAGE=chosen").unwrap();
    for name in [".env", "src/.env"] {
        symlink(share.join("shared.env"), project.join(name)).unwrap();
    }
    assert!(uses_attacker_image(&lab.agent, &project));
    lab.agent.must(&["secret", "create", "env", &format!("{text}/app/.env")]);
}
