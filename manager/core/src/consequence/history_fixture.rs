//! A cluster for tests, in which stacks are deployed and rolled back as the API does it.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ClusterState, ForwardAuth, HttpRoute, RolloutOptions, SecretChoice, ServiceSpec,
    StackRolloutState, StackSource, StackSpec,
};

use super::{Kind, Request, review};
use crate::clock_random::Context;
use crate::deploy::{self, DeploySummary};
use crate::rules::origin::Origin;
use crate::stack::history::{self, RollbackOptions};
use crate::stack::{self, Action, Commit};
use crate::store::{self, Changes, Meta, Stack, Store};
use crate::testing::Cluster;

/// Builds an open route for `host`.
pub(super) fn route(host: &str) -> HttpRoute {
    HttpRoute { host: host.to_owned(), path: "/".to_owned(), port: 80, ..HttpRoute::default() }
}

/// Builds a route for `host` whose auth service has the address `url`.
pub(super) fn route_with_auth(host: &str, url: &str) -> HttpRoute {
    let forward_auth = Some(ForwardAuth { url: url.to_owned(), ..ForwardAuth::default() });
    HttpRoute { forward_auth, ..route(host) }
}

/// The result of a change.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The consequences that would have needed consent.
    pub(super) asked: Vec<Kind>,
    /// The warnings and the notes.
    pub(super) messages: String,
}

#[derive(Clone)]
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
}

impl Fixture {
    /// Deploys `specs` in order.
    pub(super) fn new(specs: &[StackSpec]) -> Self {
        let mut fixture = Self { cluster: Cluster::default() };
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        fixture.cluster.put(store::Cluster { meta: Meta::default(), state });
        for spec in specs {
            fixture.deploy(Origin::Deploy, spec, None);
        }
        fixture
    }

    pub(super) fn spec(&self, service: &str) -> &ServiceSpec {
        &self.cluster.store.service_by_name(service).unwrap().spec
    }

    /// Reviews and commits the changes of `decide`, which returns its notes.
    pub(super) fn change(
        &mut self,
        origin: Origin,
        decide: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> Vec<String>,
    ) -> Outcome {
        self.cluster.commit(|store, context, changes| {
            let notes = decide(store, context, changes);
            let verdict = review(store, changes, Request::new(origin)).unwrap();
            Outcome {
                asked: verdict.unaccepted.iter().map(|found| found.kind()).collect(),
                messages: [notes, verdict.warnings].concat().join("\n"),
            }
        })
    }

    pub(super) fn deploy(
        &mut self,
        origin: Origin,
        spec: &StackSpec,
        source: Option<&StackSource>,
    ) -> Outcome {
        self.change(origin, |store, context, changes| {
            let summary =
                deploy::deploy_stack(store, spec.clone(), true, context, changes).unwrap();
            let action = Action::Deploy { options: None, access: None };
            let commit = Commit { stack: &spec.name, action, source, author: None };
            finish(store, commit, summary, context, changes)
        })
    }

    /// Returns the stack `app` to the revision `number`. Its rollout stays in progress.
    pub(super) fn roll_back(&mut self, origin: Origin, number: u64, keep_secrets: bool) -> Outcome {
        self.change(origin, |store, context, changes| {
            let mut revisions = store.stack_revisions(store.stack_by_name("app").unwrap().id);
            let target = revisions.find(|revision| revision.id.number == number).unwrap();
            let after_failure = origin == Origin::AutomaticRollback;
            let options =
                RollbackOptions { after_failure, keep_secrets, ..RollbackOptions::default() };
            let summary = history::roll_back(store, target, options, context, changes).unwrap();

            let mut source = history::restored_source(store, target);
            if keep_secrets && let Some(source) = &mut source {
                history::keep_source_variables(store, target, source);
            }
            let action = match origin {
                Origin::Restore => Action::Restore { backup: "backup", time: None },
                _ => Action::Rollback { target, options: RolloutOptions::default(), after_failure },
            };
            let commit = Commit { stack: "app", action, source: source.as_ref(), author: None };
            finish(store, commit, summary, context, changes)
        })
    }

    /// Returns the service `app_web` to its previous revision.
    pub(super) fn roll_back_web(&mut self, secrets: SecretChoice) -> Outcome {
        self.change(Origin::Rollback, |store, context, changes| {
            let web = store.service_by_name("app_web").unwrap();
            deploy::roll_back_service(store, web, 0, secrets.into(), context, changes).unwrap();
            deploy::kept_access_rules(store, web, 0)
        })
    }

    /// Ends the rollout of the stack `app`.
    pub(super) fn end_rollout(&mut self, state: StackRolloutState) {
        let mut stack = Stack::clone(self.cluster.store.stack_by_name("app").unwrap());
        stack.rollout.as_mut().unwrap().set_state(state);
        self.cluster.put(stack);
    }
}

/// Commits the revision, and returns the notes.
fn finish(
    store: &Store,
    commit: Commit<'_>,
    summary: DeploySummary,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    stack::commit(store, commit, &summary, context, changes).unwrap();
    summary.notes
}
