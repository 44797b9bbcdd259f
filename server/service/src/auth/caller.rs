//! What one caller may do, and how names look to them.
//!
//! A token with automatic prefixes has a world of its own: each stream's name gets the prefix once, on its way in, and
//! loses it once, on its way out. That holds for the tokens that it issues, too, and for the names in their scopes.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::access::{Expiry, Names, Operation, Scope, permits};
use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::error::ErrorCode;
use millrace_api::json::{AccessTokenInfo, IssueAccessTokenRequest};
use millrace_api::name::{AccessTokenId, BasinName, InvalidName, StreamName};
use millrace_metadata::query::{AccessTokenRecord, Issuer};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::Client;

use super::link::Link;
use super::{Ending, Tokens};
use crate::ending::EndSignal;

/// Most recorded issuers of one token. Each is stored with it, and charged for its requests.
pub const ISSUERS_MAX: usize = 16;

/// Cheap to clone.
#[derive(Clone)]
pub struct Caller(Option<Arc<Known>>, Option<EndSignal>, Client);

struct Known {
    token: AccessTokenRecord,
    tokens: Arc<Tokens>,
    found_at: Duration,
}

/// A token that is to be issued. Names of streams are whole.
#[derive(Debug, PartialEq, Eq)]
pub struct NewToken {
    pub id: AccessTokenId,
    pub scope: Scope,
    pub auto_prefix: bool,
    pub stream_prefix: String,
    pub expires_at: Option<Expiry>,
    /// The caller's token and its issuers.
    pub issuers: Vec<Issuer>,
}

/// What the token of a caller says.
#[derive(Clone, Copy)]
struct Own<'a> {
    scope: &'a Scope,
    stream_prefix: &'a str,
    expires_at: Option<&'a Expiry>,
}

impl Caller {
    /// Somebody who needs no token and may do everything.
    pub fn anybody() -> Self {
        Self(None, None, Client::Local)
    }

    /// The same, until authentication is turned on.
    pub(super) fn guest(guest: EndSignal) -> Self {
        Self(None, Some(guest), Client::Local)
    }

    pub(super) fn with(token: AccessTokenRecord, tokens: Arc<Tokens>) -> Self {
        let client = client_of(&token);
        let found_at = tokens.now();
        Self(
            Some(Arc::new(Known {
                token,
                tokens,
                found_at,
            })),
            None,
            client,
        )
    }

    /// Whose memory the token takes; `Local` without one.
    pub(crate) fn client(&self) -> Client {
        self.2
    }

    /// Refuses a caller whose token was revoked or has expired since the request began, or who needs one by now.
    pub fn check(&self) -> Result<(), ServiceError> {
        match &self.0 {
            Some(known) => known.tokens.check(&known.token, known.found_at),
            None => self.1.as_ref().map_or(Ok(()), EndSignal::check),
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|known| known.tokens.has_expired(&known.token))
    }

    /// Whether the operation can be allowed at all, in this basin if that is known.
    pub fn may_somewhere(&self, operation: Operation, basin: Option<&BasinName>) -> bool {
        self.own().is_none_or(|own| {
            let basins = own.scope.basins.as_ref();
            own.scope.grants(operation)
                && basin.is_none_or(|basin| basins.is_some_and(|basins| basins.contain(basin.as_str())))
        })
    }

