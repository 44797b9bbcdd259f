//! What the target held while each manifest was in it, from the journal of its changes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::store::Change;

/// How the keys of manifests end.
const MANIFEST: &str = ".manifest";

/// The stay of one manifest in the target.
pub struct Stay {
    pub key: String,
    pub created: Duration,
    pub deleted: Option<Duration>,
    /// The objects that were in the target all the time that the manifest was. If these are a complete backup, it was
    /// complete at every moment.
    pub objects: BTreeMap<String, Bytes>,
}

/// In the order of their beginnings.
pub fn stays(changes: &[Change]) -> Vec<Stay> {
    let mut objects = BTreeMap::new();
    let mut stays: Vec<Stay> = Vec::new();
    for Change { at, key, bytes } in changes {
        if let Some(bytes) = bytes {
            objects.insert(key.clone(), bytes.clone());
            if key.ends_with(MANIFEST) {
                stays.push(Stay {
                    key: key.clone(),
                    created: *at,
                    deleted: None,
                    objects: objects.clone(),
                });
            }
            continue;
        }
        objects.remove(key);
        for stay in stays.iter_mut().filter(|stay| stay.deleted.is_none()) {
            if stay.key == *key {
                stay.deleted = Some(*at);
            } else {
                stay.objects.remove(key);
            }
        }
    }
    stays
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_has_only_what_came_before_it_and_outlived_it() {
        let steps = "+kept +early +back +1.manifest +late -early -back +back -1.manifest -kept";
        let change = |(at, step): (u64, &str)| Change {
            at: Duration::from_secs(at),
            key: step[1..].to_owned(),
            bytes: step.starts_with('+').then(Bytes::new),
        };
        let changes: Vec<_> = (0..).zip(steps.split(' ')).map(change).collect();
        let [stay] = &stays(&changes)[..] else {
            panic!("there is one manifest")
        };
        assert_eq!(Vec::from_iter(stay.objects.keys()), ["1.manifest", "kept"]);
        assert_eq!(stay.created, Duration::from_secs(3));
        assert_eq!(stay.deleted, Some(Duration::from_secs(8)));
    }
}
