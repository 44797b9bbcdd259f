//! The file with the keys of encrypted streams. Errors never quote it, because any part of it may be a key.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::text;
use reqwest::header::HeaderValue;
use toml::Spanned;

use crate::select::Name;

const KEY_LEN: usize = 32;
const FORMAT: &str = r#"each line must be "BASIN" = "KEY" or "BASIN/STREAM" = "KEY", with straight quotes"#;

#[derive(Default)]
pub struct Keys(HashMap<Name, HeaderValue>);

impl Keys {
    pub fn load(path: &Path) -> Result<Self> {
        let bytes =
            std::fs::read(path).with_context(|| format!("failed to read --keys {}", path.display()))?;
        Self::parse(&bytes).with_context(|| format!("invalid --keys {}", path.display()))
    }

    fn parse(bytes: &[u8]) -> Result<Self> {
        let file = text::decode(bytes)?;
        let line_of = |at: usize| 1 + file.bytes().take(at).filter(|byte| *byte == b'\n').count();
        let entries = toml::from_str::<BTreeMap<String, Spanned<String>>>(&file).map_err(|error| {
            let line = line_of(error.span().map_or(0, |span| span.start));
            anyhow!("line {line}: {FORMAT}, and no name may appear twice")
        })?;
        let mut keys = HashMap::new();
        for (name, key) in entries {
            let at = key.span().start;
            let name = Name::parse(&name).map_err(|error| anyhow!("line {}: {error}", line_of(at)))?;
            let key = text::trim(key.get_ref());
            if !STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_LEN) {
                bail!(
                    "line {}: a key must be {KEY_LEN} bytes in padded base64",
                    line_of(at)
                );
            }
            let mut key = HeaderValue::from_str(key)?;
            key.set_sensitive(true);
            if keys.insert(name, key).is_some() {
                bail!("line {}: the name appears twice", line_of(at));
            }
        }
        Ok(Self(keys))
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    pub fn basins(&self) -> BTreeSet<&BasinName> {
        self.0.keys().map(|name| &name.basin).collect()
    }

    /// The stream's own key, or else its basin's.
    pub fn get(&self, basin: &BasinName, stream: &StreamName) -> Option<&HeaderValue> {
        [Some(stream.clone()), None].into_iter().find_map(|stream| {
            let basin = basin.clone();
            self.0.get(&Name { basin, stream })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_key_takes_precedence_over_its_basin_key() {
        let (a, b) = (STANDARD.encode([1; KEY_LEN]), STANDARD.encode([2; KEY_LEN]));
        let file = format!("\u{feff}# keys\r\nmy-basin = '{a}'\r\n\"my-basin/a b/c\" = \" {b}\"\r\n");
        let keys = Keys::parse(file.as_bytes()).unwrap();
        let get = |basin: &str, stream: &str| {
            let key = keys.get(&basin.parse().unwrap(), &stream.parse().unwrap());
            key.map(|key| key.to_str().unwrap().to_owned())
        };
        assert_eq!(get("my-basin", "other"), Some(a));
        assert_eq!(get("my-basin", "a b/c"), Some(b));
        assert_eq!(get("other-basin", "a b/c"), None);
    }

    #[test]
    fn errors_name_the_line_and_never_the_key() {
        let key = STANDARD.encode([7; KEY_LEN]);
        for line in [
            format!("my-basin = {key}"),
            format!("my-basin {key}"),
            format!("my-basin = '{}'", &key[..40]),
            format!("'{key}' = 'my-basin'"),
            format!("my-basin = ['{key}']"),
            format!("first-basin = '{key}'"),
            format!("'s2://first-basin' = '{key}'"),
        ] {
            let file = format!("first-basin = '{key}'\n{line}\n");
            let error = format!("{:#}", Keys::parse(file.as_bytes()).err().unwrap());
            assert!(error.starts_with("line 2: "), "{line}: {error}");
            assert!(!error.contains(&key[..8]), "{error}");
        }
    }
}
