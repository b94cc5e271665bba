//! A node's network as one handle: brings about what is desired, attaches containers.

mod address_owners;
mod attach;
pub(crate) mod conntrack_limit;
pub(crate) mod drift_monitor;
mod observed;
mod persisted_state;
mod port_conflicts;
pub(crate) mod reachability;
mod repair;
mod stale_endpoints;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use rtnetlink::Handle;
use tokio::sync::{Mutex, MutexGuard, OnceCell, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::conntrack_cleanup::{Flows, Places};
use crate::endpoint::antispoof::{Antispoof, LoadClassifier};
use crate::error::NetworkError;
use crate::firewall::coexist::Coexist;
use crate::firewall::{Firewall, FirewallKind, Former};
use crate::kernel::{link, sysctl};
use crate::model::desired::{Desired, Network, Peer, PublishedPort};
use crate::model::firewall::{Device, Family, Host, View};
use crate::model::name::Names;
use crate::overlay::{OVERHEAD, Overlay};
use crate::proxy::{self, Proxy};

use address_owners::Holders;
pub use attach::{AttachRequest, InterfaceSettings};
use persisted_state::Kept;
use port_conflicts::Led;
pub use port_conflicts::TakenPort;
use stale_endpoints::History;

/// Until a port that somebody else has is tried again.
const TRY: Duration = Duration::from_secs(10);

/// What an engine works with.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Tells the agents of one machine apart; empty for the usual one.
    pub instance: String,
    /// A folder of the engine's own, gone after a reboot.
    pub state_dir: PathBuf,
    /// Where the host's resolvers stand.
    pub resolv_conf: PathBuf,
    /// What the proxy's process executes, there as long as the engine: a program whose `main` begins with
    /// [`crate::run_if_proxy`].
    pub program: PathBuf,
    /// What rules are made with; none: the first that there is.
    pub firewall: Option<FirewallKind>,
    /// For the filters on containers' links.
    pub load_classifier: LoadClassifier,
}

/// What of a desired state could not be brought about while the rest was.
#[derive(Debug, Default)]
pub struct ApplyReport {
    /// Ports that something else holds.
    pub ports: Vec<NetworkError>,
    /// Why containers on other nodes can't be reached.
    pub overlay: Option<NetworkError>,
}

/// A handle; clones share it.
#[derive(Clone)]
pub struct Engine {
    shared: Arc<Shared>,
}

struct Shared {
    config: EngineConfig,
    names: Names,
    driver: FirewallKind,
    has_ipv6_firewall: bool,
    /// Beside nftables: rules of iptables are the engine's own otherwise.
    coexist: Option<Mutex<Coexist>>,
    netlink: Handle,
    antispoof: Antispoof,
    /// Rules, addresses and zones change one state at a time.
    applied: Mutex<Applied>,
    proxy: Mutex<Proxy>,
    /// Containers whose interfaces are being taken away.
    detaching: Mutex<BTreeMap<String, JoinHandle<()>>>,
    /// Somebody has changed the rules, and they could not be made anew.
    are_rules_lost: AtomicBool,
    /// The networks that there are rules for, by their ids.
    in_force: watch::Sender<BTreeSet<String>>,
    overlay_mtu: OnceCell<u32>,
    flows: Flows,
    taken: watch::Sender<Vec<TakenPort>>,
    /// The other nodes, while there is anything to reach there.
    peers: watch::Sender<BTreeMap<Ipv4Addr, Peer>>,
}

struct Applied {
    firewall: Firewall,
    former: Option<Former>,
    overlay: Overlay,
    host: Host,
    led: Led,
    holders: Holders,
    history: Kept<History>,
    /// When ports that somebody else had are tried again.
    next_try: Option<Instant>,
    /// None until this engine has put its first state in force: some may be there from before.
    desired: Option<Arc<Desired>>,
    /// When it is looked again whether all is there still.
    next_look: Option<Instant>,
    /// Some network has these.
    families: Vec<Family>,
    /// There may be rules.
    has_rules: bool,
    /// Some lead somewhere.
    leads: bool,
    /// Nodes that say they are where none can be.
    nowhere: BTreeSet<Ipv4Addr>,
}

