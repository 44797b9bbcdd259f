//! Continues one stream with what the stores hold of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
use millrace_metadata::apply::rewrite::{NewSegment, StreamChange};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, Fencing, ManifestRecord, StreamRecord};
use millrace_metadata::version::Feature;
use millrace_raft::reader::StateReader;
use millrace_server_stores::EPOCHS_SKIPPED;
use millrace_wal::FrameHeader;
use millrace_wal::probe::{CopyState, check_manifest};

use super::{Filler, PAGE, Plan, StaleProducers, Stored};
use crate::label::label;
use crate::recover::stores::Copies;
use crate::recover::survey::{Batch, Commands, Found, FoundRun, Source};
use crate::recover::tiling::{Begins, Kind, Span, tile};
use crate::recover::{Loss, RecoverError};

/// The segments that the metadata has of a stream.
pub struct Chain {
    /// Those after the last manifest. Only these can be replaced.
    segments: Vec<Span>,
    /// Where they begin.
    start: StreamPosition,
    /// The segments and manifests before them.
    packed: Vec<Span>,
    /// A trim or expiry deletes the manifests that it reaches, so none has passed this record.
    untrimmed_from: SeqNum,
    /// The ends of the manifests before it.
    deleted_manifests: Vec<SeqNum>,
    /// Where the stream begins, if that is later than `start`.
    skips_to: Option<StreamPosition>,
    /// Records before `start` whose objects are in no store.
    unreadable: Vec<Range<SeqNum>>,
}

impl Chain {
    pub async fn read(
        state: &StateReader,
        stores: &Copies,
        objects: &BTreeSet<SegmentObjectId>,
        stream: &StreamRecord,
    ) -> Result<Self, RecoverError> {
        let mut chain = Self {
            segments: Vec::new(),
            start: stream.tail,
            untrimmed_from: if stores.is_complete { SeqNum::MAX } else { 0 },
            deleted_manifests: Vec::new(),
            skips_to: None,
            packed: Vec::new(),
            unreadable: Vec::new(),
        };
        let mut from = 0;
        loop {
            let page = state.chain(stream.id, from, PAGE)?;
            let Some(last) = page.last() else { break };
            from = last.end_seq();
            for link in &page {
                match link {
                    ChainLink::Segment(segment) => {
                        let is_there = objects.contains(&segment.row.object);
                        let kind = if is_there { Kind::Named } else { Kind::Missing };
                        chain.segments.push(span(kind, &segment.row.place));
                    }
                    ChainLink::Index(manifest) => {
                        let earlier = std::mem::take(&mut chain.segments);
                        chain.unreadable.extend(earlier.iter().filter_map(missing));
                        chain.packed.extend(earlier);
                        let gone = unreadable(stores, objects, manifest).await?;
                        chain.packed.push(Span {
                            kind: if gone.is_empty() {
                                Kind::Named
                            } else {
                                Kind::Missing
                            },
                            first_seq: link.first_seq(),
                            end_seq: link.end_seq(),
                            first_timestamp: link.first_timestamp(),
                            last_timestamp: link.last_timestamp(),
                        });
                        chain.unreadable.extend(gone);
                        if objects.contains(&manifest.row.object) {
                            chain.untrimmed_from = chain.untrimmed_from.min(link.first_seq());
                        } else if link.first_seq() < chain.untrimmed_from {
                            chain.deleted_manifests.push(link.end_seq());
                        }
                        chain.start = StreamPosition::new(manifest.end_seq, manifest.row.last_timestamp);
                    }
                }
            }
        }
        if let Some(first) = chain.segments.first().filter(|_| chain.packed.is_empty()) {
            chain.start = StreamPosition::new(first.first_seq, 0);
        }
        Ok(chain)
    }

    /// Whether the run begins before the end of the last manifest.
    fn is_packed(&self, run: &FoundRun) -> bool {
        !self.packed.is_empty() && run.segment.place.first_seq < self.start.seq_num
    }

    pub fn has_outdated_manifests(&self, found: &Found) -> bool {
        !self.unreadable.is_empty() || found.runs.iter().any(|run| self.is_packed(run))
    }

