use super::*;
use crate::v1::{
    BlockIo, ContainerLimits, Device, LogDriver, Mount, MountType, PayloadReference, Ulimit,
};

type Edit = fn(&mut ContainerSpec);

fn limits(spec: &mut ContainerSpec) -> &mut ContainerLimits {
    spec.limits.get_or_insert_default()
}

fn mount<'a>(spec: &'a mut ContainerSpec, kind: MountType, target: &str) -> &'a mut Mount {
    spec.mounts.push(Mount { r#type: kind.into(), target: target.into(), ..Mount::default() });
    spec.mounts.last_mut().unwrap()
}

fn ulimit(spec: &mut ContainerSpec, name: &str, soft: i64, hard: i64) {
    spec.ulimits.push(Ulimit { name: name.into(), soft, hard });
}

fn sysctl(spec: &mut ContainerSpec, name: &str, network_mode: &str, ipc_mode: &str) {
    spec.sysctls.insert(name.into(), "1".into());
    spec.network_mode = network_mode.into();
    spec.ipc_mode = ipc_mode.into();
}

fn device(spec: &mut ContainerSpec, host_path: &str, access: &str) {
    let device = Device { host_path: host_path.into(), access: access.into(), ..Device::default() };
    spec.devices.push(device);
}

fn log(spec: &mut ContainerSpec, driver: &str, option: &str, value: &str) {
    let options = [(option.to_owned(), value.to_owned())].into();
    spec.log = Some(LogDriver { name: driver.into(), options });
}

fn errors(edit: Edit) -> Vec<String> {
    let mut spec = ContainerSpec::default();
    edit(&mut spec);
    service_errors(&spec).iter().map(ToString::to_string).collect()
}

#[test]
fn refuses_settings_that_cannot_start() {
    let rows: &[(Edit, &str)] = &[
        (|c| c.env.push("SUBJECT={{ .Task.Title }}".into()), "variable SUBJECT: template: {{.Task"),
        (|c| c.env.push("A={{.Task.Slot}}{{env \"B\"}}".into()), "only in secrets and configs"),
        (|c| c.hostname = "{{.Node.Name}}".into(), "hostname: template: {{.Node.Name}} is unknown"),
        (|c| mount(c, MountType::Volume, "/a").source = "{{.Task".into(), "mount at /a: template"),
        (|c| limits(c).memory_bytes = 512, "at least 6m, not 512 bytes"),
        (
            |c| {
                limits(c).memory_bytes = 64 << 20;
                limits(c).memory_swap_bytes = 32 << 20;
            },
            "lower than the memory limit",
        ),
        (
            |c| {
                limits(c).nano_cpus = 1;
                limits(c).cpu_quota = 5000;
            },
            "cannot both be set",
        ),
        (|c| limits(c).cpu_quota = 50, "cpu-quota 50 is not between 1000 and"),
        (|c| limits(c).cpu_period = 2_000_000, "cpu-period 2000000 is not between"),
        (|c| limits(c).block_io = Some(BlockIo { weight: 5, ..BlockIo::default() }), "weight 5"),
        (|c| ulimit(c, "files", 1, 1), "unknown resource limit \"files\""),
        (|c| ulimit(c, "nofile", -1, 1024), "the soft limit exceeds"),
        (|c| c.oom_score_adj = Some(1001), "oom_score_adj 1001"),
        (|c| c.cgroup_parent = "a/../..".into(), "invalid cgroup parent"),
        (|c| mount(c, MountType::Volume, "data").read_only = true, "is not an absolute path"),
        (|c| mount(c, MountType::Volume, "/a/..").read_only = true, "must not be the root"),
        (
            |c| {
                mount(c, MountType::Volume, "/a");
                mount(c, MountType::Tmpfs, "/a/");
            },
            "Duplicate mount point: /a",
        ),
        (|c| mount(c, MountType::Bind, "/a").propagation = "r".into(), "mount propagation"),
        (|c| mount(c, MountType::Bind, "/a").recursive = "no".into(), "bind recursion"),
        (|c| mount(c, MountType::Tmpfs, "/a").tmpfs_options.push("big".into()), "unknown option"),
        (
            |c| c.payloads.push(PayloadReference { target: "/".into(), ..Default::default() }),
            "secret or config target",
        ),
        (|c| device(c, "fuse", ""), "device path \"fuse\""),
        (|c| device(c, "/dev/fuse", "rx"), "invalid device access"),
        (|c| c.device_cgroup_rules.push("c 1 rwm".into()), "invalid device rule"),
        (|c| c.set_command = true, "no command specified"),
        (|c| c.working_dir = "app".into(), "working directory \"app\""),
        (|c| c.hostname = "x".repeat(65) + "{{.Task.Slot}}", "invalid hostname"),
        (|c| c.domainname = "x".repeat(65), "invalid domain name"),
        (|c| c.user = "1:4294967295".into(), "ID 4294967295 is not between"),
        (|c| sysctl(c, "vm.overcommit_memory", "", ""), "is not namespaced"),
        (|c| sysctl(c, "net.core.somaxconn", "service:vpn", ""), "shares its network"),
        (|c| sysctl(c, "kernel.sem", "", "host"), "shares its IPC namespace"),
        (|c| log(c, "pigeon", "tag", "a"), "log driver \"pigeon\""),
        (|c| log(c, "", "max-file", "0"), "log option max-file"),
        (|c| c.cap_add.push("NET_ADMN".into()), "unknown capability \"NET_ADMN\""),
        (|c| c.security.push("magic=1".into()), "unknown security option"),
        (|c| c.security.push("seccomp={".into()), "invalid seccomp profile"),
        (|c| c.userns_mode = "auto".into(), "user namespace mode"),
        (
            |c| {
                c.userns_mode = "remapped".into();
                c.privileged = true;
            },
            "--privileged cannot be used",
        ),
    ];
    for (edit, expected) in rows {
        let found = errors(*edit);
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
}

#[test]
fn accepts_settings_that_some_node_can_start() {
    let rows: &[Edit] = &[
        |c| c.env.push("A={{range .}}{{.Message}}{{end}}".into()),
        |c| c.hostname = "{{.Node.Platform.Architecture}}".repeat(3),
        |c| limits(c).memory_bytes = 6 << 20,
        |c| limits(c).memory_swap_bytes = -1,
        |c| limits(c).cpu_quota = -1,
        |c| ulimit(c, "memlock", -1, -1),
        |c| c.cgroup_parent = "/apps.slice/web/".into(),
        |c| mount(c, MountType::Bind, "/a").propagation = "rslave".into(),
        |c| device(c, "/dev/only-on-some-nodes", "rw"),
        |c| c.device_cgroup_rules.push("c 189:* rmw".into()),
        |c| c.user = "only-in-the-image:2147483647".into(),
        |c| sysctl(c, "net.core.somaxconn", "none", "host"),
        |c| sysctl(c, "kernel.shmmax", "host", "shareable"),
        // The node's default driver may have the address.
        |c| log(c, "gelf", "tag", "web"),
        |c| c.cap_drop = vec!["all".into(), "cap_checkpoint_restore".into()],
        |c| c.security = vec!["apparmor=web".into(), "seccomp={}".into(), "label=disable".into()],
    ];
    for (row, edit) in rows.iter().enumerate() {
        assert_eq!(errors(*edit), [""; 0], "row {row}");
    }
}
