//! The `Templates` service. It reads the cluster with the caller's permissions, and changes nothing.

mod repository;

use std::time::{SystemTime, UNIX_EPOCH};

use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_compose::catalog::{Catalog, Entropy, Template, TemplateError};
use shoal_engine::Node;
use shoal_proto::text::suggest::join_with_or;
use shoal_proto::v1::templates_server::Templates;
use shoal_proto::v1::{
    GetClusterRequest, GetDeployStateRequest, ListClusterVolumesRequest, ListTemplatesRequest,
    ListTemplatesResponse, RenderTemplateRequest, RenderTemplateResponse, TemplateCatalog,
    VolumeState,
};
use shoal_rpc::client::Client;
use tonic::{Request, Response, Status};

use self::repository::CatalogCache;

const DEFAULT_URL: &str = "https://github.com/Dokploy/templates.git";
/// The commit that this release was tested with (tests/tests/deploy/catalog.rs).
const DEFAULT_COMMIT: &str = "285e667c68668c7774cb0dc9d11216563210f254";
/// Maximum number of characters of an unknown name that an error quotes.
const MAX_QUOTED_LEN: usize = 100;

/// Lists and renders templates.
pub(crate) struct TemplatesApi {
    cache: CatalogCache,
}

impl TemplatesApi {
    /// Creates the service, which does nothing until it is called.
    pub(crate) fn new(node: Node) -> Self {
        Self { cache: CatalogCache::new(node) }
    }

    /// Returns the template called `name`. A built-in template needs no network.
    async fn find(&self, client: &mut Client, name: &str) -> Result<Template, Status> {
        let built_in = built_in().await?;
        if let Some(template) = built_in.get(name) {
            return Ok(template.clone());
        }

        let source = chosen_catalog(client).await?;
        match self.cache.get(&source).await {
            Ok(fetched) => {
                fetched.catalog.get(name).cloned().ok_or_else(|| not_found(&fetched.catalog, name))
            }
            Err(error) => {
                let names = join_with_or(built_in.entries().map(|entry| entry.name.as_str()));
                Err(Status::failed_precondition(format!(
                    "{error}; without it, choose the built-in template {names}"
                )))
            }
        }
    }
}

#[tonic::async_trait]
impl Templates for TemplatesApi {
    async fn list_templates(
        &self,
        request: Request<ListTemplatesRequest>,
    ) -> Result<Response<ListTemplatesResponse>, Status> {
        let mut client = Client::of_caller(&request)?;
        let source = chosen_catalog(&mut client).await?;

        let mut response = ListTemplatesResponse::default();
        match self.cache.get(&source).await {
            Ok(fetched) => {
                response.templates.extend(fetched.catalog.entries().cloned());
                response.commit.clone_from(&fetched.commit);
            }
            Err(error) => {
                response.catalog_error = error.to_string();
                let catalog = built_in().await?;
                response.templates.extend(catalog.entries().cloned());
            }
        }
        response.catalog = Some(source);
        Ok(Response::new(response))
    }

    async fn render_template(
        &self,
        request: Request<RenderTemplateRequest>,
    ) -> Result<Response<RenderTemplateResponse>, Status> {
        let mut client = Client::of_caller(&request)?;
        let request = request.into_inner();
        let (name, stack) = (request.template.clone(), request.stack.clone());
        let template = self.find(&mut client, &name).await?;

        let entropy = entropy()?;
        let rendered = shoal_spawn::blocking(move || template.render(&request, &entropy)).await;
        let rendered = match rendered.map_err(|_| conversion_failed())? {
            Ok(rendered) => rendered,
            Err(TemplateError::Request(message)) => return Err(Status::invalid_argument(message)),
            Err(TemplateError::Unavailable(reason)) => {
                let message = format!("template {name} is unavailable: {reason}");
                return Err(Status::failed_precondition(message));
            }
        };

        require_new_stack(&mut client, &stack, &rendered.volumes).await?;
        Ok(Response::new(rendered.response))
    }
}

async fn built_in() -> Result<Catalog, Status> {
    shoal_spawn::blocking(Catalog::built_in).await.map_err(|_| conversion_failed())
}

fn conversion_failed() -> Status {
    Status::internal("the conversion of a template failed")
}

/// Returns the catalog that an admin has chosen, or else that of this release.
async fn chosen_catalog(client: &mut Client) -> Result<TemplateCatalog, Status> {
    let cluster = client.control.get_cluster(GetClusterRequest::default()).await?.into_inner();
    Ok(cluster.template_catalog.unwrap_or_else(|| TemplateCatalog {
        url: DEFAULT_URL.to_owned(),
        reference: DEFAULT_COMMIT.to_owned(),
    }))
}

fn not_found(catalog: &Catalog, name: &str) -> Status {
    let name: String = name.chars().take(MAX_QUOTED_LEN).collect();
    let advice = match join_with_or(catalog.similar_names(&name)).as_str() {
        "" => "list the templates with \"ctl stack init\"".to_owned(),
        similar => format!("did you mean {similar}?"),
    };
    Status::not_found(format!("no such template: {name:?}; {advice}"))
}

fn entropy() -> Result<Entropy, Status> {
    let mut seed = [0_u8; 32];
    let filled = SystemRandom::new().fill(&mut seed);
    filled.map_err(|_| Status::internal("cannot generate random bytes"))?;

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Entropy { seed, now: i64::try_from(now.as_secs()).unwrap_or(i64::MAX) })
}

/// Fails if `stack` or one of its `volumes` exists. A database keeps the password of its first start, so
/// an application with newly generated passwords could not open it.
async fn require_new_stack(
    client: &mut Client,
    stack: &str,
    volumes: &[String],
) -> Result<(), Status> {
    let request = GetDeployStateRequest { stack: stack.to_owned() };
    if client.stacks.get_deploy_state(request).await?.into_inner().revision > 0 {
        return Err(Status::failed_precondition(format!(
            "stack {stack} exists, and new passwords would not match its data; choose another \
             name, or get its project with \"ctl stack export {stack} DIR\""
        )));
    }

    let request =
        ListClusterVolumesRequest { name_prefix: format!("{stack}_"), ..Default::default() };
    let mut kept = Vec::new();
    for record in client.list(request).await? {
        let may_have_data = !matches!(record.state(), VolumeState::Removed | VolumeState::Reset);
        if may_have_data && volumes.contains(&record.source) {
            kept.push(record.name);
        }
    }

    if kept.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "an earlier stack {stack} has left volumes whose data would not match new passwords; choose \
         another name, deploy the earlier project again, or delete the data with \"ctl volume rm {}\"",
        kept.join(" ")
    )))
}
