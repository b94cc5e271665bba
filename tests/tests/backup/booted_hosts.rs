//! Recovery from a total loss, with the packaged unit.

use shoal_tests::{SystemLab, until};

const COMPOSE: &str = "
services:
  web:
    image: busybox
    init: true
    command: httpd -f -h /site
    ports: ['8080:80']
    volumes: ['site:/site']
volumes:
  site:
";

#[test]
#[ignore = "make acceptance"]
fn cluster_is_restored_on_a_new_host_and_survives_a_reboot() {
    let Some(lab) = SystemLab::new() else { return };
    let (original, spare) = (lab.cluster(1, 0).remove(0), lab.boot(2));
    original.write("/srv/shop/compose.yml", COMPOSE);
    original.sh("ctl stack deploy -f /srv/shop/compose.yml shop
        ctl exec shop_web sh -c 'echo -n saved >/site/index.html'
        mkdir /srv/backups
        ctl backup policy set /srv/backups --schedule @yearly >/srv/key
        ctl backup run
        systemctl start ssh");
    spare.sh("ssh 192.0.2.1 tar -C /srv -c backups key | tar -C /srv -x");
    original.cut_power();

    spare.install();
    spare.start_agent();
    spare.sh("ctl cluster restore /srv/backups --recovery-key-file /srv/key; ctl cluster resume");
    let assert_restored = || {
        let page = || lab.get("http://192.0.2.2:8080/");
        until("the restored site", page, |page| page.as_deref() == Some("saved"));
        spare.wait_for_agent();
        assert!(!spare.journal().contains("Failed with result"));
    };
    assert_restored();
    spare.reboot();
    assert_restored();
}
