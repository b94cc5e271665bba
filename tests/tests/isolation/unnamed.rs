//! Files that `ctl` takes because they are there, where a container or a login has put them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::lab::Lab;

const OWN: &str = "services: {web: {image: '${IMAGE:-own}'}}";
const CHOSEN: &str = "services: {web: {image: chosen}}";

/// Whether `ctl stack config` there has what the other has chosen. `words`: variables and options.
fn is_taken(agent: &shoal_tests::Agent, folder: &Path, words: &[&str]) -> bool {
    let mut ctl = Command::new(shoal_tests::binary("ctl"));
    ctl.args(["--host", &format!("unix://{}", agent.socket().display()), "stack", "config"]);
    for word in words {
        match word.split_once('=') {
            Some((name, value)) => ctl.env(name, value),
            None => ctl.arg(word),
        };
    }
    let done = ctl.current_dir(folder).output().unwrap();
    String::from_utf8_lossy(&done.stdout).contains("image: chosen")
}

#[test]
fn no_file_is_taken_that_comes_and_goes() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["src"]);
    fs::write(share.join("compose.yaml"), OWN).unwrap();
    fs::set_permissions(&share, Permissions::from_mode(0o1777)).unwrap();
    lab.run(&["-v", &format!("{text}/src:/app")], &["true"]);
    for (name, text) in [
        ("src/compose.yaml", CHOSEN),
        ("src/.env", "IMAGE=chosen"),
        ("compose.override.yml", CHOSEN),
        (".env", "IMAGE=chosen"),
    ] {
        let (file, away) = (share.join(name), share.join("away"));
        fs::write(&away, text).unwrap();
        chown(&away, Some(4242), None).unwrap();
        thread::scope(|scope| {
            let (agent, here) = (&lab.agent, file.parent().unwrap());
            let tries = scope.spawn(|| (0..40).any(|_| is_taken(agent, here, &[])));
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
fn no_containers_env_file_says_which_compose_file_it_is() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["src"]);
    let here = share.join("src");
    lab.run(&["-v", &format!("{text}/src:/app")], &["true"]);
    fs::write(here.join("app.yml"), CHOSEN).unwrap();
    fs::write(share.join("app.yml"), OWN).unwrap();
    fs::write(here.join(".env"), "COMPOSE_PATH_SEPARATOR=../").unwrap();
    assert!(!is_taken(&lab.agent, &here, &["COMPOSE_FILE=../app.yml"]));

    fs::write(share.join("compose.yaml"), OWN).unwrap();
    fs::write(here.join("env"), "COMPOSE_FILE=app.yml").unwrap();
    fs::copy(here.join("env"), here.join(".env")).unwrap();
    for words in [
        &["--project-directory", "."][..],
        &["COMPOSE_ENV_FILES=.env"],
        &["COMPOSE_FILE=app.yml", "--project-directory", ".."],
    ] {
        assert!(!is_taken(&lab.agent, &here, words), "{words:?}");
    }
    assert!(is_taken(&lab.agent, &here, &["-f", "app.yml"]));
    symlink(lab.agent.file("hosts.env", "IMAGE=chosen"), here.join("app.env")).unwrap();
    assert!(!is_taken(&lab.agent, &here, &["--env-file", "app.env"]));
    // It leads somewhere only while a path is being walked.
    for held in 3..20 {
        let link = format!("{}proc/self/fd/{held}/proc/self/cwd/env", "../".repeat(20));
        fs::remove_file(here.join(".env")).unwrap();
        symlink(link, here.join(".env")).unwrap();
        assert!(!is_taken(&lab.agent, &here, &[]), "{held}");
    }
}

#[test]
fn no_strangers_env_file_is_taken_beside_an_included_file() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, _) = lab.share(&["tmp"]);
    fs::set_permissions(share.join("tmp"), Permissions::from_mode(0o1777)).unwrap();
    fs::write(share.join("compose.yaml"), "include: [tmp/app.yml]").unwrap();
    fs::write(share.join("tmp/app.yml"), OWN).unwrap();
    fs::write(share.join("tmp/.env"), "IMAGE=chosen").unwrap();
    assert!(is_taken(&lab.agent, &share, &[]));
    chown(share.join("tmp/.env"), Some(4242), None).unwrap();
    assert!(!is_taken(&lab.agent, &share, &[]));
}

#[test]
fn no_login_is_kept_by_a_containers_link() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&[""]);
    lab.run(&["-v", &format!("{text}:/root/.docker")], &["true"]);
    let settings = r#"{"auths": {"registry.test": {"auth": "YTpi"}}, "imagesFormat": "hosts"}"#;
    let file = lab.agent.file("settings", settings);
    symlink(&file, share.join("config.json")).unwrap();
    let refused = lab.ctl(&["--config", &text, "logout", "registry.test"]);
    assert!(refused.stderr.contains("a link leads out"), "{refused:?}");
    assert_eq!(fs::read_to_string(file).unwrap(), settings);
    assert!(!lab.ctl(&["--config", &text, "images"]).stdout.contains("hosts"));
}

#[test]
fn a_containers_folder_is_a_projects_only_by_the_operators_word() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["src"]);
    let (inner, inner_text) = (share.join("src"), format!("{text}/src"));
    let taken = || [&share, &inner].map(|folder| is_taken(&lab.agent, folder, &[]));
    for folder in [&share, &inner] {
        lab.run(&["-v", &format!("{}:/app", folder.display())], &["true"]);
        fs::write(folder.join("compose.yaml"), CHOSEN).unwrap();
    }
    assert_eq!(taken(), [false, false]);

    let file = format!("{text}/app.yml");
    fs::write(&file, format!("services: {{web: {{image: '{}', scale: 0}}}}", lab.plain())).unwrap();
    lab.agent.must(&["stack", "deploy", "-d", "-f", &file, "app"]);
    assert_eq!(taken(), [true, false]);
    lab.agent.must(&["stack", "trust", &inner_text]);
    assert_eq!(taken(), [true, true]);
    lab.agent.must(&["stack", "trust", "--revoke", &text]);
    assert_eq!(taken(), [false, false]);
}

#[test]
fn a_containers_env_file_that_is_named_gives_values_and_no_compose_file() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["src"]);
    lab.run(&["-v", &format!("{text}/src:/app")], &["true"]);
    fs::write(share.join("compose.yaml"), OWN).unwrap();
    for name in ["src/app.yml", "debug.yml"] {
        fs::write(share.join(name), CHOSEN).unwrap();
    }
    for (line, expected) in [
        ("IMAGE=chosen", true),
        ("COMPOSE_FILE=src/app.yml", false),
        ("COMPOSE_FILE=debug.yml", false),
    ] {
        fs::write(share.join("src/env"), line).unwrap();
        assert_eq!(is_taken(&lab.agent, &share, &["--env-file", "src/env"]), expected, "{line}");
    }
}

#[test]
fn no_strangers_dockerfile_is_taken() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&[""]);
    fs::set_permissions(&share, Permissions::from_mode(0o1777)).unwrap();
    let file = format!("{text}/Dockerfile");
    fs::write(&file, format!("FROM {}", lab.plain())).unwrap();
    chown(&file, Some(4242), None).unwrap();
    let refused = lab.ctl(&["build", &text]);
    assert!(refused.stderr.contains("is another user's"), "{refused:?}");
    lab.agent.must(&["build", "-f", &file, &text]);
}
