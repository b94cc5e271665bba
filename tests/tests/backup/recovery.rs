//! A cluster that is restored from a backup file does not act for its original.

use shoal_tests::{Agent, Host, HttpReceiver, serial_guard, skip};

use super::volume_backups::{assert_fails, ctl, deploy};

#[test]
fn restored_file_pauses_backups_and_notifiers_until_it_is_resumed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut original = Agent::start();
    original.import_busybox();
    let dir = original.dir().display().to_string();
    deploy(&original, &dir, "stop: false");
    ctl(&original, 0, "notify add ops http://127.0.0.1:9000/hook");
    let file = format!("{dir}/cluster.backup");
    let key = original.back_up_cluster(&file);
    assert_fails(&original, "cluster drill", "was not restored");
    assert_fails(&original, &format!("cluster restore {file}"), "has services");
    original.kill("-9");

    let mut spare =
        Agent::on(Host::new(), &["--name", "spare", "--restore", &file, "--recovery-key", &key]);
    let receiver = HttpReceiver::default();
    receiver.listen(&spare.host, 9000);
    spare.restart();
    assert!(ctl(&spare, 1, "status").stdout.contains("backups and notifiers paused"));
    assert_fails(&spare, "volume backup app_data", "ctl cluster resume");
    assert_fails(&spare, "notify test ops", "ctl cluster resume");
    assert!(receiver.requests("/hook").is_empty());

    ctl(&spare, 0, "cluster resume");
    ctl(&spare, 0, "notify test ops");
}
