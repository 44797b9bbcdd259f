//! The operations, RPCs and routes that the server has, which the table must cover.

use std::collections::BTreeSet;
use std::path::Path;

use millrace_api::grpc::FILE_DESCRIPTOR_SET;
use millrace_testkit::http_client;
use prost::Message;
use prost_types::FileDescriptorSet;
use reqwest::Method;

/// The path of every declared RPC.
fn rpcs() -> Vec<String> {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
    let mut paths = Vec::new();
    for file in files {
        for service in &file.service {
            let path = |method| format!("/{}.{}/{method}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    paths
}

/// The literal paths in the source. A router cannot list its routes.
fn paths_in(source: &Path, paths: &mut BTreeSet<String>) {
    if source.is_dir() {
        for entry in source.read_dir().unwrap() {
            paths_in(&entry.unwrap().path(), paths);
        }
    } else if !source.ends_with("tests.rs") {
        let text = std::fs::read_to_string(source).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let literals = product
            .split("\"/")
            .skip(1)
            .filter_map(|rest| rest.split('"').next());
        let is_route = |path: &&str| {
            !path.starts_with('{') && !path.contains('.') && !path.ends_with('/') && !path.is_empty()
        };
        paths.extend(literals.filter(is_route).map(|path| format!("/{path}")));
    }
}

/// `METHOD /path` of every RPC and HTTP route. The node at `url` says which methods a path has.
async fn endpoints(url: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    paths_in(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/src"),
        &mut paths,
    );
    // The same handlers as below `/b/{basin}`.
    paths.remove("/v1/stream/{*name}");
    let mut endpoints: BTreeSet<_> = rpcs().iter().map(|path| format!("POST {path}")).collect();
    let client = http_client::new();
    // Elsewhere, `HEAD` is answered by the handler of `GET`.
    endpoints.insert("HEAD /b/{basin}/v1/stream/{*name}".into());
    for path in paths {
        for method in [
            Method::GET,
            Method::POST,
            Method::PUT,
            Method::PATCH,
            Method::DELETE,
        ] {
            let reply = client
                .request(method.clone(), format!("{url}{path}"))
                .send()
                .await;
            if reply.unwrap().status() != 405 {
                endpoints.insert(format!("{method} {path}"));
            }
        }
    }
    endpoints
}

fn is_match(endpoint: &str, request: &str) -> bool {
    let (pattern, actual) = (endpoint.split('/'), request.split('/'));
    pattern.clone().count() == actual.clone().count()
        && pattern
            .zip(actual)
            .all(|(pattern, actual)| pattern == actual || pattern.starts_with('{'))
}

/// The endpoints that no request went to, and the requests to endpoints that were not found.
pub async fn gaps(url: &str, requests: &BTreeSet<String>) -> Vec<String> {
    let endpoints = endpoints(url).await;
    let untested = endpoints
        .iter()
        .filter(|it| !requests.iter().any(|request| is_match(it, request)));
    let unknown = requests
        .iter()
        .filter(|it| !endpoints.iter().any(|endpoint| is_match(endpoint, it)));
    let untested = untested.map(|it| format!("{it} has no row"));
    untested
        .chain(unknown.map(|it| format!("no route was found for {it}")))
        .collect()
}
