//! AppArmor tests. They require a kernel with AppArmor, such as those of Debian, Ubuntu or the VM
//! started by scripts/vm.sh.

use std::fs;

use shoal_runtime::{AppArmor, CreateRequest, ExecRequest, Seccomp};

use super::fixture::Fixture;

pub(super) fn default_profile_is_enforced(fixture: &Fixture) {
    let enabled = fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    if !enabled.is_ok_and(|text| text.starts_with('Y')) {
        return shoal_prereq::skip("the kernel has no AppArmor");
    }
    // Grant all capabilities and disable seccomp so that only AppArmor restricts the container.
    let open = |request: &mut CreateRequest| {
        request.capabilities = u64::MAX;
        request.seccomp = Seccomp::Unconfined;
    };
    let line = "cat /proc/self/attr/current; mount -t tmpfs none /tmp && echo mounted; \
                sh -c 'kill $$'; echo $?";
    let (_, output) = fixture.sh(line, open);
    assert!(output.starts_with("shoal-default (enforce)\n"), "{output}");
    assert!(!output.contains("mounted") && output.contains("\n143\n"), "{output}");
    let (_, output) = fixture.sh(line, |request| {
        open(request);
        request.apparmor = AppArmor::Unconfined;
    });
    assert!(output.starts_with("unconfined\n") && output.contains("mounted"), "{output}");
    // Read-only mounts protect the host's procfs entries. AppArmor alone is not enough, because it
    // cannot resolve the path of a descriptor from another container.
    let line = "grep -c -e ' /proc/cpuinfo ro' -e ' /proc/sysvipc ro' /proc/self/mountinfo";
    assert_eq!(fixture.sh(line, |_| {}).1, "2\n");
    let mut request = fixture.request("box", &["sleep", "1000"], |_| {});
    request.init = true;
    fixture.start("box", request);
    let exec = |line: &str| {
        let request = ExecRequest {
            args: ["sh", "-c", line].map(str::to_owned).to_vec(),
            max_output: 1000,
            timeout_ms: 20_000,
            ..ExecRequest::default()
        };
        String::from_utf8(fixture.runtime.exec("box", &request).unwrap().output).unwrap()
    };
    let labels = exec("cat /proc/self/attr/current /proc/1/attr/current");
    assert_eq!(labels, "shoal-default (enforce)\nshoal-default (enforce)\n");
    exec("kill 1");
    assert_eq!(fixture.wait("box").code, 143);
}