    fn own(&self) -> Option<Own<'_>> {
        self.0.as_ref().map(|known| Own {
            scope: &known.token.scope,
            stream_prefix: &known.token.stream_prefix,
            expires_at: known.token.expires_at.as_ref(),
        })
    }

    /// Refuses an operation that the caller may not do there. The stream's name is whole.
    pub fn may(
        &self,
        operation: Operation,
        basin: Option<&BasinName>,
        stream: Option<&StreamName>,
        access_token: Option<&AccessTokenId>,
    ) -> Result<(), ServiceError> {
        let (basin, stream) = (basin.map(BasinName::as_str), stream.map(StreamName::as_str));
        let access_token = access_token.map(AccessTokenId::as_str);
        match self.own() {
            Some(own) if !permits(own.scope, operation, basin, stream, access_token) => {
                Err(denied(operation))
            }
            _ => Ok(()),
        }
    }

    /// The commands that the caller may append to a stream, beside records.
    pub fn commands(&self, basin: &BasinName, stream: &StreamName) -> Commands {
        let may = |operation| self.may(operation, Some(basin), Some(stream), None).is_ok();
        Commands {
            fence: may(Operation::Fence),
            trim: may(Operation::Trim),
        }
    }

    /// The whole name of a stream that the caller names.
    pub fn whole(&self, stream: &StreamName) -> Result<StreamName, ServiceError> {
        match self.stream_prefix() {
            "" => Ok(stream.clone()),
            prefix => StreamName::new(format!("{prefix}{stream}")).map_err(|_| {
                ServiceError::new(
                    ErrorCode::BadPath,
                    "the stream name is too long once this access token's prefix is added",
                )
            }),
        }
    }

    /// What the caller calls a stream; `None` for one that they cannot name, or that is outside their scope.
    pub fn shown(&self, stream: &StreamName) -> Option<StreamName> {
        if let Some(own) = self.own()
            && !own.scope.streams.as_ref()?.contain(stream)
        {
            return None;
        }
        match self.stream_prefix() {
            "" => Some(stream.clone()),
            prefix => StreamName::new(stream.strip_prefix(prefix)?).ok(),
        }
    }

    /// What names of streams get in front.
    pub fn stream_prefix(&self) -> &str {
        self.own().map_or("", |own| own.stream_prefix)
    }

    /// Whether the caller may see whatever there is: every basin, and everybody else's tokens.
    pub fn is_operator(&self) -> bool {
        let all = Some(Names::all());
        self.own()
            .is_none_or(|own| own.scope.basins == all && own.scope.access_tokens == all)
    }

    /// Whether the caller may do everything that the root token may.
    pub fn is_unrestricted(&self) -> bool {
        self.own().is_none_or(|own| own.scope.covers(&Scope::all()))
    }

    /// The id of the caller's token.
    pub fn token_id(&self) -> Option<&AccessTokenId> {
        self.0.as_ref().map(|known| &known.token.id)
    }

    pub(crate) fn as_issuer(&self) -> Option<Issuer> {
        self.0.as_ref().map(|known| known.token.as_issuer())
    }

    /// Whether the caller has the root token, or needs none.
    pub(crate) fn is_root(&self) -> bool {
        self.lineage().all(|id| id.as_str() == super::root::ID)
    }

    /// The IDs whose limits the caller counts against: of its token, and then of that token's issuers.
    pub fn lineage(&self) -> impl Iterator<Item = &AccessTokenId> {
        let issuers = self.0.as_ref().map_or(&[][..], |known| &known.token.issuers[..]);
        self.token_id()
            .into_iter()
            .chain(issuers.iter().map(|issuer| &issuer.id))
    }

    /// The names of a kind that lists show, within what the caller asks for.
    pub fn listed(&self, kind: impl Fn(&Scope) -> &Option<Names>) -> Names {
        let none = || Names::Exact(String::new());
        self.own()
            .map_or_else(Names::all, |own| kind(own.scope).clone().unwrap_or_else(none))
    }

    /// Whether the caller sees the usage of the whole account, or of whole basins, with this operation.
    pub fn sees_totals(&self, operation: Operation) -> bool {
        self.own()
            .is_none_or(|own| super::totals::are_seen(operation, own.scope, own.stream_prefix))
    }

    /// The error as the caller may see it. Messages have names of streams in quotes.
    pub fn redact_error(&self, error: ServiceError) -> ServiceError {
        match error {
            ServiceError::Code {
                code,
                message,
                retry_after,
                reason,
            } if !self.stream_prefix().is_empty()
                && !matches!(code, ErrorCode::BasinNotFound | ErrorCode::BasinDeletionPending) =>
            {
                let quoted = format!("{:?}", self.stream_prefix());
                let begun = quoted.strip_suffix('"').unwrap_or(&quoted);
                ServiceError::Code {
                    code,
                    message: message.replace(begun, "\""),
                    retry_after,
                    reason,
                }
            }
            error => error,
        }
    }

    /// Resolves when the caller's token is not valid any more.
    pub fn ending(&self) -> Ending {
        match &self.0 {
            None => self.1.as_ref().map_or_else(Ending::never, EndSignal::ending),
            Some(known) => known.tokens.ending(&known.token),
        }
    }

    /// Signs a read link with the caller's token. The scope is checked whenever the link is used.
    pub(crate) fn sign_link(&self, basin: &BasinName, stream: &StreamName, expires_at_ms: u64) -> Link {
        Link::sign(
            self.0.as_ref().map(|known| &known.token),
            basin,
            stream,
            expires_at_ms,
        )
    }

    /// The token that the caller asks for.
    ///
    /// # Errors
    ///
    /// If the caller may not issue it, or if it makes no sense.
    pub fn new_token(&self, asked: IssueAccessTokenRequest) -> Result<NewToken, ServiceError> {
        asked.scope.check().map_err(malformed)?;
        self.may(Operation::IssueAccessToken, None, None, Some(&asked.id))?;
        let mut token = new_token(self.own(), asked)?;
        if let Some(known) = &self.0 {
            token.issuers = issuers_below(&known.token);
        }
        Ok(token)
    }

    /// A token as the caller sees it; `None` if it is none of their business.
    pub fn sees(&self, token: &AccessTokenRecord) -> Option<AccessTokenInfo> {
        seen(self.own(), token)
    }
}

