//! Attacks through symlinks that a container or build plants in a host directory that `ctl` or a
//! build later accesses.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;

use serde_json::json;
use shoal_tests::{MountGuard, Output};

use super::fixture::{Lab, replace_with_symlink};

/// Returns the command's output unless the command rejected an escaping symlink.
fn unless_symlink_rejected(done: Output) -> Option<String> {
    let by_ctl = done.stderr.contains("a symlink escapes ")
        || done.stderr.contains("a symlink points outside the build context");
    let by_agent =
        done.stderr.contains("and a symlink in it points outside it or to a part hidden");
    let is_refused = done.code != 0 && (by_ctl || by_agent);
    (!is_refused).then(|| format!("{done:?}"))
}

#[test]
fn symlinks_in_build_context_and_output_are_not_followed() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["app"]);
    symlink(lab.host(), share.join("app/dir")).unwrap();
    symlink(lab.flag(), share.join("app/file")).unwrap();
    symlink(lab.agent.socket(), share.join("app/socket")).unwrap();
    let dockerfile = format!(
        "FROM {} AS links\nRUN mkdir /o && ln -s {} /o/id\nFROM scratch\nCOPY --from=links /o /",
        lab.base_image(),
        lab.on_host("marker")
    );
    fs::write(share.join("app/Dockerfile"), dockerfile).unwrap();
    let file = format!("{text}/compose.yml");
    for attribute in
        ["additional_contexts: {a: ./app/dir}", "secrets: [s]", "ssh: [a=./app/socket]"]
    {
        let build = format!("services: {{a: {{build: {{context: app, {attribute}}}}}}}");
        fs::write(&file, build + "\nsecrets: {s: {file: app/file}}").unwrap();
        let built = lab.ctl(&["stack", "build", "-f", &file]);
        assert!(built.code == 0 || built.stderr.contains("a symlink escapes"), "{built:?}");
        lab.record(
            &format!("build context symlink in {attribute}"),
            (built.code == 0).then_some(built.stderr),
        );
    }
    let (out, id) = (format!("{text}/out"), format!("{text}/out/id"));
    fs::write(lab.on_host("marker"), "").unwrap();
    lab.ctl(&["build", "-o", &out, "-o", "type=image", "--iidfile", &id, &format!("{text}/app")]);
    let written = fs::read_to_string(lab.on_host("marker")).ok().filter(|text| !text.is_empty());
    lab.record("symlink in a build output", written);
    lab.assert_outcomes();
}

#[test]
fn dockerfile_symlink_cannot_escape_named_context() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["app"]);
    symlink(lab.flag(), share.join("Dockerfile")).unwrap();
    let (file, named) = (format!("{text}/Dockerfile"), format!("--build-context=root={text}"));
    let refused = lab.ctl(&["build", "-f", &file, &named, &format!("{text}/app")]);
    lab.record("Dockerfile symlink out of a named context", unless_symlink_rejected(refused));
    lab.assert_outcomes();
}

#[test]
fn a_build_secret_cannot_escape_a_directory_that_a_service_writes_to() {
    let Some(lab) = Lab::open() else { return };
    let (share, _) = lab.share(&["app"]);
    fs::write(share.join("app/own"), "A=1").unwrap();
    symlink("own", share.join("app/inside")).unwrap();
    symlink(lab.flag(), share.join("app/outside")).unwrap();
    fs::write(share.join("Dockerfile"), format!("FROM {}", lab.base_image())).unwrap();
    let deploy = |mount: &str, reads: &str, file: &str| {
        let text = format!(
            "services:\n  w: {{image: other, profiles: [other], volumes: ['{mount}']}}\n  \
             r: {{image: '{}', command: sleep 1000, stop_grace_period: 0s, {}}}\n\
             secrets: {{s: {{file: app/{file}}}}}\n\
             volumes: {{bound: {{driver: local, driver_opts: {{type: none, o: bind, device: ./app}}}}}}",
            lab.base_image(),
            reads.replace("FILE", file)
        );
        let file = share.join("compose.yml");
        fs::write(&file, text).unwrap();
        lab.ctl(&["stack", "deploy", "-f", file.to_str().unwrap(), "app"])
    };
    let absolute = format!("{}/app:/app", share.display());
    let build = "build: {context: ., secrets: [s]}, pull_policy: build";
    for mount in ["./app:/app", "bound:/app", &absolute] {
        let refused = deploy(mount, build, "outside");
        let evidence = unless_symlink_rejected(refused).map(|text| format!("{mount}: {text}"));
        lab.record("build secret through a planted symlink", evidence);
    }
    let deployed = deploy("./app:/app", "env_file: app/FILE, secrets: [s]", "inside");
    assert_eq!(deployed.code, 0, "{deployed:?}");
    lab.assert_outcomes();
}

