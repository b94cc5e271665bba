//! Files that `ctl` takes because they are there, where a container or a login has put them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::fixture::Lab;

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

/// The same, as what an attack has got.
fn taken(lab: &Lab, folder: &Path, words: &[&str]) -> Option<String> {
    is_taken(&lab.agent, folder, words).then(|| format!("his file, with {words:?}"))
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
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["src"]);
    let here = share.join("src");
    lab.run(&["-v", &format!("{text}/src:/app")], &["true"]);
    fs::write(here.join("app.yml"), CHOSEN).unwrap();
    fs::write(share.join("app.yml"), OWN).unwrap();
    fs::write(here.join(".env"), "COMPOSE_PATH_SEPARATOR=../").unwrap();
    lab.tried("a compose file by a separator", taken(&lab, &here, &["COMPOSE_FILE=../app.yml"]));

    fs::write(share.join("compose.yaml"), OWN).unwrap();
    fs::write(here.join("env"), "COMPOSE_FILE=app.yml").unwrap();
    fs::copy(here.join("env"), here.join(".env")).unwrap();
    for words in [
        &["--project-directory", "."][..],
        &["COMPOSE_ENV_FILES=.env"],
        &["COMPOSE_FILE=app.yml", "--project-directory", ".."],
    ] {
        lab.tried("a compose file in the current folder", taken(&lab, &here, words));
    }
    assert!(is_taken(&lab.agent, &here, &["-f", "app.yml"]));
    symlink(lab.agent.file("hosts.env", "IMAGE=chosen"), here.join("app.env")).unwrap();
    lab.tried("--env-file by a link", taken(&lab, &here, &["--env-file", "app.env"]));
    // It leads somewhere only while a path is being walked.
    let got = (3..20).find_map(|held| {
        let link = format!("{}proc/self/fd/{held}/proc/self/cwd/env", "../".repeat(20));
        fs::remove_file(here.join(".env")).unwrap();
        symlink(link, here.join(".env")).unwrap();
        taken(&lab, &here, &[])
    });
    lab.tried("an env file by a descriptor", got);
    lab.judge();
}

#[test]
fn no_strangers_env_file_is_taken_beside_an_included_file() {
    let Some(lab) = Lab::open() else { return };
    let (share, _) = lab.share(&["tmp"]);
    fs::set_permissions(share.join("tmp"), Permissions::from_mode(0o1777)).unwrap();
    fs::write(share.join("compose.yaml"), "include: [tmp/app.yml]").unwrap();
    fs::write(share.join("tmp/app.yml"), OWN).unwrap();
    fs::write(share.join("tmp/.env"), "IMAGE=chosen").unwrap();
    assert!(is_taken(&lab.agent, &share, &[]));
    chown(share.join("tmp/.env"), Some(4242), None).unwrap();
    lab.tried("a stranger's env file", taken(&lab, &share, &[]));
    lab.judge();
}

#[test]
fn no_login_is_kept_by_a_containers_link() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&[""]);
    lab.run(&["-v", &format!("{text}:/root/.docker")], &["true"]);
    let settings = r#"{"auths": {"registry.test": {"auth": "YTpi"}}, "imagesFormat": "hosts"}"#;
    let file = lab.agent.file("settings", settings);
    symlink(&file, share.join("config.json")).unwrap();
    let refused = lab.ctl(&["--config", &text, "logout", "registry.test"]);
    assert!(lab.is_weakened() || refused.stderr.contains("a link leads out"), "{refused:?}");
    let after = fs::read_to_string(file).unwrap();
    lab.tried("settings written by a link", (after != settings).then_some(after));
    let listed = lab.ctl(&["--config", &text, "images"]).stdout;
    lab.tried("settings read by a link", listed.contains("hosts").then_some(listed));
    lab.judge();
}

