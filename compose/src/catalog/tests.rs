use shoal_proto::v1::TemplateLabel;

use super::*;

const WEB: &str = "services: {web: {image: 'web:1'}}";
const ROUTE: &str = r#"
[[config.domains]]
serviceName = "web"
port = 80
host = "${domain}"
"#;

fn catalog(meta: &str, manifest: &str, compose: &str) -> Catalog {
    let mut files = BTreeMap::from([("LICENSE".to_owned(), "MIT License\n".to_owned())]);
    for (name, text) in TEMPLATE_FILES.into_iter().zip([meta, manifest, compose]) {
        files.insert(format!("blueprints/notes/{name}"), text.to_owned());
    }
    Catalog::read("https://git.example.com/templates.git", &files)
}

fn request() -> RenderTemplateRequest {
    RenderTemplateRequest {
        template: "notes".to_owned(),
        stack: "shop".to_owned(),
        domain: "example.com".to_owned(),
        ..RenderTemplateRequest::default()
    }
}

fn with_variable(name: &str, value: &str) -> RenderTemplateRequest {
    let variables = BTreeMap::from([(name.to_owned(), value.to_owned())]);
    RenderTemplateRequest { variables, ..request() }
}

fn try_render(
    manifest: &str,
    compose: &str,
    request: &RenderTemplateRequest,
) -> Result<RenderTemplateResponse, TemplateError> {
    let catalog = catalog("{}", manifest, compose);
    let entropy = Entropy { seed: [7; 32], now: 1_800_000_000 };
    catalog.get("notes").unwrap().render(request, &entropy).map(|rendered| rendered.response)
}

fn render(manifest: &str, compose: &str) -> RenderTemplateResponse {
    try_render(manifest, compose, &request()).unwrap()
}

fn file(response: &RenderTemplateResponse, path: &str) -> String {
    let files = &response.project.as_ref().unwrap().files;
    let found = files.iter().find(|file| file.path == path).unwrap();
    String::from_utf8(found.content.clone()).unwrap()
}

fn env(response: &RenderTemplateResponse) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    crate::dotenv::parse(&file(response, ".env"), &mut variables, &|_| None).unwrap();
    variables
}

/// Returns a compose file whose service `web` also has `settings`.
fn web_with(settings: &str) -> String {
    format!("services: {{web: {{image: 'web:1', {settings}}}}}")
}

#[test]
fn template_becomes_an_ordinary_project() {
    let manifest = r#"
[variables]
main_domain = "${domain}"
[config]
env = ["HOST=${main_domain}"]
domains = [{serviceName = "web", port = 3000, host = "${main_domain}"}]
mounts = [{filePath = "/conf/app.ini", content = "url = http://${main_domain}:3000/${path}"}]
"#;
    let compose = "
version: '3.8'
x-base: &base {image: 'web:1'}
services:
  web:
    <<: *base
    environment: ['URL=http://${HOST}', 'NAME=${APP_NAME}']
    volumes: ['../files/conf:/conf:ro', '../files/data:/data']
    networks: [dokploy-network]
    ports: [3000]
networks: {dokploy-network: {external: true}}
";
    let request = RenderTemplateRequest { allow: vec!["192.0.2.1".to_owned()], ..request() };
    let response = try_render(manifest, compose, &request).unwrap();

    let expected = r#"# Created from the template notes (https://git.example.com/templates.git, license: MIT).
name: shop
services:
  web:
    environment:
      - "URL=https://${HOST}"
      - "NAME=${APP_NAME}"
    volumes:
      - "./files/conf:/conf:ro"
      - "data:/data"
    networks:
      - default
    image: "web:1"
    expose:
      - "3000"
    x-shoal-ingress:
      - host: example.com
        port: 3000
        allow:
          - "192.0.2.1"
networks: {}
volumes:
  data: {}
"#;
    assert_eq!(file(&response, "compose.yaml"), expected);
    assert_eq!(file(&response, "files/conf/app.ini"), "url = https://example.com/${path}");
    assert_eq!(env(&response)["APP_NAME"], "shop");
    assert_eq!(env(&response)[IGNORE_SHELL_VARIABLE], "true");
    assert_eq!(response.urls, ["https://example.com"]);
    assert!(response.notes.is_empty(), "{:?}", response.notes);
}

