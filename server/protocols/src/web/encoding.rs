//! The `Accept-Encoding` header.

use axum::http::{HeaderMap, header};
use millrace_api::s2s::Compression;

use super::media::{essence, weight};

/// The client's weights for the codings that the server has. Zero means that it does not accept one.
#[derive(Default)]
pub(crate) struct AcceptEncoding {
    gzip: f32,
    zstd: f32,
}

impl AcceptEncoding {
    pub fn of(headers: &HeaderMap) -> Self {
        let lines = headers.get_all(header::ACCEPT_ENCODING).into_iter();
        let mut accepted = Self::default();
        for offer in lines
            .filter_map(|it| it.to_str().ok())
            .flat_map(|it| it.split(','))
        {
            let is = |name| essence(offer).eq_ignore_ascii_case(name);
            if is("gzip") || is("x-gzip") {
                accepted.gzip = accepted.gzip.max(weight(offer));
            } else if is("zstd") {
                accepted.zstd = accepted.zstd.max(weight(offer));
            }
        }
        accepted
    }

    pub fn allows_gzip(&self) -> bool {
        self.gzip > 0.0
    }

    /// The coding with the greatest weight, and zstd of two equal ones.
    pub fn preferred(&self) -> Compression {
        if self.zstd > 0.0 && self.zstd >= self.gzip {
            Compression::Zstd
        } else if self.allows_gzip() {
            Compression::Gzip
        } else {
            Compression::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_103_zstd_is_preferred_over_gzip_over_nothing() {
        for (lines, expected) in [
            (&[""][..], Compression::None),
            (&["identity, br"], Compression::None),
            (&["gzip"], Compression::Gzip),
            (&["gzip, ZSTD"], Compression::Zstd),
            (&["gzip", "zstd"], Compression::Zstd),
            (&["zstd;q=0, gzip;q=0.5"], Compression::Gzip),
            (&["zstd;q=0.4, gzip;q=0.5"], Compression::Gzip),
            (&["zstd ; q=0.000 , gzip; Q=0"], Compression::None),
            (&["zstd;q=0.001"], Compression::Zstd),
            (&["zstdx, xgzip, gzip;q=NaN"], Compression::None),
        ] {
            let lines = lines
                .iter()
                .map(|it| (header::ACCEPT_ENCODING, it.parse().unwrap()));
            let headers = HeaderMap::from_iter(lines);
            assert_eq!(AcceptEncoding::of(&headers).preferred(), expected, "{headers:?}");
        }
    }
}
