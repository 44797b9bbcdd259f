//! The rule against a model that says the same in other words, and the JSON to the byte.

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::json;

use super::*;

fn names() -> impl Strategy<Value = Option<Names>> {
    let text = || "[ab]{0,2}";
    proptest::option::of(prop_oneof![
        text().prop_map(Names::Exact),
        text().prop_map(Names::Prefix)
    ])
}

fn rights() -> impl Strategy<Value = Rights> {
    any::<(bool, bool)>().prop_map(|(read, write)| Rights { read, write })
}

fn scope() -> impl Strategy<Value = Scope> {
    let groups = (rights(), rights(), rights()).prop_map(|(account, basin, stream)| Groups {
        account,
        basin,
        stream,
    });
    let ops = subsequence(Operation::ALL.to_vec(), 0..4);
    (names(), names(), names(), groups, ops).prop_map(|(basins, streams, access_tokens, op_groups, ops)| {
        Scope {
            basins,
            streams,
            access_tokens,
            op_groups,
            ops,
        }
    })
}

/// What is asked for: the names that the operation needs, and sometimes one too few.
fn request() -> impl Strategy<Value = (Operation, [Option<String>; 3])> {
    let name = || "[ab]{1,3}";
    (
        select(Operation::ALL),
        [name(), name(), name()],
        proptest::option::weighted(0.2, 0..3usize),
    )
        .prop_map(|(operation, names, left_out)| {
            let needed = needed(operation);
            let given = |at: usize| (needed[at] && left_out != Some(at)).then(|| names[at].clone());
            (operation, [given(0), given(1), given(2)])
        })
}

/// The names that an operation needs by its name.
fn needed(operation: Operation) -> [bool; 3] {
    let text = operation.as_str();
    let lists = text.starts_with("list-") && text != "list-streams";
    let on_token = matches!(text, "issue-access-token" | "revoke-access-token");
    let on_account = lists || text.contains("location") || text == "account-metrics";
    let on_basin = text.contains("basin") && !lists || text == "list-streams";
    let on_stream = !on_token && !on_account && !on_basin;
    [on_basin || on_stream, on_stream, on_token]
}

/// The groups as they are documented.
const GROUPS: [(&str, &str); 6] = [
    (
        "account read",
        "list-basins list-access-tokens account-metrics list-locations get-default-location",
    ),
    (
        "account write",
        "create-basin delete-basin reconfigure-basin issue-access-token revoke-access-token set-default-location",
    ),
    ("basin read", "list-streams basin-metrics get-basin-config"),
    ("basin write", "create-stream delete-stream reconfigure-stream"),
    ("stream read", "check-tail read stream-metrics get-stream-config"),
    ("stream write", "append trim fence"),
];

/// All names up to three letters that the scope allows, listed one by one.
fn listed(names: &Option<Names>) -> Vec<String> {
    let letters = ["", "a", "b"];
    let words = letters.iter().flat_map(|a| {
        letters
            .iter()
            .flat_map(move |b| letters.map(|c| format!("{a}{b}{c}")))
    });
    let fits = |word: &String| match names {
        None => false,
        Some(Names::Exact(only)) => word == only,
        Some(Names::Prefix(start)) => word.get(..start.len()) == Some(start),
    };
    words.filter(|word| !word.is_empty() && fits(word)).collect()
}

fn model(scope: &Scope, operation: Operation, asked: &[Option<String>; 3]) -> bool {
    let groups = serde_json::to_value(scope.op_groups).unwrap();
    let by_group = GROUPS.iter().any(|(group, operations)| {
        let (group, right) = group.split_once(' ').unwrap();
        groups[group][right] == true && operations.split(' ').any(|one| one == operation.as_str())
    });
    let allowed = [&scope.basins, &scope.streams, &scope.access_tokens].map(listed);
    let fits = |at: usize| {
        !needed(operation)[at] || asked[at].as_ref().is_some_and(|name| allowed[at].contains(name))
    };
    (by_group || scope.ops.contains(&operation)) && (0..3).all(fits)
}