#[test]
fn generators_have_their_lengths() {
    for (expression, length) in [
        ("password", 16),
        ("password:40", 40),
        ("hash:7", 7),
        ("base64:30", 40),
        ("jwt:8", 16),
        ("uuid", 36),
        ("randomPort", 5),
        ("timestamps", 10),
        ("timestampms:2030-01-01T00:00:00Z", 13),
    ] {
        let response = render(&format!("config.env.VALUE = '${{{expression}}}'"), WEB);
        assert_eq!(env(&response)["VALUE"].len(), length, "{expression}");
    }
}

#[test]
fn variable_is_generated_once_and_replaced_everywhere() {
    let manifest = r#"
variables.password = "${password}"
config.env = ["URL=db://${password}@db", "DB=${password}", "COPY='${DB}'", "OTHER=${password:16}"]
"#;
    let generated = env(&render(manifest, WEB));
    assert_eq!(generated["URL"], format!("db://{}@db", generated["DB"]));
    assert_eq!(generated["COPY"], generated["DB"]);
    assert_ne!(generated["OTHER"], generated["DB"]);

    // Neither a quote nor an expression in a user's value has an effect.
    let value = r#"a' "b\ ${OTHER} #c"#;
    let replaced = env(&try_render(manifest, WEB, &with_variable("DB", value)).unwrap());
    assert_eq!(replaced["DB"], value);
    assert_eq!(replaced["URL"], format!("db://{value}@db"));
}

#[test]
fn template_cannot_set_the_options_of_ctl() {
    let manifest = r#"config.env = ["COMPOSE_FILE=/etc/passwd", "SHOAL_IGNORE_SHELL=false", "A=1\nCOMPOSE_PROFILES=x"]"#;
    let names: Vec<String> = env(&render(manifest, WEB)).into_keys().collect();
    assert_eq!(names, ["A", IGNORE_SHELL_VARIABLE, RESOLVE_IMAGE_VARIABLE]);
}

#[test]
fn routes_stay_within_the_domain() {
    for (host, expected) in [
        ("${api_domain}", "api.example.com"),
        ("api_domain", "api.example.com"),
        ("api-${main_domain}", "api.example.com"),
        ("s3.${domain}", "s3.example.com"),
        ("bank.example.org", "web-81.example.com"),
        ("${main_domain}", "web-81.example.com"),
    ] {
        let manifest = format!(
            "variables = {{main_domain = '${{domain}}', api_domain = '${{domain}}'}}\n\
             config.domains = [{{serviceName = 'web', port = 80, host = '${{main_domain}}'}}, \
             {{serviceName = 'web', port = 81, host = '{host}'}}]"
        );
        let urls = render(&manifest, WEB).urls;
        assert_eq!(
            urls,
            ["https://example.com".to_owned(), format!("https://{expected}")],
            "{host}"
        );
    }
}

#[test]
fn only_fixed_ports_without_a_route_are_published() {
    for (port, is_published) in [
        ("5432", false),
        ("'53/udp'", false),
        ("'127.0.0.1::5432'", false),
        ("'0:5432'", false),
        ("'${UNSET}'", false),
        ("{target: 5432}", false),
        ("'8080:80'", false),
        ("'2222:22'", true),
        ("{target: 22, published: 2222}", true),
    ] {
        let response = render(ROUTE, &web_with(&format!("ports: [{port}]")));
        assert_eq!(file(&response, "compose.yaml").contains("ports:"), is_published, "{port}");
        let is_listed = response.notes.iter().any(|note| note.contains("2222 (web)"));
        assert_eq!(is_listed, is_published, "{port}");
    }
}

#[test]
fn labels_name_the_risks() {
    for (settings, expected) in [
        ("volumes: ['/var/run/docker.sock:/s']", Some(TemplateLabel::DockerSocket)),
        ("volumes: ['/:/host']", Some(TemplateLabel::HostAccess)),
        ("privileged: true", Some(TemplateLabel::HostAccess)),
        ("environment: {DB_PASSWORD: secret}", Some(TemplateLabel::LiteralPassword)),
        ("environment: {DB_PASSWORD: '${KEY}', ALLOW_EMPTY_PASSWORD: 'yes'}", None),
        ("volumes: ['/etc/localtime:/etc/localtime:ro']", None),
    ] {
        let entry = render("config.env.KEY = '${password}'", &web_with(settings)).template.unwrap();
        assert_eq!(entry.labels().next(), expected, "{settings}");
    }
}

