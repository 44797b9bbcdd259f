//! The settings of backups.

use std::time::Duration;

use millrace_server_backup::{OwnPlaces, Schedule};

use super::{ConfigError, ExpressZone, NodeConfig, Settings};

const EVERY_DEFAULT: Duration = Duration::from_secs(3600);
const EVERY_MIN: Duration = Duration::from_secs(1);
const EVERY_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
const RATE_MIN: u64 = 64 << 10;
const KEEP_DEFAULT: Duration = Duration::from_secs(30 * 24 * 3600);

/// `None` without a target.
pub(super) fn resolve(settings: &Settings) -> Result<Option<Schedule>, ConfigError> {
    let every = settings.backup_every.unwrap_or(EVERY_DEFAULT);
    let verify_every = settings.backup_verify_every;
    for (name, value) in [
        ("backup-every", Some(every)),
        ("backup-verify-every", verify_every),
    ] {
        if let Some(value) = value.filter(|value| !(EVERY_MIN..=EVERY_MAX).contains(value)) {
            let got = humantime::format_duration(value);
            return Err(ConfigError::Invalid(format!(
                "{name} must be between 1s and 365d (got {got})"
            )));
        }
    }
    let keep = settings.backup_keep.unwrap_or(KEEP_DEFAULT);
    Ok(settings.backup.clone().map(|url| Schedule {
        url,
        every,
        keep,
        verify_every: verify_every.unwrap_or(keep.clamp(EVERY_MIN, Schedule::VERIFY_EVERY_DEFAULT)),
    }))
}

pub(super) fn rate(settings: &Settings) -> Result<Option<u64>, ConfigError> {
    match settings.backup_rate.map(|rate| rate.as_u64()) {
        None | Some(0) => Ok(None),
        Some(rate) if rate < RATE_MIN => Err(super::size_error("backup-rate", "at least", RATE_MIN, rate)),
        rate => Ok(rate),
    }
}

/// Refuses a scheduled target that could never be used.
pub(super) fn check(config: &NodeConfig) -> Result<(), ConfigError> {
    let Some(schedule) = &config.backup else {
        return Ok(());
    };
    let checked = config.own_places().check_spelling(&schedule.url);
    checked.map_err(|error| ConfigError::Invalid(format!("invalid backup setting: {error}")))
}

impl NodeConfig {
    /// Where no backup may go.
    pub fn own_places(&self) -> OwnPlaces {
        let zones = self.express.iter().flat_map(|express| &express.zones);
        let zones = zones.filter_map(|zone| match zone {
            ExpressZone::Url(url) => Some(url),
            ExpressZone::Disk(_) => None,
        });
        OwnPlaces {
            data_dir: self.data_dir.clone(),
            stores: self.store.iter().chain(zones).cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(text: &str) -> Result<Option<Schedule>, String> {
        let config = NodeConfig::resolve(toml::from_str(text).unwrap());
        config
            .map(|config| config.backup)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_target_alone_means_hourly_backups_for_thirty_days() {
        assert!(resolved("backup-every = '5m'").unwrap().is_none());
        let schedule = resolved("backup = 's3://backups/a'").unwrap().unwrap();
        assert_eq!((schedule.every, schedule.keep), (EVERY_DEFAULT, KEEP_DEFAULT));
        let text = "backup = 's3://backups/a'\nbackup-every = '5m'\nbackup-keep = '2h'";
        let schedule = resolved(text).unwrap().unwrap();
        assert_eq!((schedule.every.as_secs(), schedule.keep.as_secs()), (300, 7200));
    }

    #[test]
    fn files_are_verified_within_backup_keep_and_at_least_every_thirty_days() {
        for (setting, expected) in [
            ("", KEEP_DEFAULT.as_secs()),
            ("backup-keep = '2h'", 7200),
            ("backup-keep = '0s'", 1),
            ("backup-keep = '10y'", KEEP_DEFAULT.as_secs()),
            ("backup-keep = '2h'\nbackup-verify-every = '3h'", 10_800),
        ] {
            let schedule = resolved(&format!("backup = 's3://b'\n{setting}"))
                .unwrap()
                .unwrap();
            assert_eq!(schedule.verify_every.as_secs(), expected, "{setting}");
        }
    }

    #[test]
    fn bad_settings_are_refused_without_showing_secrets() {
        for (text, expected) in [
            ("backup = 's3://b'\nbackup-every = '0s'", "backup-every must be"),
            ("backup-verify-every = '0s'", "backup-verify-every must be"),
            ("backup-rate = '63 KiB'", "backup-rate must be at least"),
            ("backup = '/backups'", "file:///DIR"),
            (
                "data-dir = '/d'\nbackup = 'file:///d/backups'",
                "data directory /d",
            ),
            (
                "store = 's3://b/p'\nbackup = 's3://b/p/q?secret_access_key=HIDDEN'",
                "own store s3://b/p",
            ),
            (
                "express = 's3://x,s3://y,s3://z'\nbackup = 's3://y/backups'",
                "own store s3://y",
            ),
        ] {
            let said = resolved(text).err().expect(text);
            assert!(said.contains(expected) && !said.contains("HIDDEN"), "{said}");
        }
    }
}
