//! What a machine does while it has no process: it forwards each new connection to the process that last began to serve.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_server_base::env::{BoxedIo, Network};
use tokio::io::{copy, split};
use tokio::time::timeout;

use crate::cluster::{HTTP_PORT, host};
use crate::network::Wires;

const CONNECTS_WITHIN: Duration = Duration::from_secs(1);

/// The machine that connections go to. Clones share it.
#[derive(Clone, Default)]
pub struct Balancer(Rc<Cell<Option<u64>>>);

impl Balancer {
    /// A process has begun to serve on this machine.
    pub fn point_at(&self, machine: u64) {
        self.0.set(Some(machine));
    }

    /// Forwards the connections that come to `machine`, for ever.
    ///
    /// # Errors
    /// If it cannot listen.
    pub async fn run(&self, machine: u64, wires: &Wires) -> io::Result<()> {
        // Its process has ended, and no connection may go round in a circle.
        if self.0.get() == Some(machine) {
            self.0.set(None);
        }
        let listener = wires.listen(SocketAddr::from(([0, 0, 0, 0], HTTP_PORT))).await?;
        loop {
            let (client, _) = listener.accept().await?;
            if let Some(target) = self.0.get() {
                tokio::spawn(forward(client, target, wires.clone()));
            }
        }
    }
}

/// Ends when either side does. The client sees any failure as a broken connection.
async fn forward(client: BoxedIo, target: u64, wires: Wires) {
    let address = format!("{}:{HTTP_PORT}", host(target));
    let Ok(Ok(server)) = timeout(CONNECTS_WITHIN, wires.connect(&address)).await else {
        return;
    };
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    tokio::select! {
        biased;
        _ = copy(&mut from_server, &mut to_client) => {}
        _ = copy(&mut from_client, &mut to_server) => {}
    }
}
