//! Decides which connection to another cluster a request may use, so that no client can hold up another.
//!
//! A cluster slows an upload by pausing its whole connection, and too many cancellations close one.
//!
//! Uploads are therefore separated by token, and share a connection only within a token family. Limits follow the
//! request's token, because a load balancer mixes connections again. One connection per client would be too many for
//! followers. Under a memory limit, a cluster gives one forwarding node the full upload window on at most one
//! connection for each 64 MiB, so further sessions are slower over a long distance.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use millrace_server_base::memory::Client;

/// With this many connections of a kind, lanes begin to share them.
const SEPARATE_CONNECTIONS_MAX: usize = 128;

/// Requests that may always share a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    Probe,
    /// The clusters' own calls.
    Control,
    /// Requests without records, of one [family](Client::family).
    Download(Client),
    /// The family, the client, and the client's connection for an append session.
    Upload(Client, Client, Option<SocketAddr>),
}

impl Lane {
    pub fn upload(client: Client, session_from: Option<SocketAddr>) -> Self {
        Self::Upload(client.family(), client, session_from)
    }

    fn is_for_clients(self) -> bool {
        !matches!(self, Self::Probe | Self::Control)
    }
}

/// The state of a connection that can take another request.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub streams: usize,
    /// An upload was broken off, so its bytes may still block the connection.
    pub may_be_blocked: bool,
}

/// Returns a lane and a position in it, or `None` if the request needs a new connection. `load` is `None` for a connection
/// that takes no request. If connections are `scarce`, it shares one wherever it may.
pub(super) fn choose<C>(
    lanes: &BTreeMap<Lane, Vec<C>>,
    lane: Lane,
    scarce: bool,
    load: impl Fn(&C) -> Option<Load>,
) -> Option<(Lane, usize)> {
    if let Some(at) = lanes
        .get(&lane)
        .and_then(|own| own.iter().position(|it| load(it).is_some()))
    {
        return Some((lane, at));
    }
    if !lane.is_for_clients() {
        return None;
    }
    let (mut of_its_kind, mut least, mut idle) = (0, None, None);
    for (&other, connections) in lanes.iter().filter(|(it, _)| it.is_for_clients()) {
        let (is_of_its_kind, may_share) = match (lane, other) {
            (Lane::Download(_), Lane::Download(_)) => (true, true),
            (Lane::Upload(family, ..), Lane::Upload(other, ..)) => (true, family == other),
            _ => (false, false),
        };
        of_its_kind += if is_of_its_kind { connections.len() } else { 0 };
        if !may_share && idle.is_some() {
            continue;
        }
        for (at, load) in connections
            .iter()
            .enumerate()
            .filter_map(|(at, it)| Some((at, load(it)?)))
        {
            if load.streams == 0 && !load.may_be_blocked {
                idle = Some((other, at));
                if !scarce {
                    return idle;
                }
            }
            if may_share && least.is_none_or(|(streams, _)| load.streams < streams) {
                least = Some((load.streams, (other, at)));
            }
        }
    }
    let shared = least.filter(|_| scarce || of_its_kind >= SEPARATE_CONNECTIONS_MAX);
    shared.map(|(_, found)| found).or(idle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(issuer: u64, token: u64) -> Lane {
        Lane::upload(Client::Issued { issuer, token }, None)
    }

    fn chosen(connections: &[(Lane, usize, bool)], lane: Lane) -> Option<Lane> {
        chosen_if(connections, lane, false)
    }

    fn chosen_if(connections: &[(Lane, usize, bool)], lane: Lane, scarce: bool) -> Option<Lane> {
        let mut lanes = BTreeMap::<_, Vec<_>>::new();
        for &(lane, streams, may_be_blocked) in connections {
            lanes.entry(lane).or_default().push(Load {
                streams,
                may_be_blocked,
            });
        }
        choose(&lanes, lane, scarce, |it| Some(*it).filter(|it| it.streams < 100)).map(|(lane, _)| lane)
    }

    #[test]
    fn the_clusters_own_connections_are_neither_lent_nor_borrowed() {
        let idle = |lane| [(lane, 0, false)];
        for own in [Lane::Probe, Lane::Control] {
            assert_eq!(chosen(&idle(own), own), Some(own));
            assert_eq!(chosen(&idle(own), token(1, 1)), None);
            assert_eq!(chosen(&idle(own), Lane::Download(Client::Local)), None);
            assert_eq!(chosen(&idle(token(1, 1)), own), None);
        }
    }

    #[test]
    fn an_idle_connection_passes_on_only_if_its_uploads_ended_normally() {
        assert_eq!(chosen(&[(token(1, 1), 0, false)], token(2, 2)), Some(token(1, 1)));
        assert_eq!(chosen(&[(token(1, 1), 0, true)], token(2, 2)), None);
        assert_eq!(chosen(&[(token(1, 1), 0, true)], token(1, 1)), Some(token(1, 1)));
        assert_eq!(chosen(&[(token(1, 1), 100, false)], token(1, 1)), None);
    }

    #[test]
    fn append_sessions_from_different_connections_are_kept_apart() {
        let session = |port| Lane::upload(Client::Token(1), Some(([192, 0, 2, 1], port).into()));
        assert_eq!(chosen(&[(session(1), 1, false)], session(1)), Some(session(1)));
        assert_eq!(chosen(&[(session(1), 1, false)], session(2)), None);
    }

    #[test]
    fn scarce_connections_are_shared_within_a_family_before_an_idle_one_is_taken() {
        let connections = [(token(1, 1), 0, false), (token(2, 2), 5, false)];
        assert_eq!(chosen_if(&connections, token(2, 3), true), Some(token(2, 2)));
        assert_eq!(chosen_if(&connections, token(4, 4), true), Some(token(1, 1)));
        assert_eq!(chosen_if(&connections[1..], token(4, 4), true), None);
    }

    #[test]
    fn many_uploads_share_within_a_family_and_many_downloads_with_each_other() {
        let busy = |lane: fn(u64) -> Lane, count| {
            Vec::from_iter((0..count).map(|n| (lane(n), if n == 7 { 1 } else { 2 }, false)))
        };
        let (upload, download) = (|n| token(1, n), |n| Lane::Download(Client::Token(n)));
        assert_eq!(chosen(&busy(upload, 127), token(1, 999)), None);
        assert_eq!(chosen(&busy(upload, 128), token(1, 999)), Some(token(1, 7)));
        assert_eq!(chosen(&busy(upload, 128), token(2, 999)), None);
        assert_eq!(chosen(&busy(upload, 128), download(1)), None);
        assert_eq!(chosen(&busy(download, 127), download(999)), None);
        assert_eq!(chosen(&busy(download, 128), download(999)), Some(download(7)));
        assert_eq!(chosen(&busy(download, 128), token(1, 1)), None);
    }
}