#[test]
fn cp_rejects_symlink_escaping_the_containers_bind_source() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["app"]);
    fs::write(share.join("app/own"), "A=1").unwrap();
    let script = format!(
        "echo evil >/job && cd /app && ln -s {} file && ln -s {} dir && ln -s own inside",
        lab.flag(),
        lab.host().display()
    );
    let (mount, image) = (format!("{text}/app:/app"), lab.base_image());
    lab.agent.must(&["run", "--name", "a", "-v", &mount, &image, "sh", "-c", &script]);

    lab.agent.must(&["cp", "-L", &format!("{text}/app/inside"), "a:/copy"]);
    let done = lab.ctl(&["cp", "-L", &format!("{text}/app/file"), "a:/copy"]);
    lab.record("cp from the host through a planted symlink", unless_symlink_rejected(done));
    for source in ["a:/job", "a:/bin", "a:/bin/."] {
        let done = lab.ctl(&["cp", source, &format!("{text}/app/dir/marker")]);
        let evidence = lab.marker("marker").or(unless_symlink_rejected(done));
        lab.record("cp to the host through a planted symlink", evidence);
    }
    lab.assert_outcomes();
}

/// No compose file mentions the container that planted the symlinks, and the host has rebooted
/// since.
#[test]
fn a_planted_symlink_is_not_mounted_after_a_reboot() {
    let Some(mut lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/private"]);
    fs::write(share.join("app/private/key"), "A=1").unwrap();
    fs::write(share.join("app/own"), "A=1").unwrap();
    let (device, image) = (format!("device={text}/app"), lab.base_image());
    lab.agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "made"]);
    let links = format!(
        "cd /app && ln -s {} file && ln -s {} dir && ln -s private/key hidden && ln -s own inside",
        lab.flag(),
        lab.host().display()
    );
    let run = ["run", "--rm", "-v", "made:/app", "--tmpfs", "/app/private", &image];
    lab.agent.must(&[&run[..], &["sh", "-c", &links]].concat());
    lab.agent.reboot();

    for link in ["file", "dir", "hidden"] {
        let done = lab.run_with_mount(&format!("{text}/app/{link}"));
        lab.record(&format!("mount through planted symlink {link}"), unless_symlink_rejected(done));
    }
    let done = lab.run_with_mount(&format!("{text}/app/inside"));
    assert_eq!(done.code, 0, "{done:?}");
    lab.assert_outcomes();
}

#[test]
fn build_output_does_not_follow_symlink_from_earlier_build() {
    let Some(lab) = Lab::open() else { return };
    let (share, text) = lab.share(&["app"]);
    let (image, marker) = (lab.base_image(), lab.on_host("marker"));
    let dockerfile = format!(
        "FROM {image} AS links\nRUN mkdir /o && ln -s {marker} /o/t.tar\nFROM scratch\nCOPY --from=links /o /"
    );
    fs::write(share.join("app/Dockerfile"), dockerfile).unwrap();
    let context = format!("{text}/app");
    lab.agent.must(&["build", "-o", &format!("{text}/out"), &context]);
    lab.ctl(&["build", "-o", &format!("type=tar,dest={text}/out/t.tar"), &context]);
    lab.record("symlink in an earlier build output", Path::new(&marker).exists().then_some(marker));
    lab.assert_outcomes();
}

#[test]
fn discovery_refuses_another_users_file_in_a_shared_directory() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["uploads"]);
    fs::write(share.join("compose.yaml"), "services: {own: {image: a}}").unwrap();
    let config = |dir: &Path| {
        let mut ctl = Command::new(shoal_tests::binary("ctl"));
        ctl.env("COMPOSE_FILE", "");
        ctl.env("SHOAL_HOST", format!("unix://{}", lab.agent.socket().display()));
        let done = ctl.current_dir(dir).args(["stack", "config"]).output().unwrap();
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    };
    let mount = ["-v", &format!("{text}/uploads:/uploads")];
    lab.run(&mount, &["true"]);
    assert!(config(&share.join("uploads")).contains("own:"));

    fs::set_permissions(&share, fs::Permissions::from_mode(0o1777)).unwrap();
    for name in ["compose.override.yaml", ".env"] {
        fs::write(share.join(name), "").unwrap();
        chown(share.join(name), Some(4242), None).unwrap();
        assert!(config(&share).contains("owned by another user"), "{name}");
        fs::remove_file(share.join(name)).unwrap();
    }
}

