//! Which basins and streams are copied.

use millrace_api::name::{BasinName, InvalidName, StreamName};

/// The default name of Millrace's audit basin. Only nodes write to it, and the target keeps its own.
pub const AUDIT_BASIN: &str = "millrace-audit";

/// A basin, or one stream of it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    pub basin: BasinName,
    pub stream: Option<StreamName>,
}

impl Name {
    /// Parses `BASIN` or `BASIN/STREAM`, also after `s2://`.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let text = text.strip_prefix("s2://").unwrap_or(text);
        let (basin, stream) = match text.split_once('/') {
            Some((basin, stream)) => (basin, Some(stream)),
            None => (text, None),
        };
        Ok(Self {
            basin: BasinName::new(basin)?,
            stream: stream.map(StreamName::new).transpose()?,
        })
    }
}

pub struct Selection {
    /// Empty for all.
    pub basins: Vec<BasinName>,
    pub excluded: Vec<Name>,
    pub only_stream: Option<StreamName>,
}

impl Selection {
    pub fn has_basin(&self, basin: &BasinName) -> bool {
        let is_wanted = if self.basins.is_empty() {
            basin.as_str() != AUDIT_BASIN
        } else {
            self.basins.contains(basin)
        };
        is_wanted && !self.excludes(basin, None)
    }

    pub fn has_stream(&self, basin: &BasinName, stream: &StreamName) -> bool {
        self.only_stream.as_ref().is_none_or(|only| only == stream) && !self.excludes(basin, Some(stream))
    }

    /// Whether `--exclude` names this stream, or with `None` this whole basin.
    pub fn excludes(&self, basin: &BasinName, stream: Option<&StreamName>) -> bool {
        self.excluded
            .iter()
            .any(|name| name.basin == *basin && name.stream.as_ref() == stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn basin(name: &str) -> BasinName {
        BasinName::new(name).unwrap()
    }

    #[test]
    fn the_audit_basin_is_copied_only_on_request() {
        let mut selection = Selection {
            only_stream: None,
            basins: Vec::new(),
            excluded: Vec::new(),
        };
        assert!(selection.has_basin(&basin("my-basin")) && !selection.has_basin(&basin(AUDIT_BASIN)));
        selection.basins.push(basin(AUDIT_BASIN));
        assert!(!selection.has_basin(&basin("my-basin")) && selection.has_basin(&basin(AUDIT_BASIN)));
    }

    #[test]
    fn excluding_a_stream_keeps_the_rest_of_its_basin() {
        let selection = Selection {
            only_stream: None,
            basins: Vec::new(),
            excluded: ["s2://my-basin/logs/eu", "old-basin"]
                .map(|name| Name::parse(name).unwrap())
                .into(),
        };
        let has = |stream| selection.has_stream(&basin("my-basin"), &StreamName::new(stream).unwrap());
        assert!(selection.has_basin(&basin("my-basin")) && has("logs") && !has("logs/eu"));
        assert!(!selection.has_basin(&basin("old-basin")));
        assert!(Name::parse("my-basin/").is_err());
    }
}
