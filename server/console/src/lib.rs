//! Serves the web console: static files that call the HTTP API with their user's token.
//!
//! The source in `web/` is what browsers run. There is no build step, so building the server needs no Node.js.

mod assets;
#[cfg(test)]
mod tests;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use self::assets::ASSETS;

/// Allows nothing inline and nothing from other origins. Trusted Types make any assignment of HTML throw.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The routes below `/console`, and `/dashboard`, where `s2 lite` has its web interface.
pub fn router(enabled: bool) -> Router {
    let (file, redirect) = if enabled {
        (get(file), get(redirect))
    } else {
        (get(disabled), get(disabled))
    };
    let files = Router::new()
        .route("/console/", file.clone())
        .route("/console/{*file}", file);
    ["/console", "/dashboard", "/dashboard/", "/dashboard/{*page}"]
        .into_iter()
        .fold(files, |router, path| router.route(path, redirect.clone()))
}

async fn disabled() -> impl IntoResponse {
    let text = "The console is disabled on this node. Start it with --console, or set console = true.\n";
    (StatusCode::NOT_FOUND, [(header::CACHE_CONTROL, "no-store")], text)
}

/// Relative, so that it also works behind a proxy that adds a path prefix.
async fn redirect(uri: Uri) -> Redirect {
    let depth = uri.path().matches('/').count() - 1;
    Redirect::temporary(&format!("{}console/", "../".repeat(depth)))
}

async fn file(uri: Uri, request: HeaderMap) -> Response {
    let path = uri
        .path()
        .strip_prefix("/console/")
        .filter(|path| !path.is_empty());
    let Some(asset) = ASSETS.get(path.unwrap_or("index.html")) else {
        return (
            StatusCode::NOT_FOUND,
            "No such file. The console is at /console/.\n",
        )
            .into_response();
    };
    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Revalidated on every load, so that an upgrade shows at once.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, asset.etag.as_str()),
        (header::VARY, "accept-encoding"),
    ];
    if lists(&request, header::IF_NONE_MATCH, &asset.etag) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else if lists(&request, header::ACCEPT_ENCODING, "gzip") {
        (headers, [(header::CONTENT_ENCODING, "gzip")], asset.gzip.clone()).into_response()
    } else {
        (headers, asset.plain.clone()).into_response()
    }
}

/// Whether a comma-separated header has exactly this item.
fn lists(headers: &HeaderMap, name: HeaderName, item: &str) -> bool {
    let values = headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|listed| listed.trim() == item)
}
