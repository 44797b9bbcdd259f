//! Who may see usage that is summed over all basins, or over all streams of a basin.
//!
//! A token for some of those names is a tenant's, and may not. One for all may, and so may one for none: it is for billing or
//! monitoring, and reads no data. So leaving the names out can widen a token, which is checked when one is issued.

use millrace_api::access::{Names, Operation, Scope};

/// Whether the token sees the totals behind `account-metrics`, or behind `basin-metrics`.
pub(super) fn are_seen(operation: Operation, scope: &Scope, stream_prefix: &str) -> bool {
    let is_some = |names: &Option<Names>| matches!(names, Some(Names::Exact(name) | Names::Prefix(name)) if !name.is_empty());
    let has_basin = is_some(&scope.basins) || scope.basins == Some(Names::all());
    let is_whole = match operation {
        Operation::AccountMetrics => !is_some(&scope.basins),
        Operation::BasinMetrics => has_basin && !is_some(&scope.streams),
        _ => false,
    };
    is_whole && stream_prefix.is_empty() && scope.grants(operation)
}

/// Why a token with this scope and stream prefix may not issue the `new` one, if that would see more totals.
pub(super) fn widened(own: (&Scope, &str), new: (&Scope, &str)) -> Option<String> {
    let kinds = [
        (Operation::AccountMetrics, "basins"),
        (Operation::BasinMetrics, "streams"),
    ];
    let (operation, kind) = kinds
        .into_iter()
        .find(|(operation, _)| are_seen(*operation, new.0, new.1) && !are_seen(*operation, own.0, own.1))?;
    Some(format!(
        "has {operation} but no {kind} in its scope: it would see the usage of all {kind}, which the issuing \
         token cannot; add {kind} to the scope"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(basins: Option<&str>, streams: Option<&str>) -> Scope {
        let prefix = |text: &str| Names::Prefix(text.into());
        Scope {
            basins: basins.map(prefix),
            streams: streams.map(prefix),
            ..Scope::all()
        }
    }

    #[test]
    fn leaving_names_out_shows_totals_and_only_who_sees_them_may_pass_them_on() {
        let (root, tenant) = (Scope::all(), scope(Some("team"), Some("a/")));
        let no_streams = Scope {
            streams: Some(Names::Exact(String::new())),
            ..tenant.clone()
        };
        for (operation, billing) in [
            (Operation::AccountMetrics, scope(None, None)),
            (Operation::BasinMetrics, scope(Some("team"), None)),
            (Operation::BasinMetrics, no_streams),
        ] {
            assert!(are_seen(operation, &billing, "") && !are_seen(operation, &tenant, ""));
            assert_eq!(widened((&root, ""), (&billing, "")), None);
            let why = widened((&tenant, ""), (&billing, "")).unwrap();
            assert!(why.contains(operation.as_str()), "{why}");

            assert!(
                !are_seen(operation, &billing, "a/"),
                "it inherits a hidden prefix"
            );
            assert_eq!(widened((&tenant, "a/"), (&billing, "a/")), None);
            let without_metrics = Scope {
                op_groups: Default::default(),
                ops: vec![Operation::ListAccessTokens],
                ..billing
            };
            assert_eq!(widened((&tenant, ""), (&without_metrics, "")), None);
        }
    }
}