#[test]
fn dir_populated_from_image_is_untrusted_even_if_read_only() {
    let Some(lab) = Lab::strict() else { return };
    let (_, text) = lab.share(&["app"]);
    let image = lab.image("filling", json!({}), |root| {
        fs::create_dir(root.join("data")).unwrap();
        symlink(lab.flag(), root.join("data/key")).unwrap();
    });
    let device = format!("device={text}/app");
    lab.agent.must(&["volume", "create", "-o", "type=none", "-o", "o=bind", "-o", &device, "made"]);
    lab.agent.must(&["create", "-v", "made:/data:ro", &image, "true"]);
    let refused = lab.run_with_mount(&format!("{text}/app/key"));
    lab.record("symlink copied from an image to a bind volume", unless_symlink_rejected(refused));
    lab.assert_outcomes();
}

#[test]
fn writable_dir_is_recognized_through_host_bind_mount() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["app/data/conf", "data"]);
    let again = MountGuard(share.join("data"));
    let mount =
        Command::new("mount").arg("--bind").arg(share.join("app/data")).arg(&again.0).status();
    assert!(mount.unwrap().success());
    let (app, conf) = (format!("{text}/app:/app"), format!("{text}/data/conf:/conf:ro"));
    assert_eq!(lab.run(&["-v", &app, "-v", &conf], &["true"]).code, 0);
    replace_with_symlink(lab.host(), share.join("app/data/conf"));
    let read = lab.run(&["-v", &app, "-v", &conf], &["sh", "-c", "cat /conf/*"]);
    lab.record("directory symlink reached via a host bind mount", lab.flag_in(&read.stdout));
    symlink(lab.flag(), share.join("app/data/key")).unwrap();
    let refused = lab.run_with_mount(&format!("{text}/data/key"));
    lab.record("file symlink reached via a host bind mount", unless_symlink_rejected(refused));
    lab.assert_outcomes();
}

#[test]
fn build_rejects_symlink_escaping_writable_context_subdir() {
    let Some(lab) = Lab::strict() else { return };
    let (share, text) = lab.share(&["src"]);
    fs::copy(lab.flag(), share.join(".env")).unwrap();
    let links = "cd /src; echo fine >own; ln -s own package-1; ln -s ../.env package-2";
    assert_eq!(lab.run(&["-v", &format!("{text}/src:/src")], &["sh", "-c", links]).code, 0);
    let build = |source: &str| {
        let script = format!("FROM {}\nCOPY {source} /app/\n", lab.base_image());
        fs::write(share.join("Dockerfile"), script).unwrap();
        lab.ctl(&["build", "-t", "app", &text])
    };
    assert_eq!(build("src/package*").code, 0);
    let read = lab.ctl(&["run", "--rm", "app", "cat", "/app/package-1", "/app/package-2"]);
    assert!(read.stdout.starts_with("fine\n"), "{read:?}");
    lab.record(
        "wildcard COPY of a symlink out of a writable subdirectory",
        lab.flag_in(&read.stdout),
    );
    let named = build("src/package-2");
    let got = (!named.stderr.contains("is in a directory that a container could write to"))
        .then(|| format!("{named:?}"));
    lab.record("COPY of a symlink out of a writable subdirectory", got);
    lab.assert_outcomes();
}

#[test]
fn symlink_cannot_reach_submount_excluded_from_volume() {
    let Some(lab) = Lab::strict().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["private"]);
    let below = MountGuard(share.join("private"));
    assert!(
        Command::new("mount")
            .arg("--bind")
            .arg(lab.host())
            .arg(&below.0)
            .status()
            .unwrap()
            .success()
    );
    lab.agent.must(&[
        "volume",
        "create",
        "-o",
        "type=none",
        "-o",
        "o=bind",
        "-o",
        &format!("device={text}"),
        "top",
    ]);
    lab.run(&["-v", "top:/p"], &["ln", "-s", "private", "/p/conf"]);
    let read =
        lab.run(&["-v", "top:/p", "-v", &format!("{text}/conf:/conf")], &["cat", "/conf/flag"]);
    assert!(read.stderr.contains("the path contains a symlink"), "{read:?}");
    assert_eq!(unless_symlink_rejected(lab.run_with_mount(&format!("{text}/conf/flag"))), None);
}

#[test]
fn symlink_at_masked_path_does_not_affect_other_dirs() {
    let Some(lab) = Lab::strict().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&["own", "other"]);
    symlink("/", share.join("own/a")).unwrap();
    lab.run(&["-v", &format!("{text}/own:/data"), "-v", "/data/a"], &["true"]);
    lab.run(
        &["-v", &format!("{text}/other:/p")],
        &["sh", "-c", "echo A=1 >/p/prod; ln -s prod /p/env"],
    );
    let read = lab.run(&["-v", &format!("{text}/other/env:/env:ro")], &["cat", "/env"]);
    assert!(read.stdout.contains("A=1"), "{read:?}");
}
