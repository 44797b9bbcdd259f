//! Checks every copy of a segment object, and replaces bad and missing ones by good ones if asked for.

use bytes::Bytes;
use millrace_api::segment::SegmentObjectId;
use millrace_server_stores::cell::ObjectPath;
use millrace_wal::segment::SegmentFooter;
use millrace_wal::{ReadRange, StoreError, verify_object};
use tokio::sync::Semaphore;

use super::heal::{Healed, Wanting, heal};
use super::source::Source;
use super::{Broken, Promise, VerifyError};

/// Memory for all objects that are read at a time. A larger object is read alone.
pub(super) const READ_MIB_MAX: u32 = 256;

/// An object as the metadata name it.
#[derive(Clone, Copy)]
pub(super) struct Named {
    pub id: SegmentObjectId,
    pub object_len: u64,
}

/// The findings about all copies of an object.
pub(super) struct Looked<T> {
    pub bytes: u64,
    pub broken: Vec<Broken>,
    pub healed: Healed,
    /// The content of a good copy; `None` if there is none.
    pub found: Option<T>,
}

impl<T> Default for Looked<T> {
    fn default() -> Self {
        Self {
            bytes: 0,
            broken: Vec::new(),
            healed: Healed::default(),
            found: None,
        }
    }
}

/// Reads every copy as a whole. `check` returns the content of a good one, or why it is bad. Faults count only if
/// `is_named` still holds, in metadata that are newer than the look at the store. With `repair`, good copies replace
/// bad and missing ones.
pub(super) async fn look_at<T, F>(
    source: &Source,
    named: Named,
    repair: bool,
    room: &Semaphore,
    check: impl Fn(&Bytes) -> Result<T, String> + Clone + Send + 'static,
    is_named: impl FnOnce() -> F,
) -> Result<Looked<T>, VerifyError>
where
    T: Send + 'static,
    F: Future<Output = Result<bool, VerifyError>>,
{
    let mib = u32::try_from(named.object_len >> 20)
        .unwrap_or(u32::MAX)
        .saturating_add(1);
    let (areas, quorum) = source.segment_copies();
    let several = areas.len() > 1;
    // One good copy is kept in memory while the next is read.
    let held = mib.saturating_mul(if several { 2 } else { 1 });
    let _room = room
        .acquire_many(held.min(READ_MIB_MAX))
        .await
        .expect("it is never closed");
    let mut looked = Looked::default();
    let (mut copies, mut silent, mut wanting) = (0, 0, Vec::new());
    let mut good = None;
    for area in areas {
        let place = ObjectPath {
            area,
            key: named.id.to_string(),
        };
        match copy(source, &place, named.object_len, check.clone()).await? {
            Copy::Whole { bytes, says } => {
                copies += 1;
                looked.bytes += named.object_len;
                good.get_or_insert(bytes);
                looked.found.get_or_insert(says);
            }
            Copy::Absent => wanting.push(Wanting { place, bad: false }),
            Copy::Bad(why) => {
                looked.broken.push(Broken::new(Promise::Whole, &place, why));
                wanting.push(Wanting { place, bad: true });
            }
            Copy::Silent(error) => {
                silent += 1;
                looked.broken.push(Broken::new(Promise::Copied, &place, error));
            }
        }
    }
    let lacking = wanting.iter().filter(|wanting| !wanting.bad);
    if copies >= quorum {
        looked.broken.extend(lacking.map(|wanting| {
            let why = "present in other zones; it will be copied from them automatically";
            Broken::new(Promise::Copied, &wanting.place, why)
        }));
    } else if lacking.count() > 0 {
        let why = if several {
            format!("present in {copies} zones; the quorum is {quorum}")
        } else {
            "missing from the store".to_owned()
        };
        looked.broken.push(Broken::new(Promise::Present, named.id, why));
    }
    if (!wanting.is_empty() || good.is_none()) && !looked.broken.is_empty() && !is_named().await? {
        return Ok(Looked::default());
    }
    if let (Some(good), Source::Cell(cell)) = (good.filter(|_| repair), source) {
        let promises = looked.broken.len() - silent;
        looked.healed = heal(cell, wanting, promises, &good).await;
    }
    Ok(looked)
}

/// The copy of an object in one store.
enum Copy<T> {
    Whole {
        bytes: Bytes,
        says: T,
    },
    Absent,
    Bad(String),
    /// The store does not answer, and the cell can do without it.
    Silent(StoreError),
}

async fn copy<T: Send + 'static>(
    source: &Source,
    place: &ObjectPath,
    object_len: u64,
    check: impl Fn(&Bytes) -> Result<T, String> + Send + 'static,
) -> Result<Copy<T>, VerifyError> {
    // One byte more than the length, to see that the object ends there.
    let range = ReadRange::Range(0..object_len.saturating_add(1));
    let bytes = match source.get(place, range).await {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(Copy::Absent),
        Err(StoreError::Corrupt(why)) if place.area.is_one_of_several() => return Ok(Copy::Bad(why)),
        Err(error) if place.area.is_one_of_several() => return Ok(Copy::Silent(error)),
        Err(error) => return Err(error.into()),
    };
    source
        .run(move || {
            let len = bytes.len() as u64;
            if len != object_len {
                let has = if len > object_len {
                    "more".to_owned()
                } else {
                    len.to_string()
                };
                return Copy::Bad(format!(
                    "size mismatch: the metadata says {object_len} bytes, but the object has {has}"
                ));
            }
            match check(&bytes) {
                Ok(says) => Copy::Whole { bytes, says },
                Err(why) => Copy::Bad(why),
            }
        })
        .await
}

/// The footer of a segment object, if the bytes are those of this object.
pub(super) fn footer(
    id: SegmentObjectId,
) -> impl Fn(&Bytes) -> Result<SegmentFooter, String> + Clone + Send + 'static {
    move |bytes| match verify_object(bytes) {
        Ok(footer) if footer.id == id => Ok(footer),
        Ok(footer) => Err(format!("its key holds a different object: {}", footer.id)),
        Err(error) => Err(error.to_string()),
    }
}
