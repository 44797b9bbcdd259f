//! The files of `web/`, embedded as they are. They are compressed once, when the first one is requested.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::LazyLock;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use include_dir::{Dir, File, include_dir};
use sha2::{Digest, Sha256};

static WEB: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/web");

/// By their paths below `/console/`.
pub static ASSETS: LazyLock<BTreeMap<&str, Asset>> = LazyLock::new(|| {
    let (mut assets, mut dirs) = (BTreeMap::new(), vec![&WEB]);
    while let Some(dir) = dirs.pop() {
        dirs.extend(dir.dirs());
        assets.extend(dir.files().filter_map(load));
    }
    assets
});

pub struct Asset {
    pub content_type: &'static str,
    pub plain: Bytes,
    pub gzip: Bytes,
    /// Weak, because both encodings share it.
    pub etag: String,
}

/// `None` for files that are not for browsers, such as type declarations.
fn load(file: &'static File<'static>) -> Option<(&'static str, Asset)> {
    let content_type = match file.path().extension()?.to_str()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    let mut gzip = Vec::new();
    GzEncoder::new(file.contents(), Compression::default())
        .read_to_end(&mut gzip)
        .expect("compressing in memory does not fail");
    let asset = Asset {
        content_type,
        plain: Bytes::from_static(file.contents()),
        gzip: gzip.into(),
        etag: format!("W/\"{:.16x}\"", Sha256::digest(file.contents())),
    };
    Some((file.path().to_str()?, asset))
}
