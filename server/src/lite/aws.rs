//! Where `s2 lite`'s AWS configuration differs from that of Millrace's stores.

use std::path::Path;

use anyhow::ensure;

use super::Variables;

/// Any of these gives credentials without a profile.
const CREDENTIALS: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];
const PROFILES: [&str; 3] = ["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"];
/// Without any of these, the bucket is at AWS and its region is unknown.
const REGIONS_AND_ENDPOINTS: [&str; 5] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT",
];

/// Refuses a profile as the only source of credentials: the machine's role would silently take its place.
pub fn check(variables: &Variables, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    let is_set = |name: &str| variables.contains_key(name);
    if let Some(name) = PROFILES.into_iter().find(|name| is_set(name)) {
        ensure!(
            CREDENTIALS.into_iter().any(is_set),
            "{name} is set, but Millrace does not read AWS profiles: set AWS_ACCESS_KEY_ID, \
             AWS_SECRET_ACCESS_KEY and AWS_REGION (`aws configure export-credentials --format env` prints a \
             profile's keys), or unset {name} to use the machine's role"
        );
        warnings.push(format!("ignoring {name}: Millrace does not read AWS profiles"));
    }
    if !REGIONS_AND_ENDPOINTS.into_iter().any(is_set) {
        warnings.push(
            "AWS_REGION is not set; using us-east-1. Unlike `s2 lite`, Millrace does not take the region \
             from a profile or from the machine"
                .into(),
        );
    }
    Ok(())
}

/// A warning if `s2 lite` may have used the default profile. Not an error: such files often hold only a region.
pub fn unread_default_profile(variables: &Variables) -> Option<String> {
    if CREDENTIALS.into_iter().any(|name| variables.contains_key(name)) {
        return None;
    }
    let directory = Path::new(variables.get("HOME")?).join(".aws");
    let files = ["credentials", "config"].map(|name| directory.join(name));
    let file = files.into_iter().find(|file| file.exists())?;
    Some(format!(
        "ignoring {file:?}: Millrace does not read AWS profiles, and will use the machine's role. For other \
         credentials, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    ))
}

/// The variables for `--wal-bucket`: each `S2LITE_WAL_AWS_*` variable replaces its `AWS_*` counterpart.
pub fn for_wal(variables: &Variables) -> anyhow::Result<Variables> {
    let overrides: Variables = variables
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("S2LITE_WAL_")?.to_owned(), value.clone())))
        .filter(|(name, _)| name.starts_with("AWS_"))
        .collect();
    let has_key = overrides.contains_key("AWS_ACCESS_KEY_ID");
    ensure!(
        has_key == overrides.contains_key("AWS_SECRET_ACCESS_KEY"),
        "only one of S2LITE_WAL_AWS_ACCESS_KEY_ID and S2LITE_WAL_AWS_SECRET_ACCESS_KEY is set: set both or \
         neither"
    );
    let mut merged = variables.clone();
    if has_key {
        // It belongs to the other key.
        merged.remove("AWS_SESSION_TOKEN");
    }
    if overrides.contains_key("AWS_ENDPOINT_URL_S3") {
        // The scheme of that endpoint decides.
        merged.remove("AWS_ALLOW_HTTP");
    }
    merged.extend(overrides);
    Ok(merged)
}