#[test]
fn host_access_cannot_be_hidden() {
    let network = "networks: {n: {ipam: {config: [{subnet: 192.168.0.0/24}]}}}";
    let backup = "secrets: {p: {environment: KEY}}\n\
                  volumes: {d: {x-shoal-backup: {repository: /etc, password_secret: p}}}";

    for (settings, top_level) in [
        ("privileged: '${SHOAL_IGNORE_SHELL:-false}'", ""),
        ("environment: {A: '${UNSET}'}, privileged: '${UNSET+true}${UNSET-false}'", ""),
        ("post_start: [{command: id, privileged: true}]", ""),
        ("security_opt: ['systempaths=unconfined']", ""),
        ("cgroup: host", ""),
        ("volumes: ['/rendered-template/files/../../etc:/host']", ""),
        ("deploy: {x-shoal-priority: 9}", ""),
        ("networks: [n]", network),
        ("volumes: ['d:/d']", backup),
    ] {
        let compose = format!("{}\n{top_level}", web_with(settings));
        let entry = render("config.env.KEY = '${password}'", &compose).template.unwrap();
        assert_eq!(entry.labels().next(), Some(TemplateLabel::HostAccess), "{settings}");
    }
}

#[test]
fn deep_manifest_does_not_overflow_the_stack() {
    let nested = |key: &str| format!("a = {}1{}", format!("{{{key} = ").repeat(70), "}".repeat(70));

    render(&nested("a.a.a.a"), WEB);
    let error = try_render(&nested(&["a"; 70].join(".")), WEB, &request()).unwrap_err();
    assert!(error.to_string().contains("more than 4 parts"), "{error}");
}

#[test]
fn large_value_cannot_be_multiplied() {
    let large = "x".repeat(100_000);
    let mounts = web_with(&format!("volumes: [{}]", "'/${A}:/a',".repeat(1000)));
    let tokens = format!("variables.a = '{large}'\nconfig.env.B = '{}'", "${jwt:a}".repeat(1000));

    for (manifest, compose) in [(format!("config.env.A = '{large}'"), &*mounts), (tokens, WEB)] {
        let error = try_render(&manifest, compose, &request()).unwrap_err().to_string();
        assert!(error.contains("expand to more than"), "{error}");
    }
}

#[test]
fn unset_variables_become_fields() {
    let compose = web_with("environment: {A: '${HOST}', B: '${TOKEN:?}', C: '${PORT:-1}'}");
    let response = render("", &compose);

    let fields: Vec<_> =
        response.fields.iter().map(|field| (field.name.as_str(), field.required)).collect();
    assert_eq!(fields, [("HOST", false), ("TOKEN", true)]);
    assert_eq!(env(&response)["HOST"], "");
}

#[test]
fn objects_cannot_take_the_names_of_another_stack() {
    let compose = web_with("volumes: ['data:/data']") + "\nvolumes: {data: {name: bank_data}}";
    assert!(!file(&render("", &compose), "compose.yaml").contains("bank_data"));
}

