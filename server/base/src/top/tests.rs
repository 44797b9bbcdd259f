use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const BASIN: &str = "some-basin";

fn source(stream: &str) -> Source {
    Source {
        client: IpAddr::from([192, 0, 2, 1]),
        token: Some(AccessTokenId::new("writer").unwrap()),
        basin: Some(BasinName::new(BASIN).unwrap()),
        stream: Some(StreamName::new(stream).unwrap()),
    }
}

fn exactly(value: f64) -> Bounds {
    Bounds {
        min: value,
        max: value,
    }
}

#[test]
fn one_busy_stream_among_100_000_comes_first() {
    let began = Instant::now();
    let (top, busy) = (Top::new(began), source("busy"));
    for number in 0..100_000 {
        top.add(began, &source(&format!("quiet-{number}")), [100, 0, 1]);
        // Half a percent of the load.
        if number % 200 == 199 {
            top.add(began, &busy, [100, 0, 1]);
        }
    }
    let report = top.report(began + Duration::from_secs(1), Kind::Streams);
    for (measure, each) in [(Measure::Appended, 100.0), (Measure::Requests, 1.0)] {
        let rates = &report.rates[measure as usize];
        assert_eq!(rates.ranked()[0], "some-basin/busy");
        let Bounds { min, max } = rates.of("some-basin/busy");
        assert!((min..=max).contains(&(500.0 * each)), "{min}..{max}");
        assert_eq!(rates.total, 100_500.0 * each);
        assert_eq!(rates.listed.len(), COUNTERS);
    }
    assert_eq!(report.rates[Measure::Read as usize], Estimates::default());
}

#[test]
fn a_steady_rate_is_reported_exactly_and_forgotten_after_two_windows() {
    let began = Instant::now();
    let at = |seconds| began + Duration::from_secs(seconds);
    let top = Top::new(began);
    for second in 0..45 {
        top.add(at(second), &source("steady"), [300, 0, 3]);
        for (kind, name) in [
            (Kind::Streams, "some-basin/steady"),
            (Kind::Basins, BASIN),
            (Kind::Tokens, "writer"),
            (Kind::Clients, "192.0.2.1"),
        ] {
            let rates = top.report(at(second + 1), kind).rates;
            let expected = [300.0, 0.0, 3.0].map(exactly);
            assert_eq!(rates.map(|rates| rates.of(name)), expected, "{second}");
        }
    }
    let fading = top.report(at(55), Kind::Basins);
    assert_eq!(fading.span, Duration::from_secs(15));
    assert_eq!(fading.rates[0].of(BASIN), exactly(100.0));
    assert_eq!(top.report(at(60), Kind::Basins).rates[0], Estimates::default());
}

#[test]
fn load_that_waited_in_a_buffer_keeps_its_time() {
    let began = Instant::now();
    let (top, later) = (Top::new(began), began + 4 * WINDOW);
    top.add(later, &source("new"), [0, 0, 1]);
    top.add(began, &source("old"), [0, 0, 1]);
    let report = top.report(later, Kind::Streams);
    assert_eq!(report.rates[2].ranked(), ["some-basin/new"]);
}

/// Keys with weights, of which a few are frequent.
fn load() -> impl Strategy<Value = Vec<(u64, u64)>> {
    let key = prop_oneof![0..3_u64, 0..60_u64];
    let weight = prop_oneof![0..4_u64, 0..1000_u64];
    prop::collection::vec((key, weight), 0..200)
}

proptest! {
    #[test]
    fn bounds_hold_for_any_load_on_any_number_of_nodes(
        nodes in prop::collection::vec(load(), 1..4),
        capacity in 1..20_usize,
    ) {
        let (mut sum, mut truth) = (Estimates::default(), BTreeMap::<u64, f64>::new());
        for load in nodes {
            let mut summary = Summary::new(capacity);
            for (key, weight) in load {
                summary.add(key, weight, || key);
                *truth.entry(key).or_default() += weight as f64;
            }
            let estimates = summary.estimates();
            prop_assert!(estimates.listed.len() <= capacity);
            sum.add(&estimates);
        }
        prop_assert_eq!(sum.total, truth.values().sum::<f64>());
        for (key, load) in truth {
            let Bounds { min, max } = sum.of(&key.to_string());
            prop_assert!((min..=max).contains(&load), "{} is not in {}..{}", load, min, max);
            prop_assert!((max - min) * capacity as f64 <= sum.total);
            if load * capacity as f64 > sum.total {
                prop_assert!(sum.listed.contains_key(&key.to_string()));
            }
        }
    }
}