    /// Lets the manifests be replaced too, by their stored `runs` and the found ones. Returns whether that helps.
    pub fn open_manifests(&mut self, stream: StreamId, runs: Vec<NewSegment>, found: &mut Found) -> bool {
        // Erasure deletes manifests too. The records that it has copied were live, unless a later trim is known.
        let (mut fencing, mut trim) = (Fencing::default(), 0);
        let commands = found
            .runs
            .iter()
            .map(|it| &it.commands)
            .chain(found.batches.iter().map(|it| &it.commands));
        for (seq_num, command) in commands.flatten() {
            fencing.apply(&mut trim, *seq_num, command);
        }
        let copies = found
            .runs
            .iter()
            .map(|run| run.segment.place)
            .filter(|it| it.end_seq > trim);
        self.untrimmed_from = copies
            .map(|it| it.first_seq + 1)
            .fold(self.untrimmed_from, SeqNum::min);
        self.deleted_manifests.retain(|end| *end < self.untrimmed_from);
        let runs = runs
            .into_iter()
            .filter(|it| it.place.end_seq <= self.start.seq_num);
        let runs = runs.map(|segment| FoundRun {
            stream,
            // Unknown, and older than that of any found run.
            streamlet: Default::default(),
            segment,
            commands: Vec::new(),
            explains_gap: true,
            epochs_ahead: 0,
            is_in_doubt: false,
        });
        let mut runs: Vec<_> = runs.chain(found.runs.iter().cloned()).collect();
        for run in runs.iter_mut().filter(|run| self.is_packed(run)) {
            run.explains_gap &= run.segment.place.first_seq < self.untrimmed_from;
        }
        let links = [&self.packed[..], &self.segments].concat();
        let spans: Vec<_> = links
            .iter()
            .copied()
            .chain(runs.iter().map(span_of_run))
            .collect();
        let start = StreamPosition::new(links[0].first_seq, 0);
        let chosen: Vec<_> = tile(start, &spans).into_iter().map(|at| spans[at]).collect();
        let is_trimmed =
            |span: Span| span.kind == Kind::Missing && self.deleted_manifests.contains(&span.end_seq);
        let skips_to = chosen
            .windows(2)
            .rfind(|pair| is_trimmed(pair[0]))
            .map(|pair| pair[1].first_seq);
        let is_rebuilt =
            |span: &Span| matches!(span.kind, Kind::Found(_)) && span.first_seq < self.start.seq_num;
        let is_beyond = !self.deleted_manifests.is_empty() && chosen[0].first_seq > start.seq_num;
        if skips_to.is_none() && !is_beyond && !chosen.iter().any(is_rebuilt) {
            return false;
        }
        found.runs = runs;
        (self.segments, self.start) = (links, start);
        (self.packed, self.unreadable) = Default::default();
        self.skips_to = skips_to.map(|seq_num| StreamPosition::new(seq_num, 0));
        true
    }
}

/// The records of a manifest whose objects are in no store.
async fn unreadable(
    stores: &Copies,
    objects: &BTreeSet<SegmentObjectId>,
    record: &ManifestRecord,
) -> Result<Vec<Range<SeqNum>>, RecoverError> {
    let id = record.row.object;
    let CopyState::Intact(manifest) = stores
        .first(&id.to_string(), |bytes| check_manifest(id, &bytes).ok())
        .await?
    else {
        let all = record.row.first_seq..record.end_seq;
        return Ok(vec![all]);
    };
    let rows = manifest.entries.iter().map(|entry| &entry.row);
    let gone = rows.filter(|row| !objects.contains(&row.object));
    Ok(gone.map(|row| row.place.first_seq..row.place.end_seq).collect())
}

