//! The routes of the API. Each is declared here and nowhere else.

use std::sync::LazyLock;

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, Request};
use axum::routing::{self, MethodRouter};
use millrace_api::access::Operation::{self, *};
use millrace_server_service::traffic::{Action, Protocol};

use super::{
    App, access_tokens, account, append, basins, durable, imports, links, locations, metrics, queues, read,
    streams,
};
use crate::web::media::{self, ContentType};

const RECORDS: &str = "/v1/streams/{stream}/records";

type Endpoint = (Method, MethodRouter<App>);

macro_rules! methods {
    ($($name:ident = $method:ident),*) => {$(
        fn $name<T: 'static>(handler: impl Handler<T, App>) -> Endpoint {
            (Method::$method, routing::$name(handler))
        }
    )*};
}

methods!(
    delete = DELETE,
    get = GET,
    head = HEAD,
    patch = PATCH,
    post = POST,
    put = PUT
);

/// A route's operation names its requests in the metrics and logs, and must be allowed before a body is read. The service
/// checks it again, and whatever else the request needs.
///
/// Every path is written in full: `Router::nest` would build and parse a new URI for each request.
#[rustfmt::skip]
fn table() -> Vec<(&'static str, Endpoint, Option<Operation>)> {
    let mut routes = vec![
        ("/v1/basins",                          get(basins::list),               Some(ListBasins)),
        ("/v1/basins",                          post(basins::create),            Some(CreateBasin)),
        ("/v1/basins/{basin}",                  get(basins::config),             Some(GetBasinConfig)),
        ("/v1/basins/{basin}",                  put(basins::ensure),             Some(CreateBasin)),
        ("/v1/basins/{basin}",                  patch(basins::reconfigure),      Some(ReconfigureBasin)),
        ("/v1/basins/{basin}",                  delete(basins::delete),          Some(DeleteBasin)),
        ("/v1/streams",                         get(streams::list),              Some(ListStreams)),
        ("/v1/streams",                         post(streams::create),           Some(CreateStream)),
        ("/v1/streams/{stream}",                get(streams::config),            Some(GetStreamConfig)),
        ("/v1/streams/{stream}",                put(streams::ensure),            Some(CreateStream)),
        ("/v1/streams/{stream}",                patch(streams::reconfigure),     Some(ReconfigureStream)),
        ("/v1/streams/{stream}",                delete(streams::delete),         Some(DeleteStream)),
        (RECORDS,                               get(read::records),              Some(Read)),
        (RECORDS,                               post(append::records),           Some(Append)),
        ("/v1/streams/{stream}/records/tail",   get(read::tail),                 Some(CheckTail)),
        ("/v1/streams/{stream}/read-links",     post(links::create),             Some(Read)),
        ("/v1/streams/{stream}/export",         get(imports::export),            Some(Read)),
        ("/v1/streams/{stream}/watched",        get(streams::watched),           Some(Read)),
        ("/v1/streams/{stream}/claim",           post(queues::claim),             Some(Read)),
        ("/v1/streams/{stream}/ack",             post(queues::ack),               Some(Read)),
        ("/v1/streams/{stream}/extend",          post(queues::extend),            Some(Read)),
        ("/v1/streams/{stream}/fail",            post(queues::fail),              Some(Read)),
        ("/v1/streams/{stream}/seek",            post(queues::seek),              Some(Read)),
        ("/v1/import",                          get(imports::support),           None),
        ("/v1/imports",                         get(imports::list),              Some(ListStreams)),
        ("/v1/basins/{basin}/import",           get(imports::of_basin),          Some(GetBasinConfig)),
        ("/v1/basins/{basin}/import",           put(imports::set_basin),         Some(ReconfigureBasin)),
        ("/v1/streams/{stream}/import",         get(imports::of_stream),         Some(ListStreams)),
        ("/v1/streams/{stream}/import",         put(imports::begin),             Some(CreateStream)),
        ("/v1/streams/{stream}/import",         delete(imports::abandon),        Some(DeleteStream)),
        ("/v1/streams/{stream}/import/skip",    post(imports::skip),             Some(CreateStream)),
        ("/v1/streams/{stream}/import/verified", post(imports::verified),         Some(CreateStream)),
        ("/v1/streams/{stream}/import/end",     post(imports::end),              Some(CreateStream)),
        ("/v1/access-tokens",                   get(access_tokens::list),        Some(ListAccessTokens)),
        ("/v1/access-tokens",                   post(access_tokens::issue),      Some(IssueAccessToken)),
        ("/v1/access-tokens/{id}",              delete(access_tokens::revoke),   Some(RevokeAccessToken)),
        ("/v1/permissions",                     get(access_tokens::permissions), None),
        ("/v1/metrics",                         get(metrics::account),           Some(AccountMetrics)),
        ("/v1/metrics/{basin}",                 get(metrics::basin),             Some(BasinMetrics)),
        ("/v1/metrics/{basin}/{stream}",        get(metrics::stream),            Some(StreamMetrics)),
        ("/v1/locations",                       get(locations::list),            Some(ListLocations)),
        ("/v1/locations/default",               get(locations::default),         Some(GetDefaultLocation)),
        ("/v1/locations/default",               put(locations::set_default),     Some(SetDefaultLocation)),
        ("/v1/account",                         get(account::status),            Some(AccountMetrics)),
        ("/v1/account",                         post(account::change),           None),
        ("/v1/account/peer",                    post(account::peer),             None),
    ];
    for path in ["/v1/stream/{*name}", "/b/{basin}/v1/stream/{*name}"] {
        routes.extend([
            (path, put(durable::serve),    Some(CreateStream)),
            (path, post(durable::serve),   Some(Append)),
            (path, get(durable::serve),    Some(Read)),
            (path, head(durable::serve),   Some(CheckTail)),
            (path, delete(durable::serve), Some(DeleteStream)),
        ]);
    }
    routes
}

