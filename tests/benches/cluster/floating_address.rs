//! The time until a floating address responds again after its holder has lost its link, compared
//! with keepalived at its default timers.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{percentile, seconds, wait};
use shoal_tests::{Agent, BackgroundProcess, TestCluster};

const ADDRESS: &str = "192.0.2.100";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(20);

pub(crate) fn measure(runs: usize) {
    let (mut peer, mut leader, mut follower) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..runs {
        peer.push(fail_over(|cluster| cluster.managers.iter().map(keepalived).collect()));
        leader.push(fail_over(add_address));
        follower.push(fail_over(|cluster| {
            cluster.managers[0].must(&["node", "update", "--availability", "drain", "m1"]);
            add_address(cluster)
        }));
    }
    for (role, own) in [("a follower", follower), ("the leader", leader)] {
        let name = format!("Floating address moves from {role}");
        println!(
            "{name}: {:.2} s (keepalived: {:.2} s, target: 5 s)",
            percentile(&own, 50),
            percentile(&peer, 50)
        );
        Figure::lower("", &name, "s").shoal(&own).peer("keepalived", &peer).record();
    }
}

fn add_address(cluster: &TestCluster) -> Vec<BackgroundProcess> {
    cluster.managers[0].must(&["ingress", "update", "--address-add", ADDRESS]);
    Vec::new()
}

fn keepalived(agent: &Agent) -> BackgroundProcess {
    let text = format!(
        "vrrp_instance site {{\n interface up0\n virtual_router_id 1\n virtual_ipaddress {{\n {ADDRESS}\n }}\n}}\n"
    );
    let (config, dir) = (agent.file("keepalived.conf", &text), agent.dir().display());
    let args = format!("--dont-fork --vrrp -f {config} -p {dir}/main.pid -r {dir}/vrrp.pid");
    agent.host.start("keepalived", &Vec::from_iter(args.split(' ')))
}

fn fail_over(prepare: fn(&TestCluster) -> Vec<BackgroundProcess>) -> f64 {
    let cluster = TestCluster::start(3, 0);
    let (client, _processes) = (cluster.switch.host(50), prepare(&cluster));
    // Every agent listens on this port.
    let target = SocketAddr::new(ADDRESS.parse().unwrap(), 2377);
    let responds = || {
        client.block_on(async move || TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).is_ok())
    };
    let mut holders = Vec::new();
    wait("one node serves the address", || {
        let has_it = |number: &u8| {
            cluster.managers[usize::from(*number - 1)]
                .host
                .run("ip", &["address"])
                .contains(ADDRESS)
        };
        holders = (1..=3).filter(has_it).collect();
        holders.len() == 1 && responds()
    });
    cluster.switch.plug(holders[0], false);
    seconds(|| wait("the address responds", responds))
}
