//! The calls between the clusters of an account: JSON, posted to [`PEER_PATH`] with a [`Credential`].
//!
//! Clusters run different releases, so fields may be added but not changed.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use millrace_api::access::Names;
use millrace_api::error::ErrorCode;
use millrace_api::json::{self, ErrorBody, Interval};
use millrace_api::name::{AccessTokenId, BasinName, LocationName};
use millrace_metadata::codec::{Proto, from_proto, strictly};
use millrace_metadata::command::{BasinProvisioned, CreateBasin, MirrorAccount};
use millrace_metadata::pb;
use millrace_metadata::record::Issuer;
use millrace_metadata::record::account::{
    Account, ClusterSecret, DirectoryEntry, LocalRevocation, MirrorCursor, Roster, SecretHash, Standing,
};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use prost::Message;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::time::{Instant, timeout_at};

use super::{Clusters, Lane, OpenRequest, Pool, unavailable};

pub const PEER_PATH: &str = "/v1/account/peer";
pub const CREDENTIAL: HeaderName = HeaderName::from_static("millrace-account-key");
const REPLY_BYTES_MAX: usize = 16 << 20;

/// Each comment names the reply.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerCall {
    /// [`Status`].
    Status,
    /// To the home: a [`MirrorAccount`], once there is a change or the wait has passed.
    Poll {
        cursor: Encoded<MirrorCursor>,
        wait_ms: u64,
    },
    /// To the home: the name's new or existing [`DirectoryEntry`].
    Reserve {
        name: BasinName,
        location: Option<LocationName>,
        holders: Vec<AccessTokenId>,
        authority: Authority,
    },
    /// [`BasinProvisioned`].
    Create {
        create: Encoded<CreateBasin>,
        address: Option<SocketAddr>,
        authority: Authority,
    },
    /// To the home: nothing, once the directory shows these basins as the location has them.
    Reconcile {
        location: LocationName,
        names: Vec<BasinName>,
    },
    /// From the home: the corrected entries.
    Inspect(Vec<(BasinName, Option<Encoded<DirectoryEntry>>)>),
    /// To the home: nothing.
    Revoke(Encoded<LocalRevocation>),
    /// The metrics of one cluster.
    Usage {
        set: AccountSet,
        asked: Asked,
        basins: Names,
        totals: bool,
        authority: Authority,
    },
    BasinUsage {
        basin: BasinName,
        set: BasinSet,
        asked: Asked,
        authority: Authority,
    },
    /// To the home, with an invitation: its roster and cursor.
    Enroll(Enrollment),
    /// To the home: nothing.
    Leave,
}

/// For whom a call is made. Its receiver authorizes it, because the caller may have missed a revocation.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Authority {
    Token(Encoded<Issuer>),
    /// A client without a token.
    Guest,
    /// A node, or an operator at its socket or cluster port.
    Operator,
}

#[derive(Serialize, Deserialize)]
pub struct Status {
    pub epoch: u128,
    pub revision: u64,
    pub version: u32,
    pub audit: Option<BasinName>,
    pub has_diverged: bool,
    /// Why its mirror fails, if the answering node knows.
    pub problem: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Enrollment {
    /// `None` only checks whether the cluster can join.
    pub secret_hash: Option<SecretHash>,
    pub previous: Option<SecretHash>,
    pub version: u32,
    pub requires_tokens: bool,
    pub audit: Option<BasinName>,
    /// Those that the directory lacks, with their times of creation and deletion.
    pub basins: Vec<(BasinName, u64, Option<u64>)>,
}

/// When, and how finely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// In seconds since the Unix epoch; the end is exclusive.
    pub start: Option<u32>,
    pub end: Option<u32>,
    pub interval: Option<Interval>,
    /// A basin's storage as byte-hours, instead of its size.
    pub byte_hours: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountSet {
    ActiveBasins,
    AccountOps,
    /// Always empty: Millrace has no prices.
    EstimatedBillableUsage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BasinSet {
    Storage,
    AppendOps,
    ReadOps,
    ReadThroughput,
    AppendThroughput,
    BasinOps,
}

/// A value of the metadata, in its protobuf encoding and base64.
pub struct Encoded<T>(pub T);

macro_rules! encoded {
    ($($rust:ty = $proto:ty;)*) => {$(
        impl Serialize for Encoded<$rust> {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&BASE64_URL_SAFE_NO_PAD.encode(Proto::<$proto>::to_proto(&self.0).encode_to_vec()))
            }
        }

        impl<'de> Deserialize<'de> for Encoded<$rust> {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let bytes = BASE64_URL_SAFE_NO_PAD.decode(String::deserialize(from)?).map_err(D::Error::custom)?;
                strictly("message", &bytes, from_proto::<$proto, _>).map(Self).map_err(D::Error::custom)
            }
        }
    )*};
}