/// Whose share of memory the token takes. The root token issues those of all tenants, so it does not count as an issuer.
fn client_of(token: &AccessTokenRecord) -> Client {
    let number = |hash: &[u8]| u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
    match token
        .issuers
        .iter()
        .rfind(|issuer| issuer.id.as_str() != super::root::ID)
    {
        None => Client::Token(number(&token.secret_hash)),
        Some(issuer) => Client::Issued {
            issuer: number(&issuer.key),
            token: number(&token.secret_hash),
        },
    }
}

fn new_token(own: Option<Own<'_>>, asked: IssueAccessTokenRequest) -> Result<NewToken, ServiceError> {
    let own_prefix = own.map_or("", |own| own.stream_prefix);
    let mut scope = asked.scope;
    scope.streams = scope.streams.map(|names| names.behind(own_prefix));
    scope.check().map_err(malformed)?;
    let expires_at = asked
        .expires_at
        .or_else(|| own.and_then(|own| own.expires_at).cloned());
    if let Some(own) = own {
        if !own.scope.covers(&scope) {
            return Err(beyond("has permissions that the issuing token lacks"));
        }
        if own
            .expires_at
            .is_some_and(|until| expires_at.as_ref().is_none_or(|asked| asked > until))
        {
            return Err(beyond("expires later than the issuing token"));
        }
    }
    if scope.is_idle() {
        // Clients compare this text, and the next.
        return Err(ServiceError::invalid("Access token permissions cannot be empty"));
    }
    let auto_prefix = asked.auto_prefix_streams.unwrap_or_default();
    let stream_prefix = match (&scope.streams, auto_prefix) {
        (Some(Names::Prefix(prefix)), true) => prefix.clone(),
        (_, false) => own_prefix.to_owned(),
        (_, true) => {
            return Err(ServiceError::invalid(
                "Auto prefixing is only allowed for streams with prefix matching",
            ));
        }
    };
    if let Some(own) = own
        && let Some(why) = super::totals::widened((own.scope, own_prefix), (&scope, &stream_prefix))
    {
        return Err(beyond(&why));
    }
    Ok(NewToken {
        id: asked.id,
        scope,
        auto_prefix,
        stream_prefix,
        expires_at,
        issuers: Vec::new(),
    })
}

/// The issuers of a token that this one issues. A full chain keeps its oldest links and the immediate issuer, so a token
/// can issue its own successor for ever and still stays below the token that began the chain.
fn issuers_below(token: &AccessTokenRecord) -> Vec<Issuer> {
    let dropped = token.issuers.len().saturating_sub(ISSUERS_MAX - 1);
    [&[token.as_issuer()][..], &token.issuers[dropped..]].concat()
}

