//! Software that depends on Docker's DNS server.

use shoal_tests::until;

use super::names;
use crate::compatibility::compose_platforms::on_each_platform;

#[test]
#[ignore = "make acceptance"]
fn dns_records_match_docker() {
    // Every packed image contains BusyBox.
    let compose = names::PROJECT.replace("image: busybox", "image: nginx");
    on_each_platform(&compose, &["nginx"], &[1], |project| {
        names::check_records(|service, script| project.exec(service, script));
    });
}

#[test]
#[ignore = "make acceptance"]
fn nginx_resolves_upstreams_with_dockers_resolver() {
    on_each_platform(include_str!("service_discovery/nginx.yml"), &["nginx"], &[1, 3], |project| {
        for host in project.hosts() {
            for upstream in ["shop", "blog", "app-shop-1", "blog.app_default"] {
                until(
                    &format!("nginx proxies to {upstream}"),
                    || host.get_from_loopback(8080, &format!("/{upstream}")),
                    |body| body.as_deref() == Some(upstream),
                );
            }
        }
    });
}

#[test]
#[ignore = "make acceptance"]
fn etcd_reaches_quorum_before_any_member_is_healthy() {
    on_each_platform(include_str!("service_discovery/etcd.yml"), &["etcd"], &[1, 3], |project| {
        project.must("etcd1", "etcdctl --endpoints etcd2:2379 put greeting hello");
        for member in ["etcd1", "etcd2", "etcd3"] {
            let get = format!("etcdctl --endpoints {member}:2379 get --print-value-only greeting");
            assert_eq!(project.must("etcd3", &get).trim(), "hello");
        }
    });
}
