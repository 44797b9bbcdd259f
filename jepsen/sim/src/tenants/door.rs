//! Requests to one node, without a library that hides what it answers.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::network::Wires;

/// The default wait for an answer.
const PATIENCE: Duration = Duration::from_secs(3);

pub struct Door {
    wires: Wires,
    address: String,
    patience: Duration,
}

#[derive(Default)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

impl Door {
    pub fn new(wires: Wires, address: String) -> Self {
        Self {
            wires,
            address,
            patience: PATIENCE,
        }
    }

    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// # Errors
    /// No answer, or none in time: what became of the request is not known.
    pub async fn ask(&self, token: &str, request: &str, body: &str) -> io::Result<Answer> {
        self.ask_with(token, request, "", body).await
    }

    /// The same with more header lines, each ending in CRLF.
    ///
    /// # Errors
    /// As for [`Door::ask`].
    pub async fn ask_with(
        &self,
        token: &str,
        request: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<Answer> {
        timeout(self.patience, self.answer(token, request, headers, body)).await?
    }

    async fn answer(&self, token: &str, request: &str, headers: &str, body: &str) -> io::Result<Answer> {
        let mut connection = self.wires.connect(&self.address).await?;
        // The end of the connection is that of the answer.
        let asked = format!(
            "{request} HTTP/1.0\r\nhost: node\r\nauthorization: Bearer {token}\r\n{headers}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        connection.write_all(asked.as_bytes()).await?;
        let mut answer = Vec::new();
        connection.read_to_end(&mut answer).await?;
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer
            .split_once("\r\n\r\n")
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok(Answer {
            status: status.ok_or(io::ErrorKind::InvalidData)?,
            body: body.to_owned(),
        })
    }
}