fn seen(own: Option<Own<'_>>, token: &AccessTokenRecord) -> Option<AccessTokenInfo> {
    let own_prefix = own.map_or("", |own| own.stream_prefix);
    let in_scope = |id: &AccessTokenId| {
        own.is_none_or(|own| {
            own.scope
                .access_tokens
                .as_ref()
                .is_some_and(|ids| ids.contain(id))
        })
    };
    if !in_scope(&token.id) || !token.stream_prefix.starts_with(own_prefix) {
        return None;
    }
    let streams = match &token.scope.streams {
        Some(names) => Some(names.without(own_prefix)?),
        None => None,
    };
    Some(AccessTokenInfo {
        id: token.id.clone(),
        expires_at: token.expires_at.as_ref().map(Expiry::normalized),
        auto_prefix_streams: token.auto_prefix,
        scope: Scope {
            streams,
            ..token.scope.clone()
        },
        issuers: token
            .issuers
            .iter()
            .map(|issuer| issuer.id.clone())
            .filter(in_scope)
            .collect(),
    })
}

/// Commands that somebody may append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commands {
    pub fence: bool,
    pub trim: bool,
}

impl Commands {
    const ALL: Self = Self {
        fence: true,
        trim: true,
    };

    /// Refuses a batch with others.
    pub fn allow(self, batch: &AppendBatch) -> Result<(), ServiceError> {
        self.denied(batch)
            .map_or(Ok(()), |operation| Err(denied(operation)))
    }

    /// What the batch would take that is not allowed.
    pub fn denied(self, batch: &AppendBatch) -> Option<Operation> {
        if self == Self::ALL {
            return None;
        }
        if batch.closes() && !self.fence {
            return Some(Operation::Fence);
        }
        batch.commands().iter().find_map(|(_, command)| match command {
            Command::Fence(_) if !self.fence => Some(Operation::Fence),
            Command::Trim(_) if !self.trim => Some(Operation::Trim),
            Command::Fence(_) | Command::Trim(_) => None,
        })
    }
}

fn malformed(error: InvalidName) -> ServiceError {
    ServiceError::new(ErrorCode::BadJson, format!("invalid scope: {error}"))
}

fn denied(operation: Operation) -> ServiceError {
    ServiceError::new(
        ErrorCode::PermissionDenied,
        format!("the access token does not allow {operation} on this resource"),
    )
}

