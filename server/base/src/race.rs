//! Connects to a name with several addresses, of which some may be dead (as in RFC 8305, "Happy Eyeballs").

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

const HEAD_START: Duration = Duration::from_millis(250);

/// Rotates the addresses of the preferred family. A host that accepts connections and then hangs wins every race in which
/// it comes first.
pub(crate) fn rotated(mut addresses: Vec<SocketAddr>, random: usize) -> Vec<SocketAddr> {
    let is_preferred = |it: &&SocketAddr| it.is_ipv4() == addresses[0].is_ipv4();
    let preferred = addresses.iter().take_while(is_preferred).count();
    addresses[..preferred].rotate_left(random % preferred.max(1));
    addresses
}

/// Tries the next address when an attempt fails or has had its head start. Returns the first connection, or the last error.
pub(crate) async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut untried, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut error = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    loop {
        attempts.extend(untried.next().map(&connect));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(last)) => error = last,
                None => return Err(error),
            },
            () = sleep(HEAD_START), if untried.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SILENT: u16 = 1;
    const REFUSING: u16 = 2;
    const ALIVE: u16 = 3;

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_its_head_start_and_a_refusing_one_nothing() {
        for (ports, expected, head_starts) in [
            (&[SILENT, SILENT, ALIVE][..], Ok(()), 2),
            (&[REFUSING, ALIVE, SILENT], Ok(()), 0),
            (&[REFUSING, REFUSING], Err(io::ErrorKind::ConnectionRefused), 0),
            (&[], Err(io::ErrorKind::InvalidInput), 0),
        ] {
            let addresses = ports.iter().map(|port| ([192, 0, 2, 1], *port).into());
            let began = Instant::now();
            let connected = race(addresses.collect(), async |address| match address.port() {
                SILENT => std::future::pending().await,
                REFUSING => Err(io::ErrorKind::ConnectionRefused.into()),
                _ => Ok(()),
            });
            assert_eq!(connected.await.map_err(|it| it.kind()), expected);
            assert_eq!(began.elapsed(), HEAD_START * head_starts);
        }
    }

    #[test]
    fn only_addresses_of_the_preferred_family_take_turns_at_coming_first() {
        let [a, b, other] = ["192.0.2.1:1", "192.0.2.2:1", "[2001:db8::1]:1"].map(|it| it.parse().unwrap());
        assert_eq!(rotated(vec![a, b, other], 2), [a, b, other]);
        assert_eq!(rotated(vec![a, b, other], 5), [b, a, other]);
        assert_eq!(rotated(Vec::new(), 5), []);
    }
}
