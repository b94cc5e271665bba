//! How the large registries respond, according to public reports and their source code.
//!
//! A row sets only what its sources show, and takes the rest from [`DISTRIBUTION`]. In URLs,
//! `{registry}` is the registry's origin and `{other}` is another origin of the same provider.

/// The behavior of one registry.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    pub(super) name: &'static str,
    /// The `WWW-Authenticate` header, without a scope.
    pub(super) challenge: &'static str,
    /// The scope in challenges that concern no repository.
    pub(super) placeholder_scope: Option<&'static str>,
    /// Whether the challenge for a repository names that repository instead of the placeholder.
    pub(super) names_repository: bool,
    /// The challenge for a request whose token is invalid or insufficient, if it differs.
    pub(super) token_challenge: Option<&'static str>,
    pub(super) scopes: Scopes,
    /// The field of the token response that holds the token.
    pub(super) token_field: &'static str,
    /// The token server's status for a wrong password.
    pub(super) wrong_password: u16,
    pub(super) has_identity_tokens: bool,
    pub(super) has_anonymous_pulls: bool,
    /// The status and the URL prefix of the redirect to a blob's signed URL.
    pub(super) blob_redirect: Option<(u16, &'static str)>,
    /// The status of every HEAD request for a blob, whether it exists or not.
    pub(super) blob_head: Option<u16>,
    /// Whether manifests have a `Docker-Content-Digest` header.
    pub(super) has_digest_header: bool,
    /// The `Location` of an upload, in which `{name}` is the repository and `{id}` the upload.
    pub(super) upload_location: &'static str,
    pub(super) has_mounts: bool,
}

/// How a token server treats the requested scopes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scopes {
    /// Leaves out those that the client may not have.
    Narrowed,
    /// Responds with 403 if the client may not have one of them.
    AllOrNothing,
    /// Reads only the last.
    LastOnly,
    /// Grants everything that the client may have.
    Ignored,
}

impl Profile {
    pub(super) fn uses_tokens(&self) -> bool {
        self.challenge.starts_with("Bearer")
    }
}

/// The reference implementation, from which most registries derive.
pub(super) const DISTRIBUTION: Profile = Profile {
    name: "distribution",
    challenge: r#"Bearer realm="{registry}/token",service="registry""#,
    placeholder_scope: None,
    names_repository: true,
    token_challenge: None,
    scopes: Scopes::Narrowed,
    token_field: "token",
    wrong_password: 401,
    has_identity_tokens: false,
    has_anonymous_pulls: true,
    blob_redirect: None,
    blob_head: None,
    has_digest_header: true,
    upload_location: "{registry}/v2/{name}/blobs/uploads/{id}?_state=a%3D",
    has_mounts: true,
};

// The challenge: https://github.com/cloudflare/serverless-registry/issues/148
// 403 for a refused scope: https://github.com/cloudflare/serverless-registry/pull/149
// 403 for a wrong password: https://github.com/mccutchen/go-httpbin/issues/223
// The upload URL: https://github.com/dotnet/sdk-container-builds/issues/292
// Mounts: https://github.com/k3s-io/k3s/issues/2401
pub(super) const GHCR: Profile = Profile {
    name: "GHCR",
    challenge: r#"Bearer realm="{registry}/token",service="ghcr.io""#,
    placeholder_scope: Some("repository:user/image:pull"),
    scopes: Scopes::AllOrNothing,
    wrong_password: 403,
    upload_location: "/v2/{name}/blobs/upload/{id}",
    ..DISTRIBUTION
};

