//! What a restore or a recovery does with the access tokens of old metadata, which cannot know of later revocations.
//!
//! Revoking ends every token, the root token included, and with them their read links. The hashes of root secrets stay:
//! they keep those secrets invalid, and show that the cluster has required tokens. An account's join codes need nothing,
//! because a restored cluster is detached, and its promotion discards them.

use millrace_metadata::error::StoreError;
use millrace_metadata::record::Holdings;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::table::{
    AccessTokenIds, AccessTokens, ExpiringTokens, IssuedTokens, ReadTable, TokenHoldings,
};
use millrace_raft::offline::Draft as Rows;

use super::RestoreError;
use super::detach::{edit, retain};

/// The operator's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tokens {
    Keep,
    Revoke,
}

const TOKEN_ROWS: [&[u8]; 4] = [
    AccessTokens::PREFIX,
    AccessTokenIds::PREFIX,
    ExpiringTokens::PREFIX,
    IssuedTokens::PREFIX,
];

pub fn exist(rows: &Rows) -> Result<bool, StoreError> {
    Ok(!rows
        .rows::<AccessTokens>(AccessTokens::PREFIX, None, 1)?
        .is_empty())
}

/// Returns what was done; `None` if the rows have no tokens. Fails if they have some, and there is no choice.
pub async fn apply(rows: &Rows, choice: Option<Tokens>) -> Result<Option<Tokens>, RestoreError> {
    let has_tokens = exist(rows)?;
    if has_tokens && choice.is_none() {
        return Err(RestoreError::TokensUndecided);
    }
    if choice == Some(Tokens::Revoke) {
        retain(rows, Family::System, |key| {
            Ok(!TOKEN_ROWS.iter().any(|prefix| key.starts_with(prefix)))
        })
        .await?;
        edit::<TokenHoldings>(rows, TokenHoldings::PREFIX, |txn, id, holdings| {
            if holdings.basins == 0 {
                txn.remove::<TokenHoldings>(&id);
            } else {
                txn.write::<TokenHoldings>(
                    &id,
                    &Holdings {
                        tokens: 0,
                        ..holdings
                    },
                );
            }
        })
        .await?;
    }
    Ok(if has_tokens { choice } else { None })
}

#[cfg(test)]
mod tests {
    use millrace_api::access::Expiry;
    use millrace_api::name::AccessTokenId;
    use millrace_metadata::command::{InstallRootToken, IssueToken};
    use millrace_metadata::record::AccessTokenRecord;
    use millrace_metadata::state::kv::Read;
    use millrace_metadata::state::txn::Txn;
    use millrace_server_stores::fixture::Fixture;

    use super::*;

    fn system_rows(state: &dyn Read) -> Vec<(Vec<u8>, Vec<u8>)> {
        state.scan(Family::System, &[], None, 1000).unwrap()
    }

    #[tokio::test]
    async fn tokens_need_a_choice_and_revoking_leaves_only_root_secrets_and_basin_counts() {
        let (fixture, rows) = (Fixture::new().await, Rows::in_memory().unwrap());
        assert_eq!(apply(&rows, None).await.unwrap(), None);
        fixture.finalize().await;
        let token = |id: &str, issuers| AccessTokenRecord {
            id: AccessTokenId::new(id).unwrap(),
            secret_hash: [id.as_bytes()[0]; 32],
            scope: Default::default(),
            auto_prefix: false,
            stream_prefix: String::new(),
            expires_at: Some(Expiry::parse("2100-01-01T00:00:00Z").unwrap()),
            issuers,
        };
        let (meta, root) = (&fixture.cell.meta, token("root", Vec::new()));
        let mut issuer = root.as_issuer();
        meta.propose(InstallRootToken {
            token: root.clone(),
            first: true,
        })
        .await
        .unwrap();
        // More than a page of issuers.
        for id in ["a", "b", "c"] {
            let token = token(id, vec![issuer]);
            issuer = token.as_issuer();
            meta.propose(IssueToken {
                token,
                now_ms: 1,
                quotas: Vec::new(),
            })
            .await
            .unwrap();
        }
        let copied = system_rows(&meta.state().moment()).into_iter();
        rows.commit(
            copied
                .map(|(key, row)| ((Family::System, key), Some(row)))
                .collect(),
        )
        .unwrap();
        let mut txn = Txn::new(&rows);
        txn.write::<TokenHoldings>(&root.id, &Holdings { tokens: 1, basins: 2 });
        rows.commit(txn.into_changes()).unwrap();

        let before = system_rows(&rows);
        assert!(matches!(
            apply(&rows, None).await,
            Err(RestoreError::TokensUndecided)
        ));
        assert_eq!(
            apply(&rows, Some(Tokens::Keep)).await.unwrap(),
            Some(Tokens::Keep)
        );
        assert_eq!(system_rows(&rows), before);

        assert_eq!(
            apply(&rows, Some(Tokens::Revoke)).await.unwrap(),
            Some(Tokens::Revoke)
        );
        let mut keys = system_rows(&rows)
            .into_iter()
            .map(|(key, _)| key.escape_ascii().to_string());
        assert_eq!(keys.find(|key| key.contains("token")), None);
        let holdings = rows
            .rows::<TokenHoldings>(TokenHoldings::PREFIX, None, 9)
            .unwrap();
        assert_eq!(holdings, [(root.id, Holdings { tokens: 0, basins: 2 })]);
        assert!(
            rows.reader()
                .at_once(|state| state.is_root_secret(&root.secret_hash))
                .unwrap()
        );
    }
}