fn permits_all(scope: &Scope, operation: Operation, [basin, stream, token]: &[Option<String>; 3]) -> bool {
    permits(
        scope,
        operation,
        basin.as_deref(),
        stream.as_deref(),
        token.as_deref(),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_scope_permits_what_the_model_does(scope in scope(), (operation, names) in request()) {
        prop_assert_eq!(permits_all(&scope, operation, &names), model(&scope, operation, &names));
    }

    #[test]
    fn a_scope_permits_all_that_a_covered_one_does(
        own in scope(), other in scope(), (operation, names) in request()
    ) {
        if own.covers(&other) && permits_all(&other, operation, &names) {
            prop_assert!(permits_all(&own, operation, &names));
        }
        prop_assert!(own.covers(&own) && Scope::all().covers(&own));
    }

    #[test]
    fn names_behind_a_prefix_are_the_same_names(names in names(), name in "[ab]{1,3}", prefix in "[ab]{0,2}") {
        let names = names.unwrap_or(Names::Exact(String::new()));
        let behind = names.behind(&prefix);
        prop_assert_eq!(behind.contain(&format!("{prefix}{name}")), names.contain(&name));
        prop_assert_eq!(behind.without(&prefix), Some(names));
    }
}

#[test]
fn every_operation_is_in_one_group() {
    let mut all: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
    let mut known: Vec<_> = Operation::ALL.iter().map(|one| one.as_str()).collect();
    all.sort_unstable();
    known.sort_unstable();
    assert_eq!(all, known);
}

#[test]
fn a_scope_is_shown_as_it_was_asked_for() {
    let shown = |asked: serde_json::Value| {
        let scope: Scope = serde_json::from_value(asked).unwrap();
        serde_json::to_value(scope).unwrap()
    };
    let rights = |read: bool, write: bool| json!({"read": read, "write": write});
    let none = rights(false, false);
    let groups = json!({"account": none, "basin": none, "stream": none});
    assert_eq!(shown(json!({})), json!({"op_groups": groups, "ops": []}));
    assert_eq!(
        shown(json!({
            "basins": {"prefix": ""}, "streams": {"exact": ""}, "access_tokens": null,
            "op_groups": {"account": null, "stream": {"read": true, "write": null}},
            "ops": ["trim", "append", "trim"],
        })),
        json!({
            "basins": {"prefix": ""}, "streams": {"exact": ""},
            "op_groups": {"account": none, "basin": none, "stream": rights(true, false)},
            "ops": ["trim", "append"],
        })
    );
    for wrong in [
        json!({"ops": ["fly"]}),
        json!({"ops": "append"}),
        json!({"basins": {"regex": "a"}}),
        json!({"basins": {"exact": "a", "prefix": "b"}}),
        json!({"basins": "a"}),
        json!({"op_groups": {"stream": {"read": "yes"}}}),
    ] {
        assert!(serde_json::from_value::<Scope>(wrong.clone()).is_err(), "{wrong}");
    }
}

#[test]
fn names_that_nothing_can_have_are_refused() {
    let check = |scope: serde_json::Value| serde_json::from_value::<Scope>(scope).unwrap().check();
    let (long_stream, long_id) = ("x".repeat(513), "x".repeat(97));
    for good in [
        json!({}),
        json!({"basins": {"exact": ""}, "streams": {"prefix": ""}, "access_tokens": {"exact": "a"}}),
        json!({"basins": {"exact": "my-basin"}, "streams": {"exact": "a/b"}}),
        json!({"basins": {"prefix": "my-"}, "access_tokens": {"prefix": "ci/"}}),
    ] {
        assert!(check(good.clone()).is_ok(), "{good}");
    }
    for bad in [
        json!({"basins": {"exact": "short"}}),
        json!({"basins": {"prefix": "My"}}),
        json!({"streams": {"exact": ".."}}),
        json!({"streams": {"prefix": long_stream}}),
        json!({"access_tokens": {"exact": long_id}}),
    ] {
        assert!(check(bad.clone()).is_err(), "{bad}");
    }
}

#[test]
fn an_expiry_is_shown_as_it_was_written_and_compared_as_a_time() {
    let expiry = |text: &str| Expiry::parse(text).unwrap();
    let written = "2030-01-02T03:04:05.123456789+01:00";
    assert_eq!(expiry(written).to_string(), written);
    assert_eq!(expiry(written), expiry("2030-01-02T02:04:05.123456789Z"));
    assert!(expiry("2030-01-02T02:04:05.123456788Z") < expiry(written));
    let soon = expiry("1970-01-01T00:00:01.000000001Z");
    assert!(!soon.has_come(1000) && soon.has_come(1001));
    assert_eq!(soon.ms(), 1001);
    for wrong in [
        "",
        "tomorrow",
        "2030-01-02",
        "1893456000",
        &format!("2030-01-02T03:04:05.{}Z", "0".repeat(60)),
    ] {
        assert!(Expiry::parse(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn a_long_list_of_operations_is_parsed_in_linear_time() {
    let scope = |count: usize| {
        let ops = [vec!["read"; count], vec!["trim"; count]].concat();
        json!({"ops": ops}).to_string()
    };
    millrace_testkit::linear::assert_linear("ops", 20_000, scope, |text| {
        let scope: Scope = serde_json::from_str(text).unwrap();
        assert_eq!(scope.ops, [Operation::Read, Operation::Trim]);
    });
}