pub(super) const PROFILES: [Profile; 10] = [
    GHCR,
    // The challenge, and 401 for a missing repository:
    //   https://github.com/docker-archive/docker-registry/issues/1071
    // Identity tokens:
    //   https://github.com/distribution/distribution/blob/main/docs/content/spec/auth/oauth.md
    // The storage host: https://github.com/osism/ansible-collection-services/pull/1049
    Profile {
        name: "Docker Hub",
        challenge: r#"Bearer realm="{other}/token",service="registry.docker.io""#,
        has_identity_tokens: true,
        blob_redirect: Some((307, "{other}/storage")),
        ..DISTRIBUTION
    },
    // The token server: https://github.com/n0madic/gitlab-registry-images-cleaner/issues/13
    // Old versions read one scope: https://github.com/estesp/manifest-tool/issues/53
    Profile {
        name: "GitLab",
        challenge: r#"Bearer realm="{other}/jwt/auth",service="container_registry""#,
        scopes: Scopes::LastOnly,
        has_mounts: false,
        ..DISTRIBUTION
    },
    // The challenge: https://github.com/helm/helm/issues/30987
    // The token server: https://github.com/quay/quay/blob/master/endpoints/v2/v2auth.py
    // The redirect: https://github.com/kubewarden/verify-image-signatures/issues/19
    Profile {
        name: "Quay",
        challenge: r#"Bearer realm="{registry}/v2/auth",service="quay.io""#,
        blob_redirect: Some((302, "{registry}/storage")),
        ..DISTRIBUTION
    },
    // The realm is no token server: https://github.com/NVIDIA/enroot/issues/59
    // Basic authentication, and no digest: https://github.com/broadinstitute/cromwell/pull/4864
    Profile {
        name: "ECR",
        challenge: r#"Basic realm="{registry}/",service="ecr.amazonaws.com""#,
        has_anonymous_pulls: false,
        has_digest_header: false,
        ..DISTRIBUTION
    },
    // The scope, the redirect, and 401 for HEAD:
    //   https://github.com/aws/containers-roadmap/issues/2671
    Profile {
        name: "ECR Public",
        challenge: r#"Bearer realm="{registry}/token/",service="public.ecr.aws""#,
        placeholder_scope: Some("aws"),
        names_repository: false,
        scopes: Scopes::Ignored,
        blob_redirect: Some((307, "{other}/storage")),
        blob_head: Some(401),
        ..DISTRIBUTION
    },
    // The challenge: https://github.com/oras-project/oras/issues/157
    // 411 without a length: https://github.com/oras-project/rust-oci-client/pull/176
    // No chunked uploads: https://github.com/dotnet/sdk-container-builds/pull/287
    // The upload URL:
    //   https://github.com/e2b-dev/infra/blob/04ba98fb0084/packages/docker-reverse-proxy/internal/handlers/proxy.go
    Profile {
        name: "Google Artifact Registry",
        challenge: r#"Bearer realm="{registry}/v2/token",service="us-docker.pkg.dev""#,
        upload_location: "/artifacts-uploads/namespaces/p/repositories/r/uploads/{id}",
        ..DISTRIBUTION
    },
    // The challenge and identity tokens: https://github.com/Azure/acr/blob/main/docs/AAD-OAuth.md
    // A Basic challenge that it does not honor: https://github.com/Azure/acr/issues/466
    // Storage that rejects the registry's token: https://github.com/Azure/acr/issues/217
    Profile {
        name: "ACR",
        challenge: r#"Bearer realm="{registry}/oauth2/token",service="contoso.azurecr.io""#,
        token_challenge: Some("Basic"),
        token_field: "access_token",
        has_identity_tokens: true,
        blob_redirect: Some((307, "{other}/storage")),
        ..DISTRIBUTION
    },
    // Both challenges:
    //   https://github.com/goharbor/harbor/blob/main/src/server/middleware/v2auth/auth.go
    //   https://github.com/goharbor/harbor/issues/18856
    // The redirect: https://github.com/goharbor/harbor/issues/18611
    Profile {
        name: "Harbor",
        challenge: r#"Bearer realm="{registry}/service/token",service="harbor-registry""#,
        token_challenge: Some(r#"Basic realm="harbor""#),
        blob_redirect: Some((307, "{other}/storage")),
        ..DISTRIBUTION
    },
    // The challenges were recorded from Gitea 1.25.5. Tokens and uploads:
    //   https://github.com/go-gitea/gitea/blob/main/routers/api/packages/container/container.go
    Profile {
        name: "Gitea",
        challenge: r#"Bearer realm="{registry}/v2/token",service="container_registry""#,
        placeholder_scope: Some("*"),
        names_repository: false,
        token_challenge: Some(r#"Basic realm="Gitea Package API""#),
        scopes: Scopes::Ignored,
        upload_location: "/v2/{name}/blobs/uploads/{id}",
        ..DISTRIBUTION
    },
];