pub(super) fn router(app: &App) -> Router {
    table()
        .into_iter()
        .fold(Router::new(), |router, (path, (_, handler), operation)| {
            router.route(
                path,
                handler.with_state(App {
                    operation,
                    ..app.clone()
                }),
            )
        })
}

/// The operation of a request's route, for a request that goes to no handler here.
pub(super) fn operation_of(method: &Method, path: &str) -> Option<Operation> {
    static ROUTES: LazyLock<Vec<(&str, Method, Option<Operation>)>> = LazyLock::new(|| {
        Vec::from_iter(
            table()
                .into_iter()
                .map(|(route, (method, _), operation)| (route, method, operation)),
        )
    });
    // Most requests are appends, which need no search.
    if stream_of_records(path).is_some() && method == Method::POST {
        return Some(Append);
    }
    let find = |method: &Method| {
        ROUTES
            .iter()
            .find(|(route, of_route, _)| of_route == method && has_form(path, route))
    };
    find(method)
        .or_else(|| find(&Method::GET).filter(|_| method == Method::HEAD))?
        .2
}

fn has_form(path: &str, route: &str) -> bool {
    let Some((literal, rest)) = route.split_once('{') else {
        return path == route;
    };
    let (Some(path), Some((name, route))) = (path.strip_prefix(literal), rest.split_once('}')) else {
        return false;
    };
    name.starts_with('*') || has_form(&path[path.find('/').unwrap_or(path.len())..], route)
}

/// The escaped name in a path of the form [`RECORDS`].
pub(super) fn stream_of_records(path: &str) -> Option<&str> {
    let (prefix, rest) = RECORDS.split_once('{')?;
    let (_, suffix) = rest.split_once('}')?;
    let stream = path.strip_prefix(prefix)?.strip_suffix(suffix)?;
    (!stream.contains('/')).then_some(stream)
}

/// The last segment of a request below a queue's path.
fn queue_request<'a>(method: &Method, path: &'a str) -> Option<&'a str> {
    let (_, last) = path.strip_prefix("/v1/streams/")?.split_once('/')?;
    (method == Method::POST && matches!(last, "claim" | "ack" | "extend" | "fail" | "seek")).then_some(last)
}

pub(crate) fn is_claim(method: &Method, path: &str) -> bool {
    queue_request(method, path) == Some("claim")
}

/// The labels of an append, a read or a change of a queue. The listener needs them before routing, to count sessions, and
/// what a starting node refuses. `unary` is the protocol of a request that is not a session.
pub(crate) fn classify<B>(request: &Request<B>, unary: Protocol) -> Option<(Action, Protocol)> {
    // S2's API has neither a `POST` nor a query at the alias.
    let is_alias = || {
        (request.method() == Method::POST || request.uri().query().is_some())
            && durable::alias::is_possible(request)
    };
    if durable::is_route(request.uri().path()) || is_alias() {
        return match *request.method() {
            Method::POST => Some((Action::Unary(Append), unary)),
            Method::GET if durable::asks_for_events(request.uri()) => {
                Some((Action::ReadSession, Protocol::Sse))
            }
            Method::GET => Some((Action::ReadSession, unary)),
            _ => None,
        };
    }
    if stream_of_records(request.uri().path()).is_none() {
        return queue_request(request.method(), request.uri().path()).map(|_| (Action::Queue, unary));
    }
    Some(match *request.method() {
        Method::POST => match media::content_type(request.headers()) {
            ContentType::S2s => (Action::AppendSession, Protocol::S2s),
            _ => (Action::Unary(Append), unary),
        },
        Method::GET | Method::HEAD => match media::read_protocol(request.headers()) {
            media::Protocol::S2s => (Action::ReadSession, Protocol::S2s),
            media::Protocol::EventStream => (Action::ReadSession, Protocol::Sse),
            media::Protocol::Unary(_) => (Action::Unary(Read), unary),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_found_with_its_operation() {
        for (route, (method, _), operation) in table() {
            let path = route.replace("{*name}", "a/b").replace(['{', '}'], "");
            assert_eq!(operation_of(&method, &path), operation, "{method} {path}");
        }
        assert_eq!(operation_of(&Method::HEAD, "/v1/streams/s/records"), Some(Read));
        assert_eq!(operation_of(&Method::GET, "/v1/streams/s/unknown"), None);
    }
}
