//! Joining an account. The home issues a single-use code, which the joining cluster exchanges for a secret of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::Uri;
use millrace_api::name::{BasinName, LocationName};
use millrace_api::printable;
use millrace_metadata::codec::DecodeError;
use millrace_metadata::command::{DirectoryChange, MirrorAccount};
use millrace_metadata::record::account::{
    Account, Cluster, ClusterSecret, DirectoryEntry, Invitation, MirrorCursor, Roster, Standing,
};
use millrace_metadata::record::secret_key;
use millrace_metadata::state::table::{AccessTokens, Directory, Table};
use millrace_metadata::version::{Feature, Version};
use millrace_server_base::error::ServiceError;

use super::Accounts;
use super::decide::{self, add_invitation, must_stay_off};
use super::{Effect, LocationResponse};
use crate::clusters::{Credential, Encoded, Enrollment, Peer, PeerCall, PeerError, Sender, Status, storage};
use crate::context::RequestContext;

const CODE_PREFIX: &str = "millrace_join_";
const CODE_LIFETIME_MS: u64 = 24 * 3600 * 1000;
const URL_LEN_MAX: usize = 300;

type Enrolled = (Encoded<Roster>, Encoded<MirrorCursor>);

impl Accounts {
    /// Founds an account if this cluster has none.
    pub(super) async fn invite(
        &self,
        ctx: &RequestContext,
        location: LocationName,
        url: &str,
        home_url: Option<&str>,
        plain: bool,
        requires_tokens: bool,
    ) -> Result<LocationResponse, ServiceError> {
        let (url, home_url) = (
            checked_url(url, plain)?,
            home_url.map(|it| checked_url(it, plain)).transpose()?,
        );
        let (secret, now_ms) = (ClusterSecret(self.env.random_u128()), self.clusters.now_ms());
        let records_issuer = self.metadata.has_feature(Feature::AccountActors).await?;
        let invitation = Invitation {
            location: location.clone(),
            url,
            secret_hash: secret.hash(),
            expires_at_ms: now_ms + CODE_LIFETIME_MS,
            issuer: ctx.caller.as_issuer().filter(|_| records_issuer),
        };
        let edit =
            |roster: &mut Roster| add_invitation(roster, invitation.clone(), home_url.as_deref(), now_ms);
        if self.latest_account().await?.is_none() {
            let why =
                "the first location needs --home-url: the URL at which the other clusters reach this one";
            let mut founded = self.new_account(
                home_url.clone().ok_or_else(|| ServiceError::invalid(why))?,
                requires_tokens,
            )?;
            edit(&mut founded.roster)?;
            self.replace_account(|now| now.is_none().then(|| founded.clone()))
                .await?;
        }
        let account = self.latest_home().await?;
        let mut home = Peer::home(&account)?;
        // Members that had mirrored a wrong URL would never hear of its correction.
        if let Some(url) = home_url.clone().filter(|it| *it != home.url) {
            home.url = url;
            if account.roster.clusters.len() > 1
                && let Err(error) = self.clusters.call::<Status>(&home, &PeerCall::Status).await
            {
                return Err(ServiceError::invalid(format!(
                    "the new home URL {} does not lead to this cluster: {error}",
                    home.url
                )));
            }
        }
        self.edit_roster(&[], edit).await?;
        let text = format!(
            "{location} {} {} {}",
            home.location,
            home.url,
            Credential {
                secret,
                ..home.credential
            }
            .reveal()
        );
        let code = Some(format!("{CODE_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(text)));
        Ok(LocationResponse {
            applied: true,
            code,
            ..LocationResponse::default()
        })
    }

    fn new_account(&self, url: String, requires_tokens: bool) -> Result<Account, ServiceError> {
        let (location, secret) = (self.location.clone(), ClusterSecret(self.env.random_u128()));
        let version = self.metadata.meta.state().version().map_err(storage)?;
        let roster = Roster {
            serial: 0,
            home: location.clone(),
            default_location: location.clone(),
            requires_tokens,
            clusters: vec![Cluster {
                location: location.clone(),
                url,
                secret_hash: secret.hash(),
                version,
                audit: self.metadata.audit.basin(),
                must_rejoin: false,
            }],
            invitations: Vec::new(),
            retired: Vec::new(),
            changes_kept: self.clusters.options.changes_kept,
        };
        let cursor = MirrorCursor {
            epoch: self.env.random_u128(),
            ..MirrorCursor::default()
        };
        Ok(Account {
            location,
            secret,
            standing: Standing::Joined,
            roster,
            cursor,
            synced_at_ms: 0,
            names_freed: 0,
        })
    }

    /// The home's part of joining.
    pub(crate) async fn enroll(
        &self,
        sender: &Sender,
        joining: Enrollment,
    ) -> Result<Enrolled, ServiceError> {
        let (roster, location) = (&self.latest_home().await?.roster, &sender.location);
        if joining.requires_tokens != roster.requires_tokens {
            let open = if roster.requires_tokens {
                "the joining cluster"
            } else {
                "the home"
            };
            return Err(ServiceError::invalid(format!(
                "all clusters of an account need the same auth; set auth = tokens on {open}"
            )));
        }
        let holder = roster.cluster(location).map(|it| it.secret_hash);
        if holder.is_some() && holder != joining.previous && self.status_of(location).await.is_ok() {
            return Err(ServiceError::invalid(format!(
                "another cluster is running as location {location}; stop it first"
            )));
        }
        if let Some(secret_hash) = joining.secret_hash {
            let claim = |(name, created_at_ms, deleted_at_ms)| {
                let entry = DirectoryEntry {
                    location: location.clone(),
                    id: self.env.random_u128(),
                    holders: Vec::new(),
                    created_at_ms: Some(created_at_ms),
                    deleted_at_ms,
                };
                DirectoryChange {
                    name,
                    before: None,
                    after: Some(entry),
                }
            };
            let claims = Vec::from_iter(joining.basins.into_iter().map(claim));
            self.edit_roster(&claims, |roster| {
                let invitation = roster
                    .invitations
                    .iter()
                    .find(|it| it.secret_hash == sender.secret_hash && self.clusters.is_open(it));
                let url = invitation
                    .ok_or_else(|| {
                        ServiceError::invalid("the join code has been used, or is no longer valid")
                    })?
                    .url
                    .clone();
                roster.insert(Cluster {
                    location: location.clone(),
                    url,
                    secret_hash,
                    version: Version(joining.version),
                    audit: joining.audit.clone(),
                    must_rejoin: false,
                });
                Ok(())
            })
            .await?;
        }
        let home = self.connected_account()?;
        Ok((
            Encoded(decide::without_issuers(home.roster.clone())),
            Encoded(MirrorCursor {
                copy_after: Some(Vec::new()),
                ..home.cursor.clone()
            }),
        ))
    }

    pub(super) async fn join(
        &self,
        code: &str,
        requires_tokens: bool,
        confirm: bool,
    ) -> Result<LocationResponse, ServiceError> {
        let invalid = || {
            ServiceError::invalid(
                "invalid join code; pass the whole line that the home printed when the location was added",
            )
        };
        let (location, home) = parse_code(code).ok_or_else(invalid)?;
        let before = self.latest_account().await?;
        let previous = before.as_ref().map(|it| it.secret.hash());
        if previous == Some(home.credential.recipient) {
            return Err(ServiceError::invalid(format!(
                "this cluster is the home; run this on the cluster of location {location}"
            )));
        }
        if before.as_ref().is_some_and(|it| {
            it.standing == Standing::Joined && decide::came_from(it.secret, home.credential.secret)
        }) {
            return Ok(LocationResponse {
                warnings: vec!["this cluster has joined with this code already; nothing was changed".into()],
                ..LocationResponse::decide([], confirm)
            });
        }
        let own = before.as_ref().map_or(&self.location, |it| &it.location);
        if *own != location {
            let remedy = if before.is_some() {
                "leave its account".to_owned()
            } else {
                format!("restart its nodes with location = \"{location}\"")
            };
            return Err(ServiceError::invalid(format!(
                "the code is for location {location}, but this cluster is {own}; use a code for {own}, or {remedy}"
            )));
        }
        let version = self.metadata.meta.state().version().map_err(storage)?.0;
        let mut enrollment = Enrollment {
            secret_hash: None,
            previous,
            version,
            requires_tokens,
            audit: self.metadata.audit.basin(),
            basins: Vec::new(),
        };
        let (Encoded(roster), Encoded(cursor)): Enrolled = self
            .clusters
            .call(&home, &PeerCall::Enroll(enrollment.clone()))
            .await?;
        let holder = roster.cluster(&location).map(|it| it.secret_hash);
        if before
            .as_ref()
            .is_some_and(|it| it.is_home() && it.roster.clusters.len() > 1)
            && holder != previous
        {
            return Err(ServiceError::invalid(
                "this cluster is the home of other clusters; they must leave or be removed first",
            ));
        }
        let (mut effects, directory) = self.compare_tokens(&home, cursor, before.is_some()).await?;
        effects.extend(decide::compare_basins(
            &location,
            self.own_basins()?,
            directory,
            before.is_some(),
            &mut enrollment,
        )?);
        effects.push(must_stay_off().of(holder.filter(|_| holder != previous).map(|_| &location)));
        let left = before
            .as_ref()
            .filter(|it| it.is_member() && it.roster.home != home.location)
            .map(|it| &it.roster.home);
        effects.push(Effect::new("home_changes", "homes that this cluster stops following").of(left));
        let mut response = LocationResponse::decide(effects, confirm);
        if !response.applied {
            return Ok(response);
        }

        let secret = decide::secret_for(home.credential.secret, self.env.random_u128());
        let (Encoded(roster), Encoded(cursor)) = self.exchange_code(home, enrollment, secret).await?;
        let account = Account {
            location: location.clone(),
            secret,
            standing: Standing::Joined,
            roster,
            cursor,
            synced_at_ms: self.clusters.now_ms(),
            names_freed: 0,
        };
        self.replace_account(|now| now.is_none_or(|it| it.secret != secret).then(|| account.clone()))
            .await?;
        if let Err(error) = self.wait_for_mirror().await {
            response.warnings.push(format!(
                "the account's tokens and basin names are still being copied ({error})"
            ));
        }
        if let Err(error) = self.reconcile_at_home(&location, Vec::new()).await {
            response.warnings.push(format!("the home failed to call this cluster ({error}); if the URL is wrong, add the location and join again"));
        }
        Ok(response)
    }

    /// If the reply is lost, the code may be used up, and then the home accepts the new secret.
    async fn exchange_code(
        &self,
        mut home: Peer,
        enrollment: Enrollment,
        secret: ClusterSecret,
    ) -> Result<Enrolled, PeerError> {
        let call = PeerCall::Enroll(Enrollment {
            secret_hash: Some(secret.hash()),
            ..enrollment.clone()
        });
        let error = match self.clusters.call(&home, &call).await {
            Ok(enrolled) => return Ok(enrolled),
            Err(error) => error,
        };
        home.credential.secret = secret;
        let call = PeerCall::Enroll(Enrollment {
            previous: Some(secret.hash()),
            basins: Vec::new(),
            ..enrollment
        });
        self.clusters.call(&home, &call).await.map_err(|_| error)
    }

    /// Reads all of the home's rows. Returns how this cluster's tokens would change, and the directory.
    async fn compare_tokens(
        &self,
        home: &Peer,
        mut cursor: MirrorCursor,
        is_rejoining: bool,
    ) -> Result<(Vec<Effect>, BTreeMap<BasinName, LocationName>), PeerError> {
        let mut gained = Effect::new(
            "tokens_gained",
            "access tokens that become valid here, and may have been revoked if the home has lost changes",
        );
        let (mut shared, mut directory) = (BTreeSet::new(), BTreeMap::new());
        let unreadable = |error: DecodeError| {
            ServiceError::invalid(format!(
                "failed to read the account; upgrade this cluster: {error}"
            ))
        };
        while cursor.copy_after.is_some() {
            let Encoded::<MirrorAccount>(reply) = self
                .clusters
                .call(
                    home,
                    &PeerCall::Poll {
                        cursor: Encoded(cursor),
                        wait_ms: 0,
                    },
                )
                .await?;
            cursor = reply.cursor;
            for row in reply.page.into_iter().flat_map(|it| it.rows) {
                let value = row.value.unwrap_or_default();
                if let Ok(name) = Directory::parse_key(&row.key) {
                    directory.insert(
                        name.clone(),
                        Directory::decode(&name, &value).map_err(unreadable)?.location,
                    );
                    continue;
                }
                let token = AccessTokens::parse_key(&row.key)
                    .and_then(|key| AccessTokens::decode(&key, &value))
                    .map_err(unreadable)?;
                // A join code sees only the first half of each hash.
                if self
                    .metadata
                    .meta
                    .state()
                    .access_token_like(&token.secret_hash)
                    .map_err(storage)?
                    .is_some()
                {
                    shared.insert(secret_key(&token.secret_hash));
                } else if is_rejoining && !token.is_over(self.clusters.now_ms()) {
                    gained.add_without_limit(&token.id);
                }
            }
        }
        Ok((
            vec![
                self.lost_tokens(|it| !shared.contains(&secret_key(&it.secret_hash)))
                    .await?,
                gained,
            ],
            directory,
        ))
    }

    /// With their times of creation and deletion.
    fn own_basins(&self) -> Result<Vec<(BasinName, u64, Option<u64>)>, ServiceError> {
        let mut basins = Vec::<(BasinName, _, _)>::new();
        loop {
            let after = basins.last().map_or("", |(name, ..)| name.as_str());
            let page = self
                .metadata
                .meta
                .state()
                .list_basins("", after, 0)
                .map_err(storage)?;
            basins.extend(
                page.items
                    .into_iter()
                    .map(|it| (it.name, it.created_at_ms, it.deleted_at_ms)),
            );
            if !page.has_more {
                return Ok(basins);
            }
        }
    }
}

/// The invited location, and the home.
fn parse_code(code: &str) -> Option<(LocationName, Peer)> {
    let bytes = BASE64_URL_SAFE_NO_PAD
        .decode(code.trim().strip_prefix(CODE_PREFIX)?)
        .ok()?;
    let mut words = str::from_utf8(&bytes).ok()?.splitn(4, ' ');
    let (invited, location) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    let (url, credential) = (
        checked_url(words.next()?, true).ok()?,
        Credential::parse(words.next()?)?,
    );
    Some((
        invited,
        Peer {
            location,
            url,
            credential,
            marks_responses: false,
        },
    ))
}

/// Returns `scheme://host[:port]`.
fn checked_url(given: &str, plain: bool) -> Result<String, ServiceError> {
    let text = given.trim_end_matches('/').to_ascii_lowercase();
    let is_bare = |url: &Uri| {
        let port = url.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        let host = url.host().unwrap_or_default();
        !host.is_empty()
            && ["http", "https"]
                .iter()
                .any(|scheme| text == format!("{scheme}://{host}{port}"))
    };
    let Some(url) = Uri::try_from(&text)
        .ok()
        .filter(|url| text.len() <= URL_LEN_MAX && is_bare(url))
    else {
        return Err(ServiceError::invalid(format!(
            "a cluster's URL must be https://HOST[:PORT], without a user or path (got {:?})",
            printable::without_userinfo(given)
        )));
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    if url.scheme_str() == Some("http") && !is_loopback && !plain {
        return Err(ServiceError::invalid(format!(
            "{text} would receive tokens and keys unencrypted; use https://, or pass --plain on a trusted network"
        )));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_only_a_scheme_and_a_host_and_is_encrypted_unless_local() {
        for good in [
            "https://eu.example",
            "https://eu.example:8443",
            "http://127.0.0.1:1",
            "http://[::1]:1",
        ] {
            assert_eq!(
                checked_url(&format!("{}/", good.to_uppercase()), false).as_deref(),
                Ok(good)
            );
        }
        for bad in [
            "",
            "eu.example",
            "https://",
            "https://a/v1",
            "https://a?b",
            "https://u:p@a",
            "https://a:99999",
            "ftp://a",
            "https://a b",
        ] {
            assert!(checked_url(bad, true).is_err(), "{bad}");
        }
        assert!(
            checked_url("http://eu.example", false).is_err()
                && checked_url("http://eu.example", true).is_ok()
        );
    }
}
