//! Compares the copies of a chunk or segment object with its quorum, and heals them on request.

use bytes::Bytes;
use millrace_api::segment::SegmentObjectId;
use millrace_server_stores::cell::{Cell, ObjectPath};
use millrace_wal::probe::{self, CopyState, Damage, Defect};
use tokio::sync::Semaphore;

use super::source::{Probed, Source};
use super::{Broken, Findings, Promise, VerifyError};

/// Memory for all objects that are read at a time. A larger object is read alone.
pub(super) const READ_MIB_MAX: u32 = 256;

/// The copies of one object that were probed so far.
#[derive(Default)]
pub(super) struct Copies {
    pub findings: Findings,
    pub intact: usize,
    /// The first intact copy.
    good: Option<Bytes>,
    defects: Vec<(ObjectPath, Defect)>,
    /// Findings that healing does not repair.
    lasting: usize,
}

impl Copies {
    /// Returns the content of an intact copy.
    pub fn add<T>(&mut self, place: ObjectPath, probed: Probed<T>) -> Option<T> {
        match probed {
            Ok(CopyState::Intact((content, bytes))) => {
                self.intact += 1;
                self.findings.bytes += bytes.len() as u64;
                self.good.get_or_insert(bytes);
                return Some(content);
            }
            Ok(CopyState::Absent) => self.defects.push((place, Defect::Absent)),
            Ok(CopyState::Damaged(why)) => {
                self.findings
                    .broken
                    .push(Broken::new(Promise::Whole, &place, why));
                self.defects.push((place, Defect::Damaged));
            }
            Err(error) => self.add_lasting(Broken::new(Promise::Copied, place, error)),
        }
        None
    }

    pub fn add_lasting(&mut self, broken: Broken) {
        self.lasting += 1;
        self.findings.broken.push(broken);
    }

    /// Reports each absent copy, or one loss if the others are fewer than the quorum.
    pub fn report_absent(&mut self, key: &str, quorum: usize) {
        let mut absent = self
            .defects
            .iter()
            .filter(|(_, defect)| *defect == Defect::Absent);
        let broken = &mut self.findings.broken;
        if self.intact >= quorum {
            let why = "present in other zones; it will be copied from them automatically";
            broken.extend(absent.map(|(place, _)| Broken::new(Promise::Copied, place, why)));
        } else if absent.next().is_some() {
            let why = match quorum {
                1 => "missing from the store".to_owned(),
                _ => format!("present in {} zones; the quorum is {quorum}", self.intact),
            };
            broken.push(Broken::new(Promise::Present, key, why));
        }
    }

    /// See [`probe::heal`] for what the caller must know.
    pub async fn heal(&mut self, cell: &Cell) {
        let Some(good) = &self.good else { return };
        for (place, defect) in &self.defects {
            let heal = async {
                let store = cell.store(place.area)?;
                probe::heal(store.retrying(), &place.key, *defect, good.clone()).await
            };
            match heal.await {
                Ok(()) => self.findings.healed.push(place.clone()),
                Err(error) => tracing::warn!(%place, %error, "failed to repair a copy"),
            }
        }
        if self.findings.healed.len() == self.defects.len() {
            self.findings.repaired = (self.findings.broken.len() - self.lasting) as u64;
        }
    }
}

/// Checks every copy of a segment object of this length, and returns the content of an intact one. Faults count only if
/// `is_named` still holds after the stores were read.
pub(super) async fn check_all<T: Send + 'static>(
    source: &Source,
    (id, len): (SegmentObjectId, u64),
    repair: bool,
    room: &Semaphore,
    check: impl Fn(&Bytes) -> Result<T, Damage> + Clone + Send + 'static,
    is_named: impl Future<Output = Result<bool, VerifyError>>,
) -> Result<(Findings, Option<T>), VerifyError> {
    let (areas, quorum) = source.segment_copies();
    // One good copy is kept in memory while the next is read.
    let mib = ((len >> 20) + 1) * areas.len().min(2) as u64;
    let room = room.acquire_many(mib.min(READ_MIB_MAX.into()) as u32);
    let _room = room.await.expect("it is never closed");
    let check = move |bytes: &Bytes| check_len(bytes, len).and_then(|()| check(bytes));
    let (mut copies, mut content) = (Copies::default(), None);
    for area in areas {
        let key = id.to_string();
        let place = ObjectPath { area, key };
        let probed = source.probe(&place, len, check.clone()).await?;
        content = content.or(copies.add(place, probed));
    }
    copies.report_absent(&id.to_string(), quorum);
    if (!copies.defects.is_empty() || content.is_none()) && !is_named.await? {
        return Ok((Findings::default(), None));
    }
    if let (true, Source::Cell(cell)) = (repair, source) {
        copies.heal(cell).await;
    }
    Ok((copies.findings, content))
}

fn check_len(bytes: &Bytes, expected: u64) -> Result<(), Damage> {
    let found = match bytes.len() as u64 {
        len if len == expected => return Ok(()),
        len if len > expected => "more".to_owned(),
        len => len.to_string(),
    };
    Err(Damage::Other(format!(
        "size mismatch: the metadata says {expected} bytes, but the object has {found}"
    )))
}