impl Engine {
    /// Takes over what an engine before this one has left. Nothing changes until [`Self::apply`].
    ///
    /// # Errors
    /// The host has no firewall, or the state folder can't be used.
    pub async fn open(config: EngineConfig) -> Result<Self, NetworkError> {
        let names = Names::new(&config.instance);
        let dir = config.state_dir.join("containers");
        fs::create_dir_all(&dir).map_err(NetworkError::io(&dir))?;
        let (firewall, former) = Firewall::find(&names, config.firewall, &config.state_dir).await?;
        let netlink = link::connect()?;
        if let Err(error) = sysctl::make_room_for_neighbours() {
            tracing::warn!(%error, "the host's table of neighbours may be too small for many containers");
        }
        let proxy = Proxy::open(proxy::Setup {
            program: config.program.clone(),
            dir: config.state_dir.join("proxy"),
            resolv_conf: config.resolv_conf.clone(),
            devices: names.veths().trim_end_matches('*').to_owned(),
        });
        let proxy = proxy.await?;
        let (peers, known) = watch::channel(BTreeMap::new());
        let coexist = || Mutex::new(Coexist::new(&names));
        let shared = Shared {
            driver: firewall.kind(),
            has_ipv6_firewall: firewall.has_ipv6(),
            coexist: (firewall.kind() == FirewallKind::Nftables).then(coexist),
            names,
            netlink,
            antispoof: Antispoof::new(config.load_classifier),
            applied: Mutex::new(Applied {
                firewall,
                former,
                overlay: Overlay::new(&config.state_dir),
                host: Host::default(),
                led: Led::open(config.state_dir.join("ports")),
                holders: Holders::open(config.state_dir.join("holders")),
                history: Kept::open(config.state_dir.join("history")),
                next_try: None,
                desired: None,
                next_look: None,
                families: Vec::new(),
                has_rules: true,
                leads: false,
                nowhere: BTreeSet::new(),
            }),
            proxy: Mutex::new(proxy),
            detaching: Mutex::default(),
            are_rules_lost: AtomicBool::new(false),
            in_force: watch::Sender::default(),
            overlay_mtu: OnceCell::new(),
            flows: Flows::default(),
            taken: watch::Sender::default(),
            peers,
            config,
        };
        let engine = Self { shared: Arc::new(shared) };
        tokio::spawn(drift_monitor::run(engine.clone()));
        tokio::spawn(engine.shared.flows.clone().run());
        tokio::spawn(reachability::run(engine.clone(), known.clone()));
        tokio::spawn(reachability::path_mtu::run(engine.clone(), known));
        tokio::spawn(conntrack_limit::run(engine.clone()));
        Ok(engine)
    }

    /// What the rules are made with.
    #[must_use]
    pub fn driver(&self) -> FirewallKind {
        self.shared.driver
    }

    /// Brings the state about. Rules change in one transaction; applying the same state again
    /// costs nothing.
    ///
    /// # Errors
    /// The kernel refuses. The state before stays in force then, as far as it can.
    pub async fn apply(&self, desired: &Desired) -> Result<ApplyReport, NetworkError> {
        // Whoever is to have an address that this host has not is told so when it is attached; all
        // others go on.
        let has_ipv6 = self.shared.has_ipv6_firewall && sysctl::has_ipv6();
        let desired = Arc::new(match has_ipv6 {
            true => desired.clone(),
            false => desired.without_ipv6(),
        });
        let mut applied = self.shared.applied.lock().await;
        applied.host.has_ipv6 = has_ipv6;
        self.bring_about(applied, desired).await
    }

