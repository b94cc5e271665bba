//! A deployer plans and cleans up the removal of its own stacks only.

use shoal_proto::TaskId;

use super::*;

#[test]
fn shutdown_is_planned_only_if_every_target_is_the_deployers() {
    let mut cluster = Cluster::default();
    deploy_as_admin(&mut cluster, stack_spec("a", &["web"]));
    deploy_as_admin(&mut cluster, stack_spec("b", &["web"]));
    let access = deployer(&[]);
    let names = |list: &str| list.split_whitespace().map(str::to_owned).collect::<Vec<_>>();

    for (stacks, services, is_allowed) in
        [("a", "a_web missing", true), ("b a", "", false), ("", "b_web a_web", false)]
    {
        let request = v1::PlanShutdownRequest {
            stacks: names(stacks),
            services: names(services),
            remove: true,
        };
        let policy = Policy::new(&cluster.store, &access);
        let result = policy.authorize_request("PlanShutdown", false, &mut request.encode_to_vec());
        assert_eq!(result.is_ok(), is_allowed, "{request:?}");
    }
}

#[test]
fn removal_of_an_anonymous_volume_is_limited_to_the_deployers_stacks() {
    let anonymous = format!("{}-0123456789abcdef", TaskId::from_bits(7));
    let access = deployer(&[]);

    for (name, expected) in [(anonymous.as_str(), Some("a")), ("b_data", None)] {
        let cluster = Cluster::default();

        let forged = v1::VolumeRequest { name: name.to_owned(), stacks: vec!["*".to_owned()] };
        let mut message = forged.encode_to_vec();
        let policy = Policy::new(&cluster.store, &access);
        let result = policy.authorize_request("RemoveVolume", false, &mut message);

        let sent = v1::VolumeRequest::decode(message.as_slice()).unwrap().stacks.join(",");
        assert_eq!(result.ok().map(|_| sent.as_str()), expected, "{name}");
    }
}