encoded! {
    BasinProvisioned = pb::response::Provisioned;
    CreateBasin = pb::CreateBasin;
    DirectoryEntry = pb::DirectoryEntry;
    Issuer = pb::Issuer;
    LocalRevocation = pb::LocalRevocation;
    MirrorAccount = pb::MirrorAccount;
    MirrorCursor = pb::MirrorCursor;
    Roster = pb::Roster;
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum PeerError {
    #[error("the calling cluster was removed from the account, or replaced")]
    Removed,
    #[error("the home lacks changes that the calling cluster has mirrored")]
    Diverged,
    /// Something answered that is not the expected cluster, or that does not know the caller.
    #[error("{0}")]
    Rejected(String),
    #[error("{message}")]
    Failed { code: String, message: String },
}

impl From<ServiceError> for PeerError {
    fn from(error: ServiceError) -> Self {
        let code = error.kind().to_owned();
        match error {
            ServiceError::Code { message, .. } => Self::Failed { code, message },
            other => Self::Failed {
                code,
                message: other.to_string(),
            },
        }
    }
}

impl From<PeerError> for ServiceError {
    fn from(error: PeerError) -> Self {
        let is_named =
            |it: &&ErrorCode| matches!(&error, PeerError::Failed { code, .. } if code == it.as_str());
        Self::new(
            *ErrorCode::ALL
                .iter()
                .find(is_named)
                .unwrap_or(&ErrorCode::Unavailable),
            error.to_string(),
        )
    }
}

/// Proves who calls, and says which cluster is meant, so that a copy at the same URL does not answer for it.
#[derive(Clone, Copy)]
pub struct Credential {
    pub secret: ClusterSecret,
    pub recipient: SecretHash,
}

impl Credential {
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(CREDENTIAL)?.to_str().ok()?)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (secret, recipient) = bytes.split_first_chunk()?;
        Some(Self {
            secret: ClusterSecret(u128::from_be_bytes(*secret)),
            recipient: recipient.try_into().ok()?,
        })
    }

    pub fn reveal(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode([self.secret.0.to_be_bytes(), self.recipient].concat())
    }

    pub fn header(&self) -> HeaderValue {
        let mut value = HeaderValue::try_from(self.reveal()).expect("base64 is ASCII");
        value.set_sensitive(true);
        value
    }
}

/// Another cluster, and how to call it.
#[derive(Clone)]
pub struct Peer {
    pub location: LocationName,
    pub url: String,
    pub credential: Credential,
    /// Its cluster version shows that all of its nodes send [`ANSWER`](super::ANSWER).
    pub marks_responses: bool,
}

impl Peer {
    /// Fails unless this cluster mirrors the home, since a change there would not take effect here.
    pub fn home(account: &Account) -> Result<Self, ServiceError> {
        if account.standing != Standing::Joined {
            return Err(unavailable("this cluster no longer follows the account's home"));
        }
        Self::of(account, &account.roster.home)
    }

    pub fn of(account: &Account, location: &LocationName) -> Result<Self, ServiceError> {
        let cluster = account
            .roster
            .cluster(location)
            .filter(|it| !account.roster.retired.contains(&it.secret_hash));
        let cluster =
            cluster.ok_or_else(|| unavailable(format!("location {location} currently has no cluster")))?;
        let credential = Credential {
            secret: account.secret,
            recipient: cluster.secret_hash,
        };
        Ok(Self {
            location: location.clone(),
            url: cluster.url.clone(),
            marks_responses: cluster.version.has(Feature::MarkedResponses),
            credential,
        })
    }
}

impl Clusters {
    /// Makes one attempt. Without a reply the error is `unavailable`, and the outcome unknown.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        peer: &Peer,
        call: &PeerCall,
    ) -> Result<T, PeerError> {
        let limit = match call {
            PeerCall::Status => Duration::from_secs(4),
            PeerCall::Poll { wait_ms, .. } => Duration::from_millis(wait_ms + 5000),
            _ => Duration::from_secs(15),
        };
        let pool = self.pool(peer);
        let reply = exchange(&pool, peer, call, limit).await;
        match reply.map_err(|why| unavailable(format!("cannot reach location {}: {why}", peer.location)))? {
            Err(PeerError::Rejected(why)) => {
                // The name may have moved, and another cluster have got its address.
                pool.retire_all();
                Err(PeerError::Rejected(format!(
                    "location {} refused the call: {why}",
                    peer.location
                )))
            }
            reply => reply,
        }
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A failure retires the connection, which may lead to a node that is dead or cut off, or to the name's former address.
async fn exchange<T: DeserializeOwned>(
    pool: &Pool,
    peer: &Peer,
    call: &PeerCall,
    limit: Duration,
) -> Result<Result<T, PeerError>, Failure> {
    let head = Request::post(PEER_PATH)
        .header(CREDENTIAL, peer.credential.header())
        .header(header::CONTENT_TYPE, "application/json");
    let (deadline, late) = (Instant::now() + limit, || {
        Failure::from(format!("no response within {limit:?}"))
    });
    let opened = timeout_at(deadline, pool.open(Lane::Control, head.body(())?, false));
    let mut request = opened.await.map_err(|_| late())??;
    // An early response explains a failure to send.
    let _ = request.body.send_data(serde_json::to_vec(call)?.into(), true);
    let reply = timeout_at(deadline, receive(&mut request)).await;
    let reply = reply.unwrap_or_else(|_| Err(late()));
    let reply = reply.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    let has_failed = match &reply {
        Ok(Err(PeerError::Failed { code, .. })) => code == ErrorCode::Unavailable.as_str(),
        other => other.is_err(),
    };
    if has_failed {
        pool.retire(&request.stream);
    }
    reply
}

async fn receive(request: &mut OpenRequest) -> Result<Vec<u8>, Failure> {
    let (head, mut body) = (&mut request.response).await?.into_parts();
    let mut bytes = Vec::new();
    while !body.is_end_stream()
        && let Some(data) = body.data().await.transpose()?
    {
        request.stream.heard();
        body.flow_control().release_capacity(data.len())?;
        bytes.extend_from_slice(&data);
        if bytes.len() > REPLY_BYTES_MAX {
            return Err("the response is too large".into());
        }
    }
    if head.status != StatusCode::OK {
        let detail = json::parse::<ErrorBody>(&bytes).map(|it| format!(": {}", it.message));
        return Err(format!("HTTP {}{}", head.status, detail.unwrap_or_default()).into());
    }
    Ok(bytes)
}
