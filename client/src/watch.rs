//! Watches: creating one, and the consumer's loop of listing and following.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{Stream as FuturesStream, StreamExt, stream};
use millrace_api::grpc::{self, ListWatchedRequest, ListWatchedResponse};
use millrace_api::json::{self, WatchEvent};

use crate::basin::request_token;
use crate::retry::Safety;
use crate::{Error, ReadBatch, ReadOptions, ReadSession, SeqNum, Stream, StreamConfig, StreamInfo, rpc};

/// After this long without an event, the position is verified. A restored watch may happen to have the same tail.
const VERIFY_AFTER: Duration = Duration::from_secs(30);

/// An item of [`Stream::follow_watch`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchUpdate {
    /// A list of all watched streams begins. This comes first, and again whenever events may have been missed.
    /// Discard all merged states: after a restore, tails can be lower and deleted streams can be back.
    Reset,
    /// The list is complete. A stream that was known before the `Reset` and not listed has been deleted.
    Listed,
    /// The state of one stream, from the list or from an event.
    Stream(WatchedStream),
}

/// The state of a watched stream at some moment.
///
/// States can repeat and arrive out of order. Merge those with the same name and tag by taking the maximum of each field.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchedStream {
    /// The stream's name, as the watch's creator sees it.
    pub name: String,
    /// Distinguishes the stream from earlier ones of its name, like [`StreamInfo::tag`].
    pub tag: String,
    /// The sequence number after the last record.
    pub tail: SeqNum,
    /// Whether the stream is [closed](Stream::close).
    pub closed: bool,
    /// Whether the stream is deleted. Its last appends may then be unreported.
    pub deleted: bool,
}

impl Stream {
    /// Creates this stream as a watch. The server writes into it whenever a stream whose name starts with `prefix` is
    /// created, appended to, closed or deleted. Its retention defaults to one hour.
    ///
    /// # Errors
    /// As for [`create`](Self::create). A release without watches creates a plain
    /// stream, and this fails with [`Error::Corrupt`].
    pub async fn create_watch(
        &self,
        prefix: impl Into<String>,
        config: StreamConfig,
    ) -> Result<StreamInfo, Error> {
        let watch = grpc::Watch {
            prefix: prefix.into(),
            strip_prefix: String::new(),
        };
        let info = self
            .create_as(config, request_token(self.shared()), Some(watch), None)
            .await?;
        if info.watch_prefix.is_none() {
            return Err(Error::corrupt(
                "the server does not support watches and created a plain stream; delete it",
            ));
        }
        Ok(info)
    }

    /// Yields the state of every stream that this watch covers, and then every change, without missing one.
    ///
    /// It reconnects like a [`ReadSession`], and ends only after an error, such as the deletion of the watch. It needs
    /// the `read` permission on the watch, and keeps no state per stream. Calling `next` is cancel safe.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// use futures::TryStreamExt;
    ///
    /// let inbox = basin.stream("inbox")?;
    /// inbox.create_watch("sessions/", StreamConfig::default()).await?;
    /// # basin.stream("sessions/7")?.append(Batch::new(["a"])?).await?;
    /// let mut updates = inbox.follow_watch();
    /// while let Some(update) = updates.try_next().await? {
    ///     if let WatchUpdate::Stream(stream) = update {
    ///         println!("{} ends at {}", stream.name, stream.tail);
    /// #       break;
    ///     }
    /// }
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub fn follow_watch(
        &self,
    ) -> impl FuturesStream<Item = Result<WatchUpdate, Error>> + Send + Unpin + use<> {
        let follower = Follower {
            watch: self.clone(),
            position: Position::default(),
            ready: VecDeque::new(),
        };
        stream::try_unfold(
            (follower, Step::List(None)),
            |(mut follower, mut step)| async move {
                loop {
                    match follower.ready.pop_front() {
                        Some(update) => return Ok(Some((update, (follower, step)))),
                        None => step = follower.advance(step).await?,
                    }
                }
            },
        )
        .fuse()
        .boxed()
    }
}

enum Step {
    /// Fetches the first page, or the one after a name.
    List(Option<String>),
    Follow(ReadSession),
}

#[derive(Default, PartialEq)]
struct Position {
    epoch: String,
    next: SeqNum,
}

impl Position {
    fn of(page: &ListWatchedResponse) -> Self {
        Self {
            epoch: page.epoch.clone(),
            next: page.next_seq_num,
        }
    }
}

struct Follower {
    watch: Stream,
    position: Position,
    ready: VecDeque<WatchUpdate>,
}

impl Follower {
    async fn advance(&mut self, step: Step) -> Result<Step, Error> {
        match step {
            Step::List(after) => self.list(after).await,
            Step::Follow(mut session) => Ok(match session.next().await {
                Some(Ok(batch)) if self.accept(&batch) => Step::Follow(session),
                None if Position::of(&self.page(String::new(), 1).await?) == self.position => self.follow(),
                None | Some(Ok(_) | Err(Error::PastTail { .. })) => Step::List(None),
                Some(Err(error)) => return Err(error),
            }),
        }
    }

    async fn list(&mut self, after: Option<String>) -> Result<Step, Error> {
        let page = self.page(after.clone().unwrap_or_default(), 0).await?;
        if after.is_none() {
            self.position = Position::of(&page);
            self.ready.push_back(WatchUpdate::Reset);
        }
        self.ready.extend(page.streams.into_iter().map(|it| {
            WatchUpdate::Stream(WatchedStream {
                name: it.stream,
                tag: it.tag,
                tail: it.tail,
                closed: it.closed,
                deleted: false,
            })
        }));
        if page.next_start_after.is_some() {
            return Ok(Step::List(page.next_start_after));
        }
        self.ready.push_back(WatchUpdate::Listed);
        Ok(self.follow())
    }

    fn follow(&self) -> Step {
        let options = ReadOptions::from_seq_num(self.position.next).wait(VERIFY_AFTER);
        Step::Follow(self.watch.read_session(options.across_histories()))
    }

    /// Returns `false` if the batch does not continue the events so far.
    fn accept(&mut self, batch: &ReadBatch) -> bool {
        for record in batch.records() {
            // If another kind of stream has taken the name, the next list reports that.
            let Ok(WatchEvent { epoch, state }) = json::parse(&record.body) else {
                return false;
            };
            if (Position {
                epoch,
                next: record.seq_num,
            }) != self.position
            {
                return false;
            }
            self.position.next += 1;
            self.ready.extend(state.map(|it| {
                WatchUpdate::Stream(WatchedStream {
                    name: it.stream.to_string(),
                    tag: it.tag,
                    tail: it.tail,
                    closed: it.closed,
                    deleted: it.deleted,
                })
            }));
        }
        !batch.is_caught_up() || batch.tail().is_none_or(|tail| tail.seq_num == self.position.next)
    }

    async fn page(&self, start_after: String, limit: u32) -> Result<ListWatchedResponse, Error> {
        let message = ListWatchedRequest {
            basin: self.watch.basin().to_owned(),
            stream: self.watch.name().to_owned(),
            prefix: String::new(),
            start_after,
            limit,
        };
        let call = |channel, request| async move { rpc::basin(channel).list_watched(request).await };
        self.watch.call(Safety::Read, message, call).await
    }
}