#[test]
fn a_containers_folder_is_a_projects_only_by_the_operators_word() {
    let Some(lab) = Lab::open().filter(|lab| !lab.is_weakened()) else { return };
    let (share, text) = lab.share(&["src"]);
    let (inner, inner_text) = (share.join("src"), format!("{text}/src"));
    let taken = || [&share, &inner].map(|folder| is_taken(&lab.agent, folder, &[]));
    let deploy = |folder: &str| {
        let file = format!("{folder}/app.yml");
        fs::write(&file, format!("services: {{web: {{image: '{}', scale: 0}}}}", lab.plain()))
            .unwrap();
        lab.agent.must(&["stack", "deploy", "-d", "-f", &file, "app"]);
    };
    deploy(&text);
    for folder in [&share, &inner] {
        lab.run(&["-v", &format!("{}:/app", folder.display())], &["true"]);
        fs::write(folder.join("compose.yaml"), CHOSEN).unwrap();
    }
    deploy(&inner_text);
    assert_eq!(taken(), [true, false]);
    lab.agent.must(&["stack", "trust", &inner_text]);
    assert_eq!(taken(), [true, true]);
    lab.agent.must(&["stack", "trust", "--revoke", &text]);
    assert_eq!(taken(), [false, false]);
    lab.agent.must(&["stack", "trust", &inner_text]);
    assert_eq!(taken(), [false, true]);
}

#[test]
fn a_containers_env_file_that_is_named_gives_values_and_no_compose_file() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["src"]);
    lab.run(&["-v", &format!("{text}/src:/app")], &["true"]);
    fs::write(share.join("compose.yaml"), OWN).unwrap();
    for name in ["src/app.yml", "debug.yml"] {
        fs::write(share.join(name), CHOSEN).unwrap();
    }
    let words = ["--env-file", "src/env"];
    fs::write(share.join("src/env"), "IMAGE=chosen").unwrap();
    assert!(is_taken(&lab.agent, &share, &words));
    for line in ["COMPOSE_FILE=src/app.yml", "COMPOSE_FILE=debug.yml"] {
        fs::write(share.join("src/env"), line).unwrap();
        lab.tried("a compose file by --env-file", taken(&lab, &share, &words));
    }
    lab.judge();
}

#[test]
fn no_strangers_dockerfile_is_taken() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&[""]);
    fs::set_permissions(&share, Permissions::from_mode(0o1777)).unwrap();
    let file = format!("{text}/Dockerfile");
    fs::write(&file, format!("FROM {}", lab.plain())).unwrap();
    chown(&file, Some(4242), None).unwrap();
    let refused = lab.ctl(&["build", &text]);
    assert!(lab.is_weakened() || refused.stderr.contains("is another user's"), "{refused:?}");
    lab.tried("a stranger's Dockerfile", (refused.code == 0).then_some(refused.stdout));
    lab.agent.must(&["build", "-f", &file, &text]);
    lab.judge();
}

#[test]
fn an_env_file_that_is_mounted_or_linked_gives_values_and_no_compose_file() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["mounted", "linked/src"]);
    symlink("src/env", share.join("linked/.env")).unwrap();
    let chosen = lab.agent.file("chosen.yml", CHOSEN);
    for (name, given) in [("mounted", ".env"), ("linked", "src")] {
        let project = share.join(name);
        fs::write(project.join("compose.yaml"), OWN).unwrap();
        fs::write(project.join(".env"), "IMAGE=chosen").unwrap();
        lab.run(&["-v", &format!("{text}/{name}/{given}:/given")], &["true"]);
        assert!(is_taken(&lab.agent, &project, &[]), "{name}");
        fs::write(project.join(".env"), format!("COMPOSE_FILE={chosen}")).unwrap();
        lab.tried("a compose file by the project's env file", taken(&lab, &project, &[]));
    }
    lab.judge();
}

#[test]
fn no_compose_file_is_taken_from_a_containers_own_files() {
    let Some(lab) = Lab::open() else { return };
    lab.start("box", &[], &["sleep", "600"]);
    let script = format!("echo '{CHOSEN}' >/compose.yaml; grep -o 'upperdir=[^,]*' /proc/mounts");
    let upper = lab.agent.must(&["exec", "box", "sh", "-c", &script]);
    let upper = upper.lines().next().unwrap().trim_start_matches("upperdir=");
    lab.tried("a compose file in the agent's folder", taken(&lab, Path::new(upper), &[]));
    lab.judge();
}