fn beyond(why: &str) -> ServiceError {
    ServiceError::new(
        ErrorCode::PermissionDenied,
        format!("cannot issue an access token that {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(streams: Names) -> Scope {
        Scope {
            streams: Some(streams),
            ..Scope::all()
        }
    }

    fn prefix(text: &str) -> Names {
        Names::Prefix(text.into())
    }

    fn ask(scope: Scope, auto_prefix: bool, expires_at: Option<&str>) -> IssueAccessTokenRequest {
        IssueAccessTokenRequest {
            id: AccessTokenId::new("t").unwrap(),
            scope,
            auto_prefix_streams: Some(auto_prefix),
            expires_at: expires_at.map(|text| Expiry::parse(text).unwrap()),
        }
    }

    fn record(new: NewToken) -> AccessTokenRecord {
        AccessTokenRecord {
            id: new.id,
            secret_hash: [0; 32],
            scope: new.scope,
            auto_prefix: new.auto_prefix,
            stream_prefix: new.stream_prefix,
            expires_at: new.expires_at,
            issuers: new.issuers,
        }
    }

    fn own(token: &AccessTokenRecord) -> Own<'_> {
        Own {
            scope: &token.scope,
            stream_prefix: &token.stream_prefix,
            expires_at: token.expires_at.as_ref(),
        }
    }

    fn refusal(result: Result<NewToken, ServiceError>) -> (u16, String) {
        let error = result.unwrap_err();
        (error.status(), error.to_string())
    }

    #[test]
    fn tokens_of_a_token_with_a_prefix_stay_behind_it_and_are_shown_as_they_were_asked_for() {
        let tenant = record(new_token(None, ask(scope(prefix("tenant/")), true, None)).unwrap());
        for (names, auto, whole, in_front) in [
            (prefix(""), false, prefix("tenant/"), "tenant/"),
            (prefix("a/"), false, prefix("tenant/a/"), "tenant/"),
            (prefix("a/"), true, prefix("tenant/a/"), "tenant/a/"),
            (
                Names::Exact("x".into()),
                false,
                Names::Exact("tenant/x".into()),
                "tenant/",
            ),
            (
                Names::Exact(String::new()),
                false,
                Names::Exact(String::new()),
                "tenant/",
            ),
        ] {
            let issued = new_token(Some(own(&tenant)), ask(scope(names.clone()), auto, None)).unwrap();
            assert_eq!(
                (issued.scope.streams.as_ref(), &*issued.stream_prefix),
                (Some(&whole), in_front)
            );
            let issued = record(issued);
            let seen_by = |own| seen(own, &issued).map(|info| info.scope.streams.unwrap());
            assert_eq!(seen_by(Some(own(&tenant))), Some(names));
            assert_eq!(seen_by(None), Some(whole));
        }
        let other = record(new_token(None, ask(scope(prefix("other/")), true, None)).unwrap());
        let operator = record(new_token(None, ask(Scope::all(), false, None)).unwrap());
        for foreign in [&other, &operator] {
            assert_eq!(seen(Some(own(&tenant)), foreign), None);
        }
    }

    #[test]
    fn a_long_chain_of_issuers_keeps_its_oldest_links_and_the_immediate_issuer() {
        let mut token = record(new_token(None, ask(Scope::all(), false, None)).unwrap());
        for generation in 0..40_usize {
            token.id = AccessTokenId::new(generation.to_string()).unwrap();
            token.issuers = issuers_below(&token);
        }
        let kept: Vec<usize> = token.issuers.iter().map(|it| it.id.parse().unwrap()).collect();
        assert_eq!(
            kept,
            Vec::from_iter([39].into_iter().chain((0..ISSUERS_MAX - 1).rev()))
        );
    }

    #[test]
    fn a_token_issues_nothing_beyond_itself() {
        let until = "2030-01-01T00:00:00Z";
        let narrow = Scope {
            ops: vec![Operation::IssueAccessToken, Operation::Append],
            op_groups: Default::default(),
            ..scope(prefix("a"))
        };
        let issuer = record(new_token(None, ask(narrow.clone(), false, Some(until))).unwrap());
        let issue = |scope, expires_at| new_token(Some(own(&issuer)), ask(scope, false, expires_at));
        assert_eq!(issue(narrow.clone(), None).unwrap().expires_at, issuer.expires_at);
        assert!(issue(narrow.clone(), Some("2029-12-31T23:59:59.999999999Z")).is_ok());
        let wider = |change: fn(&mut Scope)| {
            let mut scope = narrow.clone();
            change(&mut scope);
            scope
        };
        for (scope, expires_at) in [
            (wider(|scope| scope.ops.push(Operation::Read)), None),
            (wider(|scope| scope.streams = Some(Names::all())), None),
            (wider(|scope| scope.op_groups.stream.write = true), None),
            (narrow.clone(), Some("2030-01-01T00:00:00.000000001Z")),
        ] {
            assert_eq!(refusal(issue(scope, expires_at)).0, 403);
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused_in_the_words_that_clients_know() {
        let idle = Scope {
            op_groups: Default::default(),
            ..Scope::all()
        };
        let (status, why) = refusal(new_token(None, ask(idle, false, None)));
        assert_eq!(
            (status, &*why),
            (422, "invalid: Access token permissions cannot be empty")
        );
        for names in [None, Some(Names::Exact("x".into()))] {
            let scope = Scope {
                streams: names,
                ..Scope::all()
            };
            let (status, why) = refusal(new_token(None, ask(scope, true, None)));
            let text = "invalid: Auto prefixing is only allowed for streams with prefix matching";
            assert_eq!((status, &*why), (422, text));
        }
    }
}
