//! Store URLs for logs and messages.

use millrace_api::printable::without_userinfo;

/// The URL without anything that may be secret.
pub fn redacted(url: &str) -> String {
    let Ok(mut parsed) = url::Url::parse(url) else {
        return "(not a URL)".into();
    };
    let _ = parsed.set_password(None);
    let _ = parsed.set_username("");
    parsed.set_fragment(None);
    // An endpoint is a URL itself. A mistyped separator leaves the following settings in a value or in the path.
    let public_part = |text: &str| {
        let text = text.split(['?', '&', ';']).next().unwrap_or_default();
        let before_a_value = &text[..text.rfind('=').unwrap_or(0)];
        let end = before_a_value.find([',', ' ', '|', '%']).unwrap_or(text.len());
        without_userinfo(&text[..end])
    };
    if parsed.scheme() != "file" {
        let path = public_part(parsed.path());
        parsed.set_path(&path);
    }
    let public: Vec<(String, String)> = parsed
        .query_pairs()
        .filter(|(name, _)| matches!(&**name, "endpoint" | "region"))
        .map(|(name, value)| (name.into_owned(), public_part(&value)))
        .collect();
    parsed.set_query(None);
    if !public.is_empty() {
        parsed.query_pairs_mut().extend_pairs(public);
    }
    parsed.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_a_store_url_are_not_shown() {
        let url = "s3://bucket/p?endpoint=http://127.0.0.1:8333&access_key_id=ak&secret_access_key=sk";
        let shown = redacted(url);
        assert!(shown.contains("127.0.0.1"), "{shown}");
        assert!(!shown.contains("sk") && !shown.contains("=ak"), "{shown}");
    }

    #[test]
    fn nor_are_those_in_an_endpoint_or_a_mistyped_url() {
        for url in [
            "s3://HIDDEN:HIDDEN@bucket/p#HIDDEN",
            "s3://bucket/p?endpoint=http://user:HIDDEN@localhost:9",
            "az://bucket/p?endpoint=http://localhost:9/?sig=HIDDEN",
            "s3://bucket/p?endpoint=http://localhost:9,secret_access_key=HIDDEN",
            "s3://bucket/p?region=x secret_access_key=HIDDEN",
            "s3://bucket/p secret_access_key=HIDDEN",
            "s3://bucket/p&secret_access_key=HIDDEN",
            "s3://bucket/p?region=x;secret_access_key=HIDDEN",
        ] {
            let shown = redacted(url);
            assert!(
                shown.contains("://bucket/p") && !shown.contains("HIDDEN"),
                "{shown}"
            );
        }
    }
}
