//! Tests that an operator gets out of a full disk by following the alert's advice.

#![allow(clippy::unwrap_used)]

use std::fs;

use shoal_tests::{Agent, serial_guard, skip, until};

/// Writes to `/big` whenever there is space, from the creation of `/go` on.
const WRITER: &str =
    "while :; do [ -e /go ] && cat /dev/zero >>/big; usleep 50000; done 2>/dev/null";

fn ctl(agent: &Agent, line: &str) -> String {
    agent.must(&Vec::from_iter(line.split(' ')))
}

#[test]
fn advice_frees_a_disk_that_a_task_keeps_full() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.limit_data("96m");
    agent.restart();
    agent.import_busybox();
    ctl(&agent, "tag busybox spare");
    let create = "service create --name web --stop-grace-period 0s --update-monitor 0s \
                  --update-order start-first busybox sh -c";
    agent.must(&[Vec::from_iter(create.split(' ')), vec![WRITER]].concat());
    ctl(&agent, "exec web.1 touch /go");

    let status = || agent.ctl(&["status"]).stdout;
    let advice = "`ctl service restart web` deletes";
    let shown = until("the alert has advice", status, |status| status.contains(advice));
    assert!(shown.contains("Largest: the writable layer of web.1"), "{shown}");

    // Everything up to the restart happens while the task takes each block that becomes free.
    agent.kill("-9");
    agent.restart();
    ctl(&agent, "rmi spare");
    ctl(&agent, "service stop web");
    let filler = agent.dir().join("data/filler");
    fs::write(&filler, vec![1; 8 << 20]).unwrap_err();
    let containers = ctl(&agent, "system df --format {{.Type}}:{{.Reclaimable}}");
    assert!(containers.contains("Containers:0B"), "{containers}");
    ctl(&agent, "service start web");
    ctl(&agent, "exec web.1 test -s /big");

    ctl(&agent, "service restart web");
    ctl(&agent, "exec web.1 test ! -e /big");
    let status = || agent.ctl(&["status"]).stdout;
    until("the alert has ended", status, |status| !status.contains("full disk"));
}
