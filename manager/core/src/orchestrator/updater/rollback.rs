//! Starts the automatic rollback of a failed update, or explains why it is impossible.

use super::Updater;
use super::summary::SlotSummary;
use crate::clock_random::Context;
use crate::rules::revision;
use crate::store::{Changes, Key, Revision, Service, Store, container_name};
use crate::{allocator, ingress};

/// The reason why a failed update cannot be rolled back automatically.
#[derive(Debug, thiserror::Error)]
pub(in crate::orchestrator) enum RollbackBlocked {
    #[error(
        "that {lost}; to accept that, roll back by hand (\"ctl service rollback {service} \
         --accept public-route\")"
    )]
    PublicRoute { service: String, lost: String },
    #[error(
        "that {risk}; to accept that, roll back by hand (\"ctl service rollback {service} \
         --accept newer-schema\")"
    )]
    NewerSchema { service: String, risk: String },
    #[error("there is no earlier revision")]
    NoEarlierRevision,
    #[error("no reachable node has the earlier image; deploy that version again to build it")]
    MissingImage,
    #[error("its earlier version would run again, and release the services that wait for it")]
    OneShot,
    #[error("port {port} is now used by service {owner}")]
    PortInUse { port: u32, owner: String },
    #[error("port {0} is now used by the HTTP ingress")]
    IngressPort(u16),
    #[error("container name {name} is now used by service {owner}")]
    NameInUse { name: String, owner: String },
    #[error("host {host} is now routed to service {owner}")]
    HostInUse { host: String, owner: String },
    #[error(transparent)]
    Reserved(crate::store::Reserved),
}

impl Updater<'_> {
    /// Records the automatic rollback of a failed update, or returns why it is impossible.
    pub(super) fn start_rollback(
        &self,
        summary: &SlotSummary,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), RollbackBlocked> {
        let earlier = self.rollback_target()?;
        let text = self.failure_message(summary);
        let mut revised =
            ingress::access::roll_back(self.store, self.service, earlier, &text, context);
        revised.service.update.after_failure = true;
        revised.service.update.traffic = self.service.failed_verdict();
        revised.put(self.store, context, changes);
        Ok(())
    }

    /// Returns the revision to roll back to, or the reason why a rollback is impossible.
    fn rollback_target(&self) -> Result<&Revision, RollbackBlocked> {
        let (store, service) = (self.store, self.service);
        if crate::orchestrator::dependency::is_one_shot(store, service) {
            return Err(RollbackBlocked::OneShot);
        }
        let earlier = revision::rollback_target(store, service);
        let earlier = earlier.ok_or(RollbackBlocked::NoEarlierRevision)?;
        if self.lacks_earlier_image {
            return Err(RollbackBlocked::MissingImage);
        }
        check_rollback(store, service, earlier)?;
        if let Some(risk) = crate::orchestrator::newer_schema::describe(store, service) {
            return Err(RollbackBlocked::NewerSchema { service: service.spec.name.clone(), risk });
        }
        Ok(earlier)
    }
}

/// Checks that nothing else has taken the ports and names of `earlier`, and that it opens no route.
pub(in crate::orchestrator) fn check_rollback(
    store: &Store,
    service: &Service,
    earlier: &Revision,
) -> Result<(), RollbackBlocked> {
    let mut spec = (*earlier.spec).clone();
    ingress::access::keep_in_service(store, service, &mut spec);

    if let Some(clash) = allocator::find_port_conflict(store, &service.spec.name, &spec.ports) {
        return Err(RollbackBlocked::PortInUse { port: clash.port, owner: clash.owner });
    }
    if let Some(port) = ingress::port_taken_by(store, service, &spec) {
        return Err(RollbackBlocked::IngressPort(port));
    }

    if let Some(name) = container_name(&earlier.spec)
        && let Some(owner) = store.service_by_container(name)
        && owner.id != service.id
    {
        return Err(RollbackBlocked::NameInUse {
            name: name.to_owned(),
            owner: owner.spec.name.clone(),
        });
    }

    if let Some(lost) = ingress::access::lost_in_service(store, service, &spec).first() {
        let service = service.spec.name.clone();
        return Err(RollbackBlocked::PublicRoute { service, lost: lost.to_string() });
    }
    for route in &spec.routes {
        let own = Key::Service(service.id);
        if let Some(owner) = store.route_conflict(own, &route.host, &route.path) {
            let (host, owner) = (route.host.clone(), owner.spec.name.clone());
            return Err(RollbackBlocked::HostInUse { host, owner });
        }
    }

    let restored = Service { spec: spec.into(), ..service.clone() };
    if let Some((_, _, reserved)) = store.reservation_conflict(&restored, store.host_owner(service))
    {
        return Err(RollbackBlocked::Reserved(reserved));
    }
    Ok(())
}