    async fn bring_about(
        &self,
        mut applied: MutexGuard<'_, Applied>,
        desired: Arc<Desired>,
    ) -> Result<ApplyReport, NetworkError> {
        let networks: BTreeSet<String> =
            desired.networks.iter().map(|one| one.id.clone()).collect();
        self.shared.in_force.send_modify(|ids| ids.retain(|id| networks.contains(id)));
        let before = applied.desired.as_ref().map(|before| &before.networks);
        if before != Some(&desired.networks) {
            let had = before.into_iter().flatten().map(|network| network.id.as_str());
            let gone = had.filter(|id| desired.networks.iter().all(|network| network.id != *id));
            self.detach_from(&gone.collect::<Vec<_>>()).await?;
            self.ensure_gateways(&desired.networks).await?;
            applied.host.closed = self.closed().await?;
        }
        // A node says where it is. What can't be true harms nobody but what is on it. Gateways are this host's as well,
        // also while somebody has taken one away.
        let peers = desired.overlay.iter().flat_map(|overlay| overlay.peers.keys().copied());
        let mut nowhere = link::nowhere(peers.clone())?;
        nowhere
            .extend(peers.filter(|peer| desired.networks.iter().any(|one| one.gateway == *peer)));
        let possible = desired.forgetting(&nowhere);
        if applied.nowhere != nowhere {
            tracing::warn!(
                ?nowhere,
                "nodes that say they are where no other host can be are left out"
            );
            applied.nowhere = nowhere;
        }
        let marks = applied.overlay.number(possible.overlay.as_ref())?.clone();
        let answering = possible.without(&applied.host.gone);
        // Before the rules: what a program has by now stays its own.
        let mut proxy = self.shared.proxy.lock().await;
        let (ports, acknowledgement) = proxy.apply(&answering).await;
        applied.host.idle = proxy.idle_ports();
        applied.host.dns.clone_from(proxy.moved());
        drop(proxy);
        applied.host.taken = self.tell_taken(&answering, &ports, &applied.led);
        applied.host.reserved = sysctl::reserved_ports();
        applied.host.first_local_port = sysctl::first_local_port();
        let lacks_port = !ports.is_empty() || applied.host.dns.values().any(Option::is_none);
        applied.next_try = lacks_port.then(|| Instant::now() + TRY);
        let taken_over = applied.holders.follow(&possible);
        self.shared.flows.end(taken_over);
        let history = applied.history.get().followed_by(&possible, SystemTime::now());
        applied.host.unheard = history.unheard(&possible);
        applied.history.set(history);
        let mut views = View::all(&answering, &marks, &applied.host);
        // Without a network there is nothing to reach elsewhere, and nobody to be reached.
        let others = possible.overlay.as_ref().filter(|_| !desired.networks.is_empty());
        let Shared { netlink, names, .. } = &*self.shared;
        // This node's own containers go on without the others. First, so that no rule leads to where
        // there is no way yet.
        let (narrow, device) = (applied.host.narrow.clone(), names.overlay());
        let overlay = applied.overlay.apply(netlink, &device, others, &views, &narrow).await.err();
        if applied.overlay.lacks_device() {
            let all = views.iter_mut().filter_map(|view| view.others.as_mut());
            all.for_each(|others| others.are_heard = false);
            applied.next_try = Some(Instant::now() + TRY);
        }
        self.put_in_force(&mut applied, &views).await?;
        applied.led.follow(&views);
        applied.desired = Some(Arc::clone(&desired));
        self.shared.in_force.send_replace(networks);
        applied.leads = views.iter().any(|view| !view.balanced.is_empty());
        self.shared.flows.follow(Places::of(&answering, &views));
        self.shared.flows.make_way().await;
        let peers = others.map(|others| others.peers.clone()).unwrap_or_default();
        let is_news = |known: &mut _| std::mem::replace(known, peers.clone()) != peers;
        self.shared.peers.send_if_modified(is_news);
        drop(applied);
        acknowledgement.received().await;
        Ok(ApplyReport { ports, overlay })
    }

    /// All containers that an engine before this one has left are among the states that were applied. Until
    /// then connections to them may look like such to nowhere.
    pub fn settled(&self) {
        self.shared.flows.begin();
    }

    async fn put_in_force(
        &self,
        applied: &mut Applied,
        views: &[View],
    ) -> Result<(), NetworkError> {
        let in_use = views.iter().filter(|view| !view.networks.is_empty());
        let families: Vec<Family> = in_use.map(|view| view.family).collect();
        if views.iter().all(View::is_idle) {
            return if applied.has_rules { self.clear_rules(applied).await } else { Ok(()) };
        }
        applied.has_rules = true;
        // First of all: beside iptables, the former's rules would pass for old ones of this engine's, and go.
        if applied.former.is_some() {
            applied.firewall.apply(views).await?;
        }
        if let Some(former) = applied.former.take() {
            former.clear().await;
        }
        if let Some(coexist) = &self.shared.coexist {
            let is_first = applied.desired.is_none();
            match (applied.families.is_empty(), families.is_empty()) {
                (true, false) => coexist.lock().await.look(&families).await,
                (had_none, true) if is_first || !had_none => coexist.lock().await.clear().await,
                _ => {}
            }
        }
        applied.firewall.apply(views).await?;
        applied.families = families;
        Ok(())
    }

