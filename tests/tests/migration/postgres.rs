//! `ctl migrate` moves PostgreSQL from a real Docker under a writing client, and loses no
//! acknowledged row.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use shoal_tests::migration_lab::MigrationLab;
use shoal_tests::{Output, serial_guard};

/// Kills `ctl migrate` when it announces `step`.
fn kill_at(lab: &MigrationLab, step: &str, flags: &[&str]) {
    let mut ctl = lab.migrate_command(flags).stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(ctl.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut seen = Vec::new();
    let mut lines = lines.inspect(|line| seen.push(line.clone()));
    let is_reached = lines.any(|line| line.starts_with(step));
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    assert!(is_reached, "the migration ended before {step:?}: {seen:#?}");
}

#[test]
#[ignore = "make acceptance"]
fn a_project_moves_under_a_writing_client_and_returns_with_undo() {
    let _turn = serial_guard();
    let Some(mut lab) = MigrationLab::start() else { return };
    let before = lab.acknowledged();
    lab.migrate(&[]);
    assert_eq!(lab.assert_served_by("shoal"), "docker");
    assert_eq!(lab.lost_rows(), BTreeSet::new());

    lab.dockerd.restart();
    lab.assert_served_by("shoal");
    let file = lab.path("app/compose.yml");
    lab.agent.must(&["stack", "deploy", "-f", file.to_str().unwrap(), "app"]);
    lab.agent.must(&["service", "update", "--force", "app_witness"]);
    assert!(lab.assert_served_by("shoal").starts_with("docker shoal"));
    assert_eq!(lab.lost_rows(), BTreeSet::new());

    let Output { stdout, stderr, .. } = lab.migrate(&["--undo"]);
    assert!(format!("{stdout}{stderr}").contains("app_data"), "{stdout}{stderr}");
    assert_eq!(lab.assert_served_by("docker"), "docker");
    let left_behind = lab.lost_rows();
    assert!(before.iter().all(|(number, _)| !left_behind.contains(number)));
    assert_ne!(Output::of(&mut lab.migrate_command(&[])).code, 0, "this would delete Shoal's rows");
    lab.agent.must(&["volume", "inspect", "app_data"]);
    lab.dockerd.restart();
    lab.assert_served_by("docker");

    lab.migrate(&["--overwrite"]);
    assert_eq!(lab.assert_served_by("shoal"), "docker docker docker");
    assert_eq!(lab.lost_rows(), left_behind);
}

#[test]
#[ignore = "make acceptance"]
fn an_unhealthy_stack_takes_no_write_and_docker_serves_again() {
    let _turn = serial_guard();
    let Some(mut lab) = MigrationLab::start() else { return };
    let fault = lab.path("app/shared/unhealthy-on-shoal");
    fs::write(&fault, "").unwrap();
    // The database is healthy meanwhile.
    let failed = Output::of(&mut lab.migrate_command(&["--timeout", "10s"]));
    assert!(failed.code != 0 && failed.stderr.contains("Starting Docker"), "{failed:#?}");
    lab.assert_served_by("docker");
    assert_eq!(lab.lost_rows(), BTreeSet::new());
    lab.dockerd.restart();
    lab.assert_served_by("docker");

    kill_at(&lab, "Starting Docker", &["--timeout", "2s"]);
    fs::remove_file(fault).unwrap();
    lab.migrate(&[]);
    assert!(!lab.assert_served_by("shoal").contains("shoal"), "an earlier copy was used");
    assert_eq!(lab.lost_rows(), BTreeSet::new());
}

#[test]
#[ignore = "make acceptance"]
fn a_migration_that_is_killed_at_any_step_can_be_repeated() {
    let _turn = serial_guard();
    let Some(mut lab) = MigrationLab::start() else { return };
    for (step, restarts_daemons) in [
        ("Copying images", false),
        ("Copying volumes", true),
        ("Disabling restart policies", false),
        ("Stopping Docker", true),
        ("Copying the last changes", false),
        ("Deploying", false),
        ("Waiting for", true),
        ("Opening", false),
    ] {
        kill_at(&lab, step, &[]);
        if restarts_daemons {
            lab.agent.kill("-9");
            lab.agent.restart();
            lab.dockerd.restart();
        }
    }
    lab.migrate(&[]);
    assert!(lab.assert_served_by("shoal").starts_with("docker"));
    assert_eq!(lab.lost_rows(), BTreeSet::new());

    kill_at(&lab, "Removing stack", &["--undo"]);
    lab.migrate(&["--undo"]);
    lab.assert_served_by("docker");
}