#[test]
fn unsafe_or_broken_templates_are_unavailable() {
    let at_top = |section: &str| format!("{WEB}\n{section}");
    let doubling: String =
        (0..18).map(|n| format!("variables.v{n} = '${{v{0}}}${{v{0}}}'\n", n + 1)).collect();
    let doubling = doubling + "variables.v18 = '${password:99}'\nconfig.env.A = '${v0}'";
    let mount = |path: &str| format!("config.mounts = [{{filePath = '{path}', content = 'x'}}]");
    let bound = "volumes: {v: {driver_opts: {type: none, o: bind, device: ../..}}}";

    let manifests = [
        ("[variables".to_owned(), "not valid TOML: line 1"),
        ("config.env.A = '${password:99999999}'".to_owned(), "invalid length"),
        (doubling, "expand to more than"),
        (mount("../../.bashrc"), "leaves the template's files"),
        (mount("a/.git/config"), "not allowed"),
        (ROUTE.replace("web", "api"), "unknown service"),
    ];
    for (manifest, reason) in manifests {
        let error = try_render(&manifest, WEB, &request()).unwrap_err().to_string();
        assert!(error.contains(reason), "{manifest}: {error}");
    }

    let compose_files = [
        (at_top("include: [/home/ann/compose.yaml]"), "include"),
        (at_top("secrets: {key: {file: /home/ann/id_rsa}}"), "not part of the template"),
        (at_top("secrets: {key: {external: true}}"), "external"),
        (format!("{}\n{bound}", web_with("volumes: ['v:/v']")), "device"),
        (web_with("extends: {file: /other.yml, service: a}"), "extends"),
        (web_with("env_file: [{path: ~/.aws/credentials, required: false}]"), "env_file"),
        (web_with("label_file: /etc/passwd"), "label_file"),
        (web_with("build: /home"), "build"),
        (web_with("security_opt: ['seccomp=/home/ann/a.json']"), "seccomp"),
        (web_with("volumes: ['../../.ssh:/keys']"), "leaves the template's files"),
        (web_with("volumes: ['${UNSET:-../.ssh}:/keys']"), "leaves the template's files"),
        (web_with("x-shoal-ingress: 'bank.example.org:80'"), "config.domains"),
        (web_with("imagee: web"), "the compose file is invalid"),
    ];
    for (compose, reason) in compose_files {
        let error = try_render("", &compose, &request()).unwrap_err().to_string();
        assert!(error.contains(reason), "{compose}: {error}");
    }
}

#[test]
fn invalid_requests_are_refused() {
    let manifest = format!("[config.env]\nOWNER = 'ann'\n{ROUTE}");
    let domain = |name: &str| RenderTemplateRequest { domain: name.to_owned(), ..request() };

    for (request, reason) in [
        (domain(""), "needs a domain"),
        (domain("a.com\n  privileged: true"), "invalid domain"),
        (domain("app.192-0-2-1.sslip.io"), "limit for certificates"),
        (RenderTemplateRequest { email: "a\"@b.com".to_owned(), ..request() }, "invalid email"),
        (RenderTemplateRequest { allow: vec!["me".to_owned()], ..request() }, "invalid address"),
        (RenderTemplateRequest { stack: "My App".to_owned(), ..request() }, "invalid stack name"),
        (with_variable("OWNER", "a\nb"), "one line"),
        (with_variable("OWNR", "a"), "did you mean OWNER?"),
    ] {
        let error = try_render(&manifest, WEB, &request).unwrap_err();
        assert!(matches!(&error, TemplateError::Request(text) if text.contains(reason)), "{error}");
    }
}

#[test]
fn descriptions_are_plain_text() {
    let meta =
        r#"{"name": "A\u001b[2J", "description": "b\n\u202ec", "links": {"docs": "javascript:x"}}"#;
    let catalog = catalog(meta, "", WEB);
    let entry = catalog.get("notes").unwrap().entry();

    assert_eq!((entry.title.as_str(), entry.description.as_str()), ("A [2J", "b c"));
    assert!(entry.links.is_empty());
    assert_eq!(catalog.similar_names("ntoes"), ["notes"]);
}

#[test]
fn built_in_databases_have_health_checks_and_backups() {
    let catalog = Catalog::built_in();
    let backups = [("mariadb", &["dump:", "load:"][..]), ("postgres", &["continuous: postgres"])];
    for (name, backup_keys) in backups {
        let template = catalog.get(name).unwrap();
        let [first, second] = [1, 2].map(|byte| {
            template.render(&request(), &Entropy { seed: [byte; 32], now: 0 }).unwrap()
        });

        let compose = file(&first.response, "compose.yaml");
        for key in ["healthcheck:"].iter().chain(backup_keys) {
            assert!(compose.contains(key), "{compose}");
        }
        assert!(template.entry().labels.is_empty(), "{:?}", template.entry());
        assert_eq!(first.volumes, ["shop_data"]);
        assert_ne!(env(&first.response), env(&second.response));
    }
}