impl Plan {
    /// `is_uncertain`: acknowledged records may be in stores that cannot be read.
    pub(super) fn add_stream(
        &mut self,
        state: &StateReader,
        record: &StreamRecord,
        chain: &Chain,
        mut found: Found,
        is_uncertain: bool,
    ) -> Result<(), StoreError> {
        let has_stamps = found.batches.iter().any(|batch| batch.stamp.is_some());
        let may_have_changed = self.has_unseen_losses
            || record.open.is_some()
            || !found.batches.is_empty()
            || !found.runs.is_empty();
        let batches = newest(found.batches);
        let first_late = batches.iter().find(|batch| batch.may_be_late);
        let first_late = first_late.map_or(SeqNum::MAX, |batch| batch.header.first_seq);
        let (late, batches): (Vec<_>, Vec<_>) = batches
            .into_iter()
            .partition(|batch| is_superseded(batch, first_late, &found.runs));
        found.batches = batches;
        let (first_run, first_batch) = (chain.segments.len(), chain.segments.len() + found.runs.len());
        let mut spans = chain.segments.clone();
        spans.extend(found.runs.iter().map(span_of_run));
        spans.extend(found.batches.iter().map(|batch| span_of_batch(&batch.header)));
        let chosen = tile(chain.skips_to.unwrap_or(chain.start), &spans);
        let first = chosen
            .first()
            .map_or(chain.start.seq_num, |at| spans[*at].first_seq);
        let tail = chosen.last().map_or(chain.start.seq_num, |at| spans[*at].end_seq);
        let is_chosen: BTreeSet<usize> = chosen.iter().copied().collect();

        let removed = (0..first_run).filter(|at| !is_chosen.contains(at));
        let mut change = StreamChange {
            stream: record.id,
            removed: removed.map(|at| spans[at].end_seq).collect(),
            added: Vec::new(),
            fencing: record.fencing.clone(),
            trim: record.trim,
        };
        for (at, run) in (first_run..).zip(&found.runs) {
            // Its commands count even if its records are trimmed.
            if run.segment.place.end_seq <= tail {
                obey(&mut change, &run.commands);
            }
            if is_chosen.contains(&at) {
                change.added.push(run.segment);
            }
        }
        let counted = found
            .batches
            .iter()
            .chain(&late)
            .filter(|batch| !batch.is_in_doubt);
        let ends = counted.map(|batch| batch.header.end_seq());
        let runs = found.runs.iter().filter(|run| !run.is_in_doubt);
        let reached = ends.chain(runs.map(|run| run.segment.place.end_seq)).max();
        let reached = reached.filter(|reached| *reached > tail);
        if reached.is_some() {
            self.keep_from(&found, tail);
            let late = Found {
                batches: late,
                ..Found::default()
            };
            self.keep_from(&late, tail);
        }
        let (mut stream_seq, mut key_check) = (None, None);
        for (at, batch) in (first_batch..).zip(found.batches) {
            // A run may hold the same records.
            let is_kept = !batch.may_be_late && !batch.is_in_doubt && batch.header.end_seq() <= tail;
            if let Some(stamp) = batch
                .stamp
                .as_ref()
                .filter(|_| is_kept || is_chosen.contains(&at))
            {
                stream_seq = stream_seq.max(stamp.stream_seq.clone());
                key_check = key_check.or(stamp.key_check);
            }
            // An earlier release may have flushed its records without its commands.
            if is_chosen.contains(&at) || batch.header.end_seq() <= record.tail.seq_num {
                obey(&mut change, &batch.commands);
            }
            if is_chosen.contains(&at) {
                self.batches.push(batch);
            }
        }

        let label = || label(state, record);
        if !state.version()?.has(Feature::DurableStreams) {
            // The survivor may have missed the end of an upgrade.
            if change.fencing.closed_at.take().is_some() {
                self.losses.push(Loss::Reopened { stream: label()? });
            }
        } else if may_have_changed
            && (has_stamps || record.durable.is_some() || state.producers(record.id)?.is_some())
        {
            self.stale_producers.push(StaleProducers {
                stream: record.id,
                tail,
                stream_seq,
                key_check,
            });
        }
        if may_have_changed || is_uncertain {
            self.uncertain_tails.push((record.id, tail));
        }
        if let Some(found) = reached {
            let stream = label()?;
            self.losses.push(Loss::Cut { stream, tail, found });
        } else if is_uncertain {
            let stream = label()?;
            self.losses.push(Loss::Uncertain { stream, tail });
        }
        if first > chain.start.seq_num {
            if first > change.trim.min(record.tail.seq_num) {
                let stream = label()?;
                let skipped = change.trim.max(chain.start.seq_num)..first;
                let dropped = readable(&spans[..first_batch], skipped)
                    + chain.start.seq_num.saturating_sub(change.trim);
                let runs = found.runs.iter().map(|run| run.segment);
                let live =
                    runs.filter(|it| it.place.first_seq.max(change.trim) < it.place.end_seq.min(first));
                self.unrecovered.extend(live.map(|it| Stored::Object(it.object)));
                self.losses.push(Loss::Skipped {
                    stream,
                    first,
                    dropped,
                });
            }
            change.trim = change.trim.max(first);
            if !chain.packed.is_empty() {
                self.fillers.push(Filler {
                    stream: record.id,
                    first_seq: chain.start.seq_num,
                    end_seq: first,
                    timestamp: spans[chosen[0]].first_timestamp,
                });
            }
        }
        let mut holes = chain.unreadable.clone();
        holes.extend(chosen.iter().filter_map(|at| missing(&spans[*at])));
        holes.retain(|hole| hole.end > change.trim);
        for run in &found.runs {
            let (object, place) = (run.segment.object, run.segment.place);
            // Erasure's copy of some records of a manifest whose others are lost.
            if run.streamlet.0 > 0
                && holes
                    .iter()
                    .any(|hole| place.first_seq < hole.end && hole.start < place.end_seq)
            {
                self.unrecovered.insert(Stored::Object(object));
            }
        }
        if let Some((first, last)) = holes.first().zip(holes.last()) {
            let (stream, first, end) = (label()?, first.start, last.end);
            self.losses.push(Loss::Unreadable { stream, first, end });
        }
        let has_commands = change.fencing != record.fencing || change.trim != record.trim;
        if has_commands || !change.removed.is_empty() || chosen.iter().any(|at| *at >= first_run) {
            self.records += tail - record.tail.seq_num.max(first);
            self.changes.insert(record.id, change);
        }
        Ok(())
    }
}

