//! Keeps each log event on one line and free of terminal escape sequences, whatever its message and fields contain.

use std::fmt;

use millrace_api::printable;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Escapes what another format writes.
pub struct Escaped<F> {
    format: F,
    escape: fn(&str) -> String,
}

impl<F> Escaped<F> {
    pub fn text(format: F) -> Self {
        Self {
            format,
            escape: printable::line,
        }
    }

    pub fn json(format: F) -> Self {
        Self {
            format,
            escape: printable::json,
        }
    }
}

impl<S, N, F> FormatEvent<S, N> for Escaped<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        ctx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.format.format_event(ctx, Writer::new(&mut line), event)?;
        let line = line.strip_suffix('\n').unwrap_or(&line);
        writeln!(writer, "{}", (self.escape)(line))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Arc;

    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::{Layer, Registry};

    use super::*;

    const NAME: &str = "x\x1b[2J\nforged\u{9b}\u{202e}";

    /// The one line that a layer writes for an event with the name in its span, a field and the message.
    fn logged<L: Layer<Registry> + Send + Sync>(layer: impl FnOnce(Arc<std::fs::File>) -> L) -> String {
        let mut file = Arc::new(tempfile::tempfile().unwrap());
        let subscriber = tracing_subscriber::registry().with(layer(file.clone()));
        tracing::subscriber::with_default(subscriber, || {
            let _span = tracing::info_span!("request", stream = %NAME).entered();
            tracing::warn!(stream = %NAME, "failed to read {NAME}");
        });
        let mut text = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut text).unwrap();
        let line = text.strip_suffix('\n').unwrap();
        assert!(line.chars().all(|c| matches!(c, ' '..='~')), "{line:?}");
        line.to_owned()
    }

    #[test]
    fn a_name_cannot_forge_a_line_of_text() {
        let line = logged(|file| {
            let layer = tracing_subscriber::fmt::layer().with_writer(file);
            layer.with_ansi(false).map_event_format(Escaped::text)
        });
        assert!(
            line.ends_with(r"stream=x\u{1b}[2J\nforged\u{9b}\u{202e}"),
            "{line}"
        );
    }

    #[test]
    fn json_has_the_exact_name() {
        let line = logged(|file| {
            let layer = tracing_subscriber::fmt::layer().with_writer(file);
            layer.json().map_event_format(Escaped::json)
        });
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!(event["fields"]["stream"], NAME);
    }
}
