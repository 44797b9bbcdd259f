//! Metrics for those who do not know OpenMetrics.

/// From OpenMetrics to the text format 0.0.4 of Prometheus. Samples are the same in both. But there a counter is
/// announced under the name that its sample has, with `_total`; readers drop a sample that they take for another metric.
pub fn for_prometheus(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    // A metric's help comes before its type.
    let mut help = None;
    for line in open_metrics.lines() {
        let comment = line
            .strip_prefix("# ")
            .and_then(|comment| comment.split_once(' '));
        match comment {
            Some(("HELP", of)) => help = of.split_once(' '),
            Some(("TYPE", of)) => {
                let (name, kind) = of.split_once(' ').unwrap_or((of, "untyped"));
                let suffix = if kind == "counter" { "_total" } else { "" };
                if let Some((_, help)) = help.take() {
                    text += &format!("# HELP {name}{suffix} {help}\n");
                }
                text += &format!("# TYPE {name}{suffix} {kind}\n");
            }
            // `UNIT`, which it does not know.
            Some(_) => {}
            None if line == "# EOF" => {}
            None => {
                text += line;
                text.push('\n');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_announced_as_their_samples_are_called() {
        let open_metrics = "\
# HELP millrace_flushes Flushes of channels.
# TYPE millrace_flushes counter
millrace_flushes_total 5
# HELP millrace_wal_put_seconds Creates.
# TYPE millrace_wal_put_seconds histogram
# UNIT millrace_wal_put_seconds seconds
millrace_wal_put_seconds_bucket{le=\"+Inf\",zone=\"0\"} 1
# HELP millrace_raft_term Term.
# TYPE millrace_raft_term gauge
millrace_raft_term 1
# EOF
";
        let prometheus = "\
# HELP millrace_flushes_total Flushes of channels.
# TYPE millrace_flushes_total counter
millrace_flushes_total 5
# HELP millrace_wal_put_seconds Creates.
# TYPE millrace_wal_put_seconds histogram
millrace_wal_put_seconds_bucket{le=\"+Inf\",zone=\"0\"} 1
# HELP millrace_raft_term Term.
# TYPE millrace_raft_term gauge
millrace_raft_term 1
";
        assert_eq!(for_prometheus(open_metrics), prometheus);
    }
}
