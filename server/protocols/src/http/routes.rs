//! The routes of the API, and the class of a request. Each route is declared here and nowhere else.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, Request};
use axum::routing::{self, MethodRouter};
use millrace_api::access::Operation::{self, *};

use super::{
    App, access_tokens, account, append, basins, durable, imports, links, locations, metrics, queues, read,
    streams,
};
use crate::class::{Framing, Kind, RequestClass, Scope};
use crate::web::media::{self, ContentType, Protocol};

const DURABLE: &str = "/v1/stream/{*name}";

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

/// How a route's requests get their kind and framing.
#[derive(Clone, Copy)]
enum Style {
    /// A read if its method is safe.
    Plain,
    Fixed(Kind),
    /// Its content type can make it a session.
    Appends,
    /// Its headers choose among S2S, server-sent events and one reply.
    Reads,
    /// Its query chooses among a catch-up read, a long poll and server-sent events.
    DurableReads,
}

/// Every path is written in full: `Router::nest` would build and parse a new URI for each request.
#[rustfmt::skip]
fn table() -> Vec<(&'static str, Endpoint, Option<Operation>, Style)> {
    use Style::*;
    let mut routes = vec![
        ("/v1/basins",                           get(basins::list),               Some(ListBasins),         Plain),
        ("/v1/basins",                           post(basins::create),            Some(CreateBasin),        Plain),
        ("/v1/basins/{basin}",                   get(basins::config),             Some(GetBasinConfig),     Plain),
        ("/v1/basins/{basin}",                   put(basins::ensure),             Some(CreateBasin),        Plain),
        ("/v1/basins/{basin}",                   patch(basins::reconfigure),      Some(ReconfigureBasin),   Plain),
        ("/v1/basins/{basin}",                   delete(basins::delete),          Some(DeleteBasin),        Plain),
        ("/v1/streams",                          get(streams::list),              Some(ListStreams),        Plain),
        ("/v1/streams",                          post(streams::create),           Some(CreateStream),       Plain),
        ("/v1/streams/{stream}",                 get(streams::config),            Some(GetStreamConfig),    Plain),
        ("/v1/streams/{stream}",                 put(streams::ensure),            Some(CreateStream),       Plain),
        ("/v1/streams/{stream}",                 patch(streams::reconfigure),     Some(ReconfigureStream),  Plain),
        ("/v1/streams/{stream}",                 delete(streams::delete),         Some(DeleteStream),       Plain),
        ("/v1/streams/{stream}/records",         get(read::records),              Some(Read),               Reads),
        ("/v1/streams/{stream}/records",         post(append::records),           Some(Append),             Appends),
        ("/v1/streams/{stream}/records/tail",    get(read::tail),                 Some(CheckTail),          Plain),
        ("/v1/streams/{stream}/read-links",      post(links::create),             Some(Read),               Plain),
        ("/v1/streams/{stream}/export",          get(imports::export),            Some(Read),               Plain),
        ("/v1/streams/{stream}/watched",         get(streams::watched),           Some(Read),               Plain),
        ("/v1/streams/{stream}/claim",           post(queues::claim),             Some(Read),               Fixed(Kind::Claim)),
        ("/v1/streams/{stream}/ack",             post(queues::ack),               Some(Read),               Fixed(Kind::QueueChange)),
        ("/v1/streams/{stream}/extend",          post(queues::extend),            Some(Read),               Fixed(Kind::QueueChange)),
        ("/v1/streams/{stream}/fail",            post(queues::fail),              Some(Read),               Fixed(Kind::QueueChange)),
        ("/v1/streams/{stream}/seek",            post(queues::seek),              Some(Read),               Fixed(Kind::QueueChange)),
        ("/v1/import",                           get(imports::support),           None,                     Plain),
        ("/v1/imports",                          get(imports::list),              Some(ListStreams),        Plain),
        ("/v1/basins/{basin}/import",            get(imports::of_basin),          Some(GetBasinConfig),     Plain),
        ("/v1/basins/{basin}/import",            put(imports::set_basin),         Some(ReconfigureBasin),   Plain),
        ("/v1/streams/{stream}/import",          get(imports::of_stream),         Some(ListStreams),        Plain),
        ("/v1/streams/{stream}/import",          put(imports::begin),             Some(CreateStream),       Plain),
        ("/v1/streams/{stream}/import",          delete(imports::abandon),        Some(DeleteStream),       Plain),
        ("/v1/streams/{stream}/import/skip",     post(imports::skip),             Some(CreateStream),       Plain),
        ("/v1/streams/{stream}/import/verified", post(imports::verified),         Some(CreateStream),       Plain),
        ("/v1/streams/{stream}/import/end",      post(imports::end),              Some(CreateStream),       Plain),
        ("/v1/access-tokens",                    get(access_tokens::list),        Some(ListAccessTokens),   Plain),
        ("/v1/access-tokens",                    post(access_tokens::issue),      Some(IssueAccessToken),   Plain),
        ("/v1/access-tokens/{id}",               delete(access_tokens::revoke),   Some(RevokeAccessToken),  Plain),
        ("/v1/permissions",                      get(access_tokens::permissions), None,                     Plain),
        ("/v1/metrics",                          get(metrics::account),           Some(AccountMetrics),     Plain),
        ("/v1/metrics/{basin}",                  get(metrics::basin),             Some(BasinMetrics),       Plain),
        ("/v1/metrics/{basin}/{stream}",         get(metrics::stream),            Some(StreamMetrics),      Plain),
        ("/v1/locations",                        get(locations::list),            Some(ListLocations),      Plain),
        ("/v1/locations/default",                get(locations::default),         Some(GetDefaultLocation), Plain),
        ("/v1/locations/default",                put(locations::set_default),     Some(SetDefaultLocation), Plain),
        ("/v1/account",                          get(account::status),            Some(AccountMetrics),     Plain),
        ("/v1/account",                          post(account::change),           None,                     Plain),
        ("/v1/account/peer",                     post(account::peer),             None,                     Fixed(Kind::Probe)),
    ];
    for path in [DURABLE, "/b/{basin}/v1/stream/{*name}"] {
        routes.extend([
            (path, put(durable::serve),    Some(CreateStream), Plain),
            (path, post(durable::serve),   Some(Append),       Fixed(Kind::Append)),
            (path, get(durable::serve),    Some(Read),         DurableReads),
            (path, head(durable::serve),   Some(CheckTail),    Plain),
            (path, delete(durable::serve), Some(DeleteStream), Plain),
        ]);
    }
    routes
}

