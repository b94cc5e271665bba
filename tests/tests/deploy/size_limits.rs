//! Oversized input fails with the field and the limit, in a plan as in a deploy.

use shoal_tests::{TestCluster, serial_guard, skip};

#[test]
fn plan_and_deploy_refuse_oversized_input_alike() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let agent = &cluster.managers[0];
    let text = |len: usize| "x".repeat(len);

    let large = agent.file("large", &text(1_000_000));
    let keys: Vec<_> = (0..17).map(|number| format!("c{number:02}")).collect();
    let configs = format!(
        "services: {{a: {{image: busybox, configs: [{}]}}}}\nconfigs: {{{}: {{file: {large}}}}}",
        keys.join(", "),
        keys.join(&format!(": {{file: {large}}}, "))
    );
    let services = |names: &[&str], setting: String| {
        let services = names.join(": *service, ");
        format!("x-a: &service {{image: busybox, {setting}}}\nservices: {{{services}: *service}}")
    };
    let label = |len| format!("labels: {{notes: {}}}", text(len));

    for (compose, expected) in [
        (
            services(&["a"], label(5_000_000)),
            "limit is 4 MiB; shorten task.container.labels[notes]",
        ),
        (services(&["a", "b", "c"], label(1_500_000)), "16 MiB; its largest part is services"),
        (configs, "16 MiB; its largest part is the data of 17 secrets, configs"),
        (
            services(&["a"], format!("environment: {{BIG: {}}}", text(200_000))),
            "variable BIG has 200005 bytes, and the limit is 128 KiB",
        ),
    ] {
        let file = agent.file("shop.yml", &compose);
        let [plan, deploy] = ["plan", "deploy"].map(|command| {
            let output = agent.ctl(&["stack", command, "-f", &file, "shop"]);
            assert!(output.code == 1 && output.stderr.contains(expected), "{output:#?}");
            output.stderr.lines().find(|line| line.contains(expected)).map(str::to_owned)
        });
        assert_eq!(plan, deploy);
    }

    let variables = agent.file("large.env", &format!("BIG={}", text(200_000)));
    for command in [&["create"][..], &["service", "create", "--name", "web"]] {
        let output = agent.ctl(&[command, &["--env-file", &variables, "busybox"]].concat());
        assert!(output.code != 0 && output.stderr.contains("variable BIG has"), "{output:#?}");
    }
}
