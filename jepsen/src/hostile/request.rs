//! Requests as data, and their bytes in HTTP/1.1 and HTTP/2.

use std::io;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::live::edge;

/// A request, independent of the HTTP version.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub method: &'static str,
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    /// The part of the body that is sent at once. It may be shorter than announced.
    pub body: Bytes,
}

impl Request {
    pub fn get(path: impl Into<String>) -> Self {
        Self {
            method: "GET",
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
        }
    }

    /// A POST that announces no length.
    pub fn streamed(path: impl Into<String>, content_type: &str, body: impl Into<Bytes>) -> Self {
        let request = Self {
            method: "POST",
            body: body.into(),
            ..Self::get(path)
        };
        request.header("content-type", content_type)
    }

    /// A POST with a `content-length`.
    pub fn post(path: impl Into<String>, content_type: &str, body: impl Into<Bytes>) -> Self {
        let request = Self::streamed(path, content_type, body);
        let len = request.body.len();
        request.header("content-length", len.to_string())
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn token(self, token: &str) -> Self {
        self.header("authorization", format!("Bearer {token}"))
    }

    /// Keeps the headers, and only the first `len` bytes of the body.
    pub fn truncated(&self, len: usize) -> Self {
        Self {
            body: self.body.slice(..len),
            ..self.clone()
        }
    }

    fn is_chunked(&self) -> bool {
        self.method == "POST" && self.headers.iter().all(|(name, _)| *name != "content-length")
    }

    /// The HTTP/1.1 head, without the empty line that ends it.
    pub fn http1_head(&self) -> Vec<u8> {
        let mut head = format!("{} {} HTTP/1.1\r\nhost: node\r\n", self.method, self.path);
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if self.is_chunked() {
            head.push_str("transfer-encoding: chunked\r\n");
        }
        head.into_bytes()
    }

    /// A piece of the body in HTTP/1.1. An empty piece ends the body.
    pub fn http1_piece(&self, piece: &[u8]) -> Vec<u8> {
        if self.is_chunked() {
            let len = format!("{:x}\r\n", piece.len());
            [len.as_bytes(), piece, b"\r\n".as_slice()].concat()
        } else {
            piece.to_vec()
        }
    }

    /// The head and the body in HTTP/1.1. A chunked body stays open.
    pub fn http1(&self) -> Vec<u8> {
        let mut bytes = self.http1_head();
        bytes.extend(b"\r\n");
        if !self.body.is_empty() {
            bytes.extend(self.http1_piece(&self.body));
        }
        bytes
    }

    /// The whole request in HTTP/1.1, as the last one on its connection.
    pub fn http1_last(&self) -> Vec<u8> {
        let mut bytes = self.clone().header("connection", "close").http1();
        bytes.extend(self.http1_piece(&[]));
        bytes
    }

    /// The head for the `h2` crate.
    pub fn http2(&self) -> io::Result<http::Request<()>> {
        let mut head = http::Request::builder()
            .method(self.method)
            .uri(format!("http://node{}", self.path));
        for (name, value) in &self.headers {
            head = head.header(*name, value.as_str());
        }
        head.body(()).map_err(io::Error::other)
    }

    /// The head as an HPACK block of literals.
    pub fn hpack(&self) -> Vec<u8> {
        let pseudo = [
            (":method", self.method),
            (":scheme", "http"),
            (":authority", "node"),
            (":path", self.path.as_str()),
        ];
        let headers = self.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let mut block = Vec::new();
        for (name, value) in pseudo.into_iter().chain(headers) {
            block.push(0);
            put_literal(name, &mut block);
            put_literal(value, &mut block);
        }
        block
    }

    /// Sends the request on a new HTTP/1.1 connection, and returns the JSON of a successful response.
    pub async fn call(&self, node: SocketAddr) -> anyhow::Result<serde_json::Value> {
        let (status, body) = self.exchange(node).await?;
        ensure!(status.starts_with('2'), "{}: {status} {body}", self.path);
        Ok(serde_json::from_str(&body)?)
    }

    /// Sends the request on a new HTTP/1.1 connection, and returns the status and the body of the response.
    pub async fn exchange(&self, node: SocketAddr) -> anyhow::Result<(String, String)> {
        let mut socket = edge::connect(node).await?;
        socket.write_all(&self.http1_last()).await?;
        let mut response = String::new();
        socket.read_to_string(&mut response).await?;
        let parts = response.split_once("\r\n\r\n");
        let (head, body) = parts.context("the connection was closed without a response")?;
        let status = http1_status(head.as_bytes()).unwrap_or("no status");
        Ok((status.to_owned(), body.to_owned()))
    }
}

/// The status code of the HTTP/1 response that begins with these bytes.
pub(super) fn http1_status(response: &[u8]) -> Option<&str> {
    let code = response.strip_prefix(b"HTTP/1.")?.get(2..5)?;
    std::str::from_utf8(code).ok()
}

/// A string without Huffman coding (RFC 7541, 5.1 and 5.2).
fn put_literal(text: &str, block: &mut Vec<u8>) {
    const PREFIX_MAX: usize = 127;
    block.push(text.len().min(PREFIX_MAX) as u8);
    if let Some(rest) = text.len().checked_sub(PREFIX_MAX) {
        prost::encode_length_delimiter(rest, block).expect("a vector grows");
    }
    block.extend(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_without_a_length_is_chunked() {
        let text = |request: Request| String::from_utf8(request.http1_last()).unwrap();
        let streamed = text(Request::streamed("/", "a/b", "0123456789"));
        assert!(streamed.ends_with("chunked\r\n\r\na\r\n0123456789\r\n0\r\n\r\n"));
        let posted = text(Request::post("/", "a/b", "0123456789"));
        assert!(posted.ends_with("content-length: 10\r\nconnection: close\r\n\r\n0123456789"));
    }

    #[test]
    fn long_literals_have_the_length_prefix_of_hpack() {
        let mut block = Vec::new();
        put_literal(&"x".repeat(127 + 130), &mut block);
        assert_eq!(block[..4], [127, 0x82, 1, b'x']);
    }
}