    async fn clear_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        applied.families.clear();
        if let Some(coexist) = &self.shared.coexist {
            coexist.lock().await.clear().await;
        }
        if let Some(former) = applied.former.take() {
            former.clear().await;
        }
        applied.firewall.clear().await?;
        applied.has_rules = false;
        Ok(())
    }

    /// Devices of the host's that forward nothing but what is of containers.
    async fn closed(&self) -> Result<BTreeMap<Family, Vec<Device>>, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        let bridges = link::bridges(netlink).await?;
        let closed = [Family::V4, Family::V6].map(|family| {
            let devices = sysctl::closed(&config.state_dir, family).into_iter();
            let device = |name: String| Device { is_bridge: bridges.contains(&name), name };
            (family, devices.filter(|name| !names.is_own(name)).map(device).collect())
        });
        Ok(closed.into())
    }

    /// Routing, and the gateway addresses, each with its subnet's route, on the engine's own device. Whether something
    /// of it was missing.
    async fn ensure_gateways(&self, networks: &[Network]) -> Result<bool, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        let anchor = names.anchor();
        if networks.is_empty() && link::index(&anchor).is_err() {
            return Ok(false);
        }
        let mut lacked = false;
        if !networks.is_empty() {
            lacked = sysctl::enable_forwarding(&config.state_dir, Family::V4)?;
        }
        let index = link::ensure_anchor(netlink, &anchor).await?;
        if networks.iter().any(|network| network.subnet6.is_some()) {
            lacked |= sysctl::enable_forwarding(&config.state_dir, Family::V6)?;
            sysctl::enable_ipv6(&anchor)?;
        }
        let wanted: Vec<IpNet> = networks.iter().flat_map(Network::gateways).collect();
        let present = link::addresses(netlink, index).await?;
        for address in wanted.iter().filter(|address| !present.contains(address)) {
            link::add_address(netlink, index, *address).await?;
            lacked = true;
        }
        for address in present.into_iter().filter(|address| !wanted.contains(address)) {
            link::remove_address(netlink, index, address).await?;
        }
        Ok(lacked)
    }

    /// The largest packets that reach containers on other nodes, of a node that they find there.
    ///
    /// # Errors
    /// The devices can't be listed.
    pub async fn overlay_mtu(&self, own: Ipv4Addr) -> Result<u32, NetworkError> {
        let look = async {
            let outer = link::mtu_of(&self.shared.netlink, own).await?;
            Ok(outer.saturating_sub(OVERHEAD))
        };
        // It is asked for with each container.
        self.shared.overlay_mtu.get_or_try_init(|| look).await.copied()
    }

    /// Opens ports ahead of a task's start, so that a conflict is found before it runs.
    ///
    /// # Errors
    /// A port is something else's; none is claimed then.
    pub async fn claim_ports(
        &self,
        owner: &str,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        self.shared.proxy.lock().await.claim(owner, ports)
    }

    /// The same for further ports of one that has claimed some: those stay on an error.
    ///
    /// # Errors
    /// A port is something else's.
    pub async fn claim_more(
        &self,
        owner: &str,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        self.shared.proxy.lock().await.claim_more(owner, ports)
    }

    /// The node's UDP ports where answers come for containers: who publishes one gets those. None where the kernel does not tell.
    pub async fn udp_source_ports(&self) -> BTreeSet<u16> {
        let ports = tokio::task::spawn_blocking(crate::conntrack_cleanup::udp_source_ports).await;
        ports.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Gives claimed ports up; those that a desired state has stay open.
    pub async fn release_ports(&self, owner: &str) {
        let mut proxy = self.shared.proxy.lock().await;
        let (has_closed, acknowledgement) = proxy.release(owner);
        let idle = proxy.idle_ports();
        drop(proxy);
        acknowledgement.received().await;
        if !has_closed {
            return;
        }
        // The rules are not to refuse clients of whoever has it next;
        let has_tried = self.note(|host| host.idle.retain(|port| idle.contains(port))).await;
        if !has_tried {
            // and somebody may have waited for it.
            self.try_ports(|_| true).await;
        }
    }

    /// What the host has routes to by devices that are not this engine's: no network of the
    /// cluster may have these addresses.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn host_routes(&self) -> Result<Vec<IpNet>, NetworkError> {
        // Of its own: a connection tells one list at a time.
        let netlink = link::connect()?;
        let devices: BTreeMap<u32, String> = link::devices(&netlink).await?.into_iter().collect();
        let foreign =
            |device: &u32| devices.get(device).is_none_or(|name| !self.shared.names.is_own(name));
        let routes = link::routes(&netlink).await?.into_iter();
        Ok(routes.filter(|(_, device)| foreign(device)).map(|(net, _)| net).collect())
    }

    /// Whether published ports or services' addresses lead somewhere by this node: while the engine is
    /// away they go on to, unless [`Self::remove_all`] takes them away.
    pub async fn leads(&self) -> bool {
        self.shared.applied.lock().await.leads
    }

    /// Makes the host as it was before the first engine: for a node without containers.
    ///
    /// # Errors
    /// The first thing that can't be undone; the rest is undone all the same.
    pub async fn remove_all(&self) -> Result<(), NetworkError> {
        let pending = std::mem::take(&mut *self.shared.detaching.lock().await);
        for work in pending.into_values() {
            // What went wrong in it is logged there.
            let _ = work.await;
        }
        let mut applied = self.shared.applied.lock().await;
        self.shared.proxy.lock().await.end().await;
        applied.desired = None;
        self.shared.in_force.send_replace(BTreeSet::new());
        applied.has_rules = true;
        applied.leads = false;
        let Shared { netlink, names, .. } = &*self.shared;
        let overlay = applied.overlay.remove(netlink, &names.overlay()).await;
        let table = self.clear_rules(&mut applied).await;
        let mut devices = Ok(());
        for (_, device) in link::devices(&self.shared.netlink).await? {
            if self.shared.names.is_own(&device) {
                devices = devices.and(link::delete(&self.shared.netlink, &device).await);
            }
        }
        let forwarding = sysctl::restore_forwarding(&self.shared.config.state_dir);
        table.and(overlay).and(devices).and(forwarding)
    }
}
