use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{MaintenancePage, SetMaintenanceRequest};

use super::*;

const SHOP: &[(&str, &str, &str)] = &[("web", "a.org", "/"), ("api", "b.org", "/")];

fn shop_at(protocol: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    deploy(&mut cluster, stack("shop", SHOP));
    cluster
}

/// Returns the URLs that show a page.
fn shown(cluster: &Cluster) -> String {
    let routes = list_routes(&cluster.store, None).into_iter().filter(|one| one.maintenance);
    routes.map(|one| one.url.replace("https://", "")).collect::<Vec<_>>().join(" ")
}

/// Returns the URLs that show a page afterward, or the error.
fn turn(cluster: &mut Cluster, is_on: bool, stack: &str, host: &str) -> String {
    let page = is_on.then(MaintenancePage::default);
    let request = SetMaintenanceRequest { stack: stack.to_owned(), host: host.to_owned(), page };
    let result =
        cluster.commit(|store, at, changes| maintenance::set(store, &request, at, changes));
    result.map_or_else(|error| error.to_string(), |_| shown(cluster))
}

#[test]
fn the_last_command_for_a_host_or_its_stack_wins() {
    let cluster = &mut shop_at(PROTOCOL_VERSION);
    assert_eq!(turn(cluster, true, "", "a.org"), "a.org");
    assert_eq!(turn(cluster, false, "shop", ""), "");
    assert_eq!(turn(cluster, true, "shop", ""), "a.org b.org");
    assert_eq!(turn(cluster, false, "", "a.org"), "b.org");
    assert!(maintenance::notes(&cluster.store)[0].contains("on for b.org;"));
    assert_eq!(turn(cluster, false, "", "b.org"), "");
    assert!(cluster.store.stack_by_name("shop").unwrap().maintenance.is_empty());
    assert!(turn(cluster, true, "", "c.org").starts_with("no route"));
    assert!(turn(cluster, true, "", "").starts_with("invalid host"));
    assert!(turn(&mut shop_at(9), true, "shop", "").contains("upgrade all managers"));
}

#[test]
fn page_follows_the_host_within_its_stack_only() {
    let cluster = &mut shop_at(PROTOCOL_VERSION);
    turn(cluster, true, "", "a.org");
    deploy(cluster, stack("shop", &[("api", "a.org", "/")]));
    let guests = ["blog".to_owned()];
    cluster.commit(|store, at, changes| share(store, "a.org", &guests, at, changes)).unwrap();
    deploy(cluster, stack("blog", &[("web", "a.org", "/blog")]));
    cluster.store = Store::restore(cluster.store.snapshot()).unwrap();
    assert_eq!(shown(cluster), "a.org");
    assert!(turn(cluster, true, "", "a.org").contains("blog, shop share"));
    assert_eq!(turn(cluster, true, "blog", "a.org"), "a.org a.org/blog");
}

#[test]
fn older_nodes_admit_no_client_during_maintenance() {
    let cluster = &mut shop_at(PROTOCOL_VERSION);
    turn(cluster, true, "", "a.org");
    let service = cluster.store.service_by_name("shop_web").unwrap();
    let frontend = crate::dispatch::catalog::discovery::frontend(&cluster.store, service);
    assert!(!frontend.routes[0].allow.is_empty() && frontend.http_routes()[0].allow.is_empty());
}
