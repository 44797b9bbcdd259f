//! The machine that the node is on: disks, clock, certificates.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use millrace_server_base::env::Disk;
use millrace_server_base::lifecycle::condition::{
    CERTIFICATE_ENDS, CERTIFICATE_ENDS_SOON, CLOCK_OFF, DISK_FULL, DISK_LOW, DISK_RESERVE_REACHED, Rule,
};

use super::Watch;
use super::certificate::Certificate;
use super::tracker::Sighting;

/// Of a disk, in percent. There is a condition when less is free.
static FREE: [(u64, &Rule); 2] = [(10, &DISK_LOW), (3, &DISK_FULL)];
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Days until a certificate ends.
static LEFT: [(u32, &Rule); 2] = [(30, &CERTIFICATE_ENDS), (7, &CERTIFICATE_ENDS_SOON)];

impl Watch {
    pub(super) fn see_machine(&self) -> Vec<Sighting> {
        let now_ms = self.of.env.now_ms();
        let clock = self.of.clock.trouble().map(|why| Sighting::new(&CLOCK_OFF, why));
        let (mut disks, mut volumes) = (self.of.space.disks(), BTreeSet::new());
        disks.retain(|(_, disk)| volumes.insert(disk.id));
        let disks = disks
            .iter()
            .flat_map(|(directory, disk)| see_disk(&directory.path, disk));
        let shortage = self.of.space.shortage();
        let disks = disks.chain(shortage.map(|why| Sighting::new(&DISK_RESERVE_REACHED, why)));
        let certificates = (0..).zip(self.certificates.in_use());
        let certificates =
            certificates.flat_map(|(at, certificate)| see_certificate(at, &certificate, now_ms));
        clock.into_iter().chain(disks).chain(certificates).collect()
    }
}

fn see_disk(path: &Path, disk: &Disk) -> Vec<Sighting> {
    let percent = (u128::from(disk.free_bytes) * 100)
        .checked_div(disk.bytes.into())
        .unwrap_or(100);
    let little = FREE.iter().filter(|(least, _)| percent < u128::from(*least));
    let why = || {
        format!(
            "only {percent} % of the disk that holds {} is free",
            path.display()
        )
    };
    little
        .map(|(_, rule)| Sighting::new(rule, why()).of(disk.id))
        .collect()
}

pub(super) fn see_certificate(at: u64, certificate: &Certificate, now_ms: u64) -> Vec<Sighting> {
    let left = Duration::from_millis(certificate.ends_ms.saturating_sub(now_ms));
    let path = certificate.path.display();
    let why = || match left.as_secs() / DAY.as_secs() {
        _ if left.is_zero() => {
            format!("a certificate in {path} has expired; replace the file")
        }
        0 => format!("a certificate in {path} expires within 24 hours; replace the file"),
        days => format!("a certificate in {path} expires in {days} days; replace the file"),
    };
    let near = LEFT.iter().filter(|(days, _)| left < DAY * *days);
    near.map(|(_, rule)| Sighting::new(rule, why()).of(at)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(seen: &[Sighting]) -> Vec<&'static str> {
        seen.iter().map(|seen| seen.rule.name).collect()
    }

    #[test]
    fn a_disk_is_told_of_before_it_is_full() {
        let with = |free_bytes| {
            let bytes = 100 << 40;
            let disk = Disk {
                id: 7,
                bytes,
                free_bytes,
            };
            names(&see_disk(Path::new("/srv"), &disk))
        };
        assert!(with(10 << 40).is_empty());
        assert_eq!(with((10 << 40) - 1), ["disk_low"]);
        assert_eq!(with(3 << 40), ["disk_low"]);
        assert_eq!(with((3 << 40) - 1), ["disk_low", "disk_full"]);
        assert_eq!(with(0), ["disk_low", "disk_full"]);
        let without_size = Disk {
            id: 0,
            bytes: 0,
            free_bytes: 0,
        };
        assert!(see_disk(Path::new("/proc"), &without_size).is_empty());
    }

    #[test]
    fn a_certificate_is_told_of_a_month_and_a_week_before_it_ends() {
        let day_ms = 24 * 3600 * 1000;
        let at = |days_left: i64| {
            let certificate = Certificate {
                path: "node.pem".into(),
                ends_ms: 1000 * day_ms,
            };
            see_certificate(0, &certificate, (1000 - days_left).unsigned_abs() * day_ms)
        };
        assert!(at(30).is_empty());
        assert_eq!(names(&at(29)), ["certificate_ends"]);
        assert_eq!(names(&at(6)), ["certificate_ends", "certificate_ends_soon"]);
        assert!(at(6)[0].why.contains("in 6 days"));
        for late in [0, -5] {
            assert_eq!(at(late).len(), 2);
            assert!(at(late)[0].why.contains("has expired"));
        }
    }
}