pub(super) fn router(app: &App) -> Router {
    table()
        .into_iter()
        .fold(Router::new(), |router, (path, (_, handler), operation, _)| {
            router.route(
                path,
                handler.with_state(App {
                    operation,
                    ..app.clone()
                }),
            )
        })
}

/// The class of a request that has just arrived.
pub(crate) fn classify<B>(request: &Request<B>) -> RequestClass {
    let path = request.uri().path();
    if !durable::alias::is_possible(request) {
        return classify_at(path, request);
    }
    // S2's API has neither a `POST` nor a query there. Other requests get their operation once they are routed.
    let class = if request.method() == Method::POST || request.uri().query().is_some() {
        classify_at(DURABLE, request)
    } else {
        classify_at("", request)
    };
    RequestClass {
        scope: Scope::Alias,
        ..class
    }
}

/// The class of the request if it had this path.
pub(super) fn classify_at<B>(path: &str, request: &Request<B>) -> RequestClass {
    type Row = (Method, Option<Operation>, Scope, Style);
    static ROUTES: LazyLock<matchit::Router<Vec<Row>>> = LazyLock::new(|| {
        let mut rows = BTreeMap::<_, Vec<Row>>::new();
        for (route, (method, _), operation, style) in table() {
            let scope = scope(&method, route);
            rows.entry(route)
                .or_default()
                .push((method, operation, scope, style));
        }
        let mut routes = matchit::Router::new();
        for (route, rows) in rows {
            routes
                .insert(route, rows)
                .expect("the router accepts the same routes");
        }
        routes
    });
    let (method, headers) = (request.method(), request.headers());
    let rows = ROUTES.at(path).map_or(&[][..], |it| it.value);
    let find = |method: &Method| rows.iter().find(|row| row.0 == method);
    let row = match find(method) {
        None if method == Method::HEAD => find(&Method::GET),
        row => row,
    };
    let (operation, scope, style) = row.map_or_else(
        || (None, scope(method, path), Style::Plain),
        |it| (it.1, it.2, it.3),
    );
    let (kind, framing) = match style {
        Style::Plain if matches!(*method, Method::GET | Method::HEAD) => (Kind::Read, None),
        Style::Plain => (Kind::Other, None),
        Style::Fixed(kind) => (kind, None),
        Style::Appends => match media::content_type(headers) {
            ContentType::S2s => (Kind::AppendSession, Some(Framing::S2s)),
            _ => (Kind::Append, None),
        },
        Style::Reads => match media::read_protocol(headers) {
            Protocol::Unary(_) => (Kind::Read, None),
            _ if method == Method::HEAD => (Kind::Follow, None),
            Protocol::S2s => (Kind::Follow, Some(Framing::S2s)),
            Protocol::EventStream => (Kind::Follow, Some(Framing::Events)),
        },
        Style::DurableReads => {
            let (kind, framing) = durable::classify_read(request.uri());
            (kind, Some(framing))
        }
    };
    RequestClass {
        operation,
        scope,
        kind,
        framing,
    }
}

