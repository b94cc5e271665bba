//! Clones a stack from its backups.

use shoal_tests::{Agent, serial_guard, skip};

use super::volume_backups::{ctl, deploy, in_volume};

#[test]
#[ignore = "make acceptance"]
fn clone_has_the_data_of_the_backup_and_leaves_the_snapshots_alone() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let repository = agent.dir().join("backups").display().to_string();
    std::fs::create_dir(&repository).unwrap();
    for (text, settings) in
        [("files", "stop: false"), ("dump", "dump: cat /data/f, load: tee /data/f")]
    {
        deploy(&agent, &repository, settings);
        in_volume(&agent, &format!("printf {text} >f"));
        ctl(&agent, 0, "stack backup app");
        in_volume(&agent, "printf newer >f");
        let snapshots = ctl(&agent, 0, "volume snapshots -q app_data").stdout;

        let report = ctl(&agent, 0, "stack clone app copy --from-backup --start").stdout;
        assert!(report.contains("Secrets shared with app: none"), "{report}");
        assert_eq!(ctl(&agent, 0, "exec copy_db cat /data/f").stdout, text);
        ctl(&agent, 1, "volume backup copy_data");
        ctl(&agent, 0, "stack rm -v -f copy");
        assert_eq!(in_volume(&agent, "cat f"), "newer");
        assert_eq!(ctl(&agent, 0, "volume snapshots -q app_data").stdout, snapshots);
    }
}
