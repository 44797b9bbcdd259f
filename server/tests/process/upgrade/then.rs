//! The world in which data were kept: its date, and the addresses of its nodes.
//!
//! Records go by age, so a node that opens old data must not know what day it is: its clocks show the time at which the
//! data were kept. And members of a cluster know each other by address: whoever listens on one of then gets a free port,
//! and whoever connects to one of then is brought there.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_server_base::env::{Ambient, BoxedIo, Env, Listener, Network};
use parking_lot::Mutex;

use crate::upgrade::sent::Tap;

/// Clones are the same world.
#[derive(Clone)]
pub struct Then {
    today: Env,
    /// By so many milliseconds it is earlier than today.
    earlier_ms: u64,
    /// Who listens, and where in truth.
    moved: Arc<Mutex<BTreeMap<String, SocketAddr>>>,
    tap: Tap,
}

impl Then {
    /// A world that begins at a time, in milliseconds since the Unix epoch. What its nodes say to each other is heard by
    /// the tap.
    pub fn new(began_ms: u64, tap: Tap) -> Self {
        let today = Env::system();
        Self {
            earlier_ms: today.now_ms().wrapping_sub(began_ms),
            today,
            moved: Arc::default(),
            tap,
        }
    }

    pub fn env(&self) -> Env {
        Env {
            ambient: Arc::new(self.clone()),
            network: Arc::new(self.clone()),
            ..Env::system()
        }
    }

    /// Where somebody listens who was told to listen there.
    pub fn moved(&self, addr: &str) -> Option<SocketAddr> {
        self.moved.lock().get(addr).copied()
    }
}

impl Ambient for Then {
    fn now_ms(&self) -> u64 {
        self.today.now_ms().wrapping_sub(self.earlier_ms)
    }

    fn boot(&self) -> Duration {
        self.today.boot()
    }

    fn random_u128(&self) -> u128 {
        self.today.random_u128()
    }
}

#[async_trait]
impl Network for Then {
    async fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let listener = self.today.network.listen(SocketAddr::new(addr.ip(), 0)).await?;
        self.moved.lock().insert(addr.to_string(), listener.local_addr()?);
        Ok(listener)
    }

    async fn connect(&self, address: &str) -> io::Result<BoxedIo> {
        let to = self
            .moved(address)
            .map_or(address.to_owned(), |addr| addr.to_string());
        Ok(self.tap.between(self.today.network.connect(&to).await?))
    }
}