/// The scope follows from the start of the path, so that a route which only a later release knows is forwarded too.
fn scope(method: &Method, path: &str) -> Scope {
    if durable::split_path(path).is_some() {
        return Scope::Durable;
    }
    let Some(mut segments) = path.strip_prefix("/v1/").map(|it| it.split('/')) else {
        return Scope::ThisCluster;
    };
    match (segments.next(), segments.next(), segments.next()) {
        (Some("account" | "cell"), ..) => Scope::ThisCluster,
        (Some("streams" | "imports"), ..) => Scope::BasinInHeader,
        // Any node can direct a creation.
        (Some("basins"), _, None) if matches!(*method, Method::POST | Method::PUT) => Scope::Anywhere,
        (Some("basins" | "metrics"), Some(_), _) => Scope::BasinInPath,
        (Some("basins" | "access-tokens" | "locations"), ..) => Scope::Home,
        _ => Scope::Anywhere,
    }
}

/// The escaped name in the path of a stream's records.
pub(super) fn stream_of_records(path: &str) -> Option<&str> {
    let (stream, rest) = path.strip_prefix("/v1/streams/")?.split_once('/')?;
    (rest == "records").then_some(stream)
}

#[cfg(test)]
mod tests {
    use millrace_server_service::clusters::PEER_PATH;

    use super::*;

    fn class_of(method: &str, uri: &str, headers: &[(&str, &str)]) -> RequestClass {
        let request = Request::builder().method(method).uri(uri);
        let request = headers
            .iter()
            .fold(request, |it, (name, value)| it.header(*name, *value));
        classify(&request.body(()).unwrap())
    }

    #[test]
    fn every_route_is_found_with_its_operation() {
        let basin = [("s2-basin", "b")];
        for (route, (method, _), operation, _) in table() {
            let path = route.replace("{*name}", "a/b").replace(['{', '}'], "");
            assert_eq!(
                class_of(method.as_str(), &path, &basin).operation,
                operation,
                "{method} {path}"
            );
        }
        assert_eq!(
            class_of("HEAD", "/v1/streams/s/records", &[]).operation,
            Some(Read)
        );
        assert_eq!(class_of("GET", "/v1/streams/s/unknown", &[]).operation, None);
    }

    #[test]
    #[rustfmt::skip]
    fn the_head_decides_the_scope_the_kind_and_the_framing() {
        use {Framing::*, Scope::*};
        let (s2s, events) = (&[("content-type", media::S2S)][..], &[("accept", media::EVENT_STREAM)][..]);
        let records = "/v1/streams/s/records";
        for (method, uri, headers, expected) in [
            ("POST",    records,                            &[][..], (BasinInHeader, Kind::Append,        None)),
            ("POST",    records,                            s2s,     (BasinInHeader, Kind::AppendSession, Some(S2s))),
            ("GET",     records,                            &[],     (BasinInHeader, Kind::Read,          None)),
            ("GET",     records,                            s2s,     (BasinInHeader, Kind::Follow,        Some(S2s))),
            ("HEAD",    records,                            s2s,     (BasinInHeader, Kind::Follow,        None)),
            ("GET",     records,                            events,  (BasinInHeader, Kind::Follow,        Some(Events))),
            ("POST",    "/v1/streams/q/claim",              &[],     (BasinInHeader, Kind::Claim,         None)),
            ("POST",    "/v1/streams/q/ack",                &[],     (BasinInHeader, Kind::QueueChange,   None)),
            ("POST",    "/v1/streams/s/unknown",            s2s,     (BasinInHeader, Kind::Other,         None)),
            ("GET",     "/v1/basins",                       events,  (Home,          Kind::Read,          None)),
            ("PUT",     "/v1/basins/b",                     &[],     (Anywhere,      Kind::Other,         None)),
            ("PUT",     "/v1/basins/b/import",              &[],     (BasinInPath,   Kind::Other,         None)),
            ("POST",    PEER_PATH,                          &[],     (ThisCluster,   Kind::Probe,         None)),
            ("POST",    "/b/b/v1/stream/a/claim",           s2s,     (Durable,       Kind::Append,        None)),
            ("GET",     "/v1/stream/s",                     events,  (Durable,       Kind::Read,          Some(Content))),
            ("GET",     "/v1/stream/s?live=long-poll",      &[],     (Durable,       Kind::Follow,        Some(Content))),
            ("GET",     "/v1/stream/s?live=sse",            &[],     (Durable,       Kind::Follow,        Some(DurableEvents))),
            ("GET",     "/streams/s?live=sse",              &[],     (Alias,         Kind::Follow,        Some(DurableEvents))),
            ("DELETE",  "/v1/streams/s",                    &[],     (Alias,         Kind::Other,         None)),
        ] {
            let class = class_of(method, uri, headers);
            assert_eq!((class.scope, class.kind, class.framing), expected, "{method} {uri} {headers:?}");
        }
    }
}
