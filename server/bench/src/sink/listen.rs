//! Accepts HTTP/2 connections, and serves them until the runtime ends.

use axum::Router;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};

/// As a node has them: the bench is to be as fast against the sink as against a node that costs nothing.
const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
const FRAME_BYTES_MAX: u32 = 1024 * 1024;
const SEND_BUFFER_BYTES_MAX: usize = 1024 * 1024;

pub(super) async fn serve(listener: TcpListener, router: Router) {
    // The one client finds a port that is closed when accepting fails, and says so.
    while let Ok((connection, _)) = listener.accept().await {
        tokio::spawn(serve_one(connection, router.clone()));
    }
}

async fn serve_one(connection: TcpStream, router: Router) {
    // Without it small answers are late, and nothing is wrong.
    drop(connection.set_nodelay(true));
    let served = Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), TowerToHyperService::new(router));
    // The client says how its requests ended.
    drop(served.await);
}