/// The batches without those that a later owner has numbered anew, in order. Owners also write the same batch again, after
/// a takeover or a move.
fn newest(mut batches: Vec<Batch>) -> Vec<Batch> {
    // The frames of a move that may have been overwritten give way to any chunk.
    let comes_later = |batch: &Batch| !batch.may_be_late || matches!(batch.source, Source::Chunk(..));
    batches.sort_by_key(|batch| (comes_later(batch), batch.header.streamlet));
    let content = |it: &FrameHeader| (it.record_count, it.first_timestamp, it.body_len, it.body_crc);
    let mut kept: BTreeMap<SeqNum, Batch> = BTreeMap::new();
    for batch in batches {
        let first_seq = batch.header.first_seq;
        if let Some(same) = kept.get_mut(&first_seq)
            && content(&same.header) == content(&batch.header)
        {
            let is_in_doubt = same.is_in_doubt && batch.is_in_doubt;
            // Frames that a move has brought are written again without their stamps.
            let stamp = batch.stamp.or(same.stamp.take());
            *same = Batch {
                is_in_doubt,
                stamp,
                ..batch
            };
            continue;
        }
        while let Some(last) = kept.last_entry()
            && last.get().header.end_seq() > first_seq
        {
            last.remove();
        }
        kept.insert(first_seq, batch);
    }
    kept.into_values().collect()
}

/// Whether a batch that may never have counted would continue what a later owner has flushed. That owner may have taken the
/// same append again, under other numbers.
fn is_superseded(batch: &Batch, first_late: SeqNum, runs: &[FoundRun]) -> bool {
    if !batch.may_be_late {
        return false;
    }
    let is_later = |run: &&FoundRun| {
        let object = run.segment.object;
        let is_of_later_epoch = match &batch.source {
            Source::Chunk(_, id, _) => object.channel == id.channel && object.epoch > id.epoch,
            Source::Metadata(_) => run.epochs_ahead > 0,
        };
        // A compaction of older records says nothing about these.
        let is_new = object.origin == SegmentOrigin::Flush || run.segment.place.end_seq > first_late;
        // What an interrupted recovery has written is no later owner's.
        run.epochs_ahead < EPOCHS_SKIPPED
            && (run.streamlet > batch.header.streamlet || (is_new && is_of_later_epoch))
    };
    let end = runs
        .iter()
        .filter(is_later)
        .map(|run| run.segment.place.end_seq)
        .max();
    end.is_some_and(|end| batch.header.first_seq >= end)
}

fn obey(change: &mut StreamChange, commands: &Commands) {
    for (seq_num, command) in commands {
        change.fencing.apply(&mut change.trim, *seq_num, command);
    }
}

/// How many records of the range are in a stored span.
fn readable(spans: &[Span], mut range: Range<SeqNum>) -> u64 {
    let mut stored: Vec<_> = spans.iter().filter(|span| span.kind != Kind::Missing).collect();
    stored.sort_by_key(|span| span.first_seq);
    let mut count = 0;
    for span in stored {
        count += span
            .end_seq
            .min(range.end)
            .saturating_sub(span.first_seq.max(range.start));
        range.start = range.start.max(span.end_seq);
    }
    count
}

fn missing(span: &Span) -> Option<Range<SeqNum>> {
    (span.kind == Kind::Missing).then_some(span.first_seq..span.end_seq)
}

fn span(kind: Kind, place: &RunPlace) -> Span {
    Span {
        kind,
        first_seq: place.first_seq,
        end_seq: place.end_seq,
        first_timestamp: place.first_timestamp,
        last_timestamp: place.last_timestamp,
    }
}

fn span_of_run(run: &FoundRun) -> Span {
    let begins = match run.segment.object.origin {
        _ if !run.explains_gap => Begins::Never,
        SegmentOrigin::Merge => Begins::Anywhere,
        SegmentOrigin::Flush | SegmentOrigin::Index => Begins::AfterGap,
    };
    span(Kind::Found(begins), &run.segment.place)
}

fn span_of_batch(header: &FrameHeader) -> Span {
    Span {
        kind: Kind::Batch,
        first_seq: header.first_seq,
        end_seq: header.end_seq(),
        first_timestamp: header.first_timestamp,
        last_timestamp: header.last_timestamp,
    }
}
