//! What a command changes. Pure, and the same on every replica: `apply` reads nothing but the state and the command.
//!
//! A refused command changes nothing. A repeated one changes no more than the first. An error of the store is no
//! answer: the node stops, because a replica that skips an entry is no replica any more.
//!
//! | module | commands about |
//! |---|---|
//! | `cell` | the cell, its stores, its nodes and its version |
//! | `workers` | workers, and the duties of nodes |
//! | `channel`, `seal` | owners and epochs |
//! | `retire` | channels that close, retire and open again |
//! | `basin`, `stream`, `purge` | names: creation, settings, deletion |
//! | `import` | streams that are copied from another server |
//! | `durable` | the Durable Streams protocol: creation, forks, expiry |
//! | `placement` | which channel a stream is open on: activation and deactivation |
//! | `churn` | several of the above in one entry |
//! | `offers` | speculative moves |
//! | `flush`, `merge`, `chain` | segments: new ones, compacted ones, those in manifests |
//! | `segments`, `objects`, `marks` | retention, and dead objects |
//! | `erasure` | objects that still hold removed records |
//! | `security` | the security settings of the cluster |
//! | `tokens` | access tokens |
//! | `quotas` | the counts behind limits on tokens, basins and streams |
//! | `usage` | what was used, for bills |
//! | `index` | the stream index, which it also updates after every other command |
//! | `watch`, `outbox` | watches, and their events, which `outbox` queues after every other command |
//! | [`queue`] | the positions and leases of queues, which it also updates after every other command |
//! | `account`, `directory`, `mirror` | an account of several clusters, whose history `account` extends after every other command |
//! | `legacy` | moves and checksums below cluster version 3 |
//! | `legacy_watches` | the registry of watches that were created below cluster version 6 |
//!
//! [`rewrite`] has no commands: it has the changes that a forced recovery makes outside the log.

mod account;
mod basin;
mod cell;
mod chain;
mod channel;
mod churn;
mod directory;
mod durable;
mod erasure;
mod flush;
mod import;
mod index;
mod legacy;
mod legacy_watches;
mod marks;
mod merge;
mod mirror;
mod objects;
mod offers;
mod outbox;
mod placement;
mod purge;
pub mod queue;
mod quotas;
mod retire;
pub mod rewrite;
mod seal;
mod security;
mod segments;
mod stream;
mod tokens;
mod usage;
mod watch;
mod workers;

pub use self::account::detach as detach_account;
pub use self::index::follow as update_index;
use crate::command::{Command, Response, TOKENS_PER_STEP};
use crate::error::StoreError;
use crate::query::View;
use crate::record::{Applied, LogPosition, Members};
use crate::refused::Refused;
use crate::state::table::{AppliedTable, ReadTable, Streams};
use crate::state::txn::Txn;

/// Why a command was not applied.
#[derive(Debug)]
enum Stop {
    Refused(Refused),
    Store(StoreError),
}

impl From<Refused> for Stop {
    fn from(refused: Refused) -> Self {
        Stop::Refused(refused)
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Stop::Store(error)
    }
}

type Outcome<T> = Result<T, Stop>;

/// Applies one command that stands at `at` in the log. Does not touch the applied index: see [`advance`].
///
/// Log indexes grow from call to call; `at.index` is at least 1.
pub fn apply(
    txn: &mut Txn<'_>,
    command: &Command,
    at: LogPosition,
) -> Result<Result<Response, Refused>, StoreError> {
    let mut nested = Txn::new(&*txn);
    match decide(&mut nested, command, at) {
        Ok(response) => {
            follow_streams(&mut nested, command, at.index)?;
            account::follow(&mut nested)?;
            update_index(&mut nested)?;
            let changes = nested.into_changes();
            txn.merge(changes);
            Ok(Ok(response))
        }
        Err(Stop::Refused(refused)) => Ok(Err(refused)),
        Err(Stop::Store(error)) => Err(error),
    }
}

/// Tells watches and queues of changed streams. A cluster without any pays for one row.
fn follow_streams(txn: &mut Txn<'_>, command: &Command, index: u64) -> Result<(), StoreError> {
    if txn.written::<Streams>(&[])?.is_empty() {
        return Ok(());
    }
    let totals = View::new(&*txn).watch_totals()?;
    if totals.watches > 0 {
        outbox::follow(txn, index)?;
    }
    if totals.queues > 0 {
        match command {
            Command::CommitFlush(flush) => queue::follow(txn, Some(flush))?,
            _ => queue::follow(txn, None)?,
        }
    }
    Ok(())
}

/// Moves the applied index, and stores the membership if the entry changes it.
pub fn advance(txn: &mut Txn<'_>, at: LogPosition, members: Option<Members>) -> Result<(), StoreError> {
    let before = txn.row::<AppliedTable>(&())?.unwrap_or_default();
    let (membership_at, membership) = match members {
        Some(members) => (Some(at), members),
        None => (before.membership_at, before.membership),
    };
    txn.write::<AppliedTable>(
        &(),
        &Applied {
            last: Some(at),
            membership_at,
            membership,
        },
    );
    Ok(())
}

fn decide(txn: &mut Txn<'_>, command: &Command, at: LogPosition) -> Outcome<Response> {
    let index = at.index;
    match command {
        Command::InitCell(c) => cell::init(txn, c),
        Command::RegisterZone(c) => cell::register_zone(txn, c),
        Command::RelocateZone(c) => cell::relocate_zone(txn, c),
        Command::RegisterNode(c) => cell::register_node(txn, c),
        Command::RegisterFrontend(c) => cell::register_frontend(txn, c),
        Command::RegisterWorker(c) => workers::register(txn, c),
        Command::ForgetWorker(c) => workers::forget(txn, c),
        Command::SetDuties(c) => workers::set_duties(txn, c),
        Command::DeclareSettings(c) => workers::declare_settings(txn, c),
        Command::ForgetFrontend(c) => cell::forget_frontend(txn, c),
        Command::ExpireNode(c) => cell::expire_node(txn, c, at),
        Command::RaiseSecurity(c) => security::raise(txn, c),
        Command::SetSecurity(c) => security::set(txn, c),
        Command::SetAuditRun(c) => security::set_audit_run(txn, c),
        Command::CreateChannel(c) => channel::create(txn, c),
        Command::AssignChannel(c) => channel::assign(txn, c),
        Command::ReleaseChannels(c) => channel::release(txn, c, index),
        Command::ActivateChannel(c) => channel::activate(txn, c),
        Command::CloseChannel(c) => retire::close(txn, c),
        Command::RetireChannel(c) => retire::retire(txn, c),
        Command::ReopenChannel(c) => retire::reopen(txn, c),
        Command::SealEpoch(c) => seal::seal(txn, c, index),
        Command::CreateBasin(c) => basin::create(txn, c),
        Command::ReconfigureBasin(c) => basin::reconfigure(txn, c),
        Command::DeleteBasin(c) => basin::delete(txn, c),
        Command::MarkBasinStreams(c) => purge::mark_basin_streams(txn, c, index),
        Command::PurgeBasin(c) => purge::basin(txn, c),
        Command::CreateStream(c) => stream::create(txn, c),
        Command::ReconfigureStream(c) => stream::reconfigure(txn, c),
        Command::DeleteStream(c) => stream::delete(txn, c, index),
        Command::CloseStreamlet(c) => purge::close_streamlet(txn, c),
        Command::PurgeStream(c) => purge::stream(txn, c),
        Command::ActivateStream(c) => placement::activate(txn, c, index),
        Command::DeactivateStream(c) => placement::deactivate(txn, c),
        Command::CreateActiveStream(c) => churn::create_active(txn, c, index),
        Command::DeactivateStreams(c) => {
            txn.prefetch_rows::<Streams>(c.streams.iter().map(|it| &it.stream))?;
            churn::each(txn, &c.streams, placement::deactivate)
        }
        Command::PurgeStreams(c) => churn::purge(txn, c, index),
        Command::ExpireRecords(c) => {
            churn::each(txn, &c.streams, |txn, one| segments::expire(txn, one, index))
        }
        Command::DropTrimmedSegments(c) => {
            churn::each(txn, &c.streams, |txn, one| segments::drop_some(txn, one, index))
        }
        Command::DeleteDueStreams(c) => churn::delete_due(txn, c, index),
        Command::CloseStreamlets(c) => churn::each(txn, &c.streams, purge::close_streamlet),
        Command::MoveStream(c) => legacy::move_stream(txn, c, index),
        Command::OfferStream(c) => offers::offer(txn, c, index),
        Command::CompleteMove(c) => offers::complete(txn, c, index),
        Command::WithdrawOffer(c) => offers::withdraw(txn, c, index),
        Command::CommitFlush(c) => flush::commit(txn, c, index),
        Command::CommitMerge(c) => merge::commit(txn, c, index),
        Command::PackChain(c) => chain::pack(txn, c, index),
        Command::UnpackChain(c) => chain::unpack(txn, c, index),
        Command::DropIndex(c) => chain::drop_index(txn, c, index),
        Command::DropSegments(c) => segments::drop_some(txn, c, index),
        Command::ExpireSegments(c) => segments::expire(txn, c, index),
        Command::MarkSorted(c) => objects::mark_sorted(txn, c),
        Command::AdvanceErasure(c) => erasure::advance(txn, c, index),
        Command::MarkForErasure(c) => erasure::mark_scanned(txn, c),
        Command::ReleaseObject(c) => objects::release_lost(txn, c, index),
        Command::ForgetObjects(c) => objects::forget(txn, c),
        Command::DeleteEmptyStream(c) => stream::delete_empty(txn, c, index),
        Command::CompareState(_) => legacy::compare_state(txn, index),
        // Changes nothing: `store::machine` compares the checksums.
        Command::SumState(_) | Command::CheckState(_) => Ok(Response::Done),
        Command::SetVersion(c) => cell::set_version(txn, c),
        Command::IssueToken(c) => tokens::issue(txn, c),
        Command::RevokeToken(c) => tokens::revoke(txn, c),
        Command::RevokeTokenTree(c) => tokens::revoke_tree(txn, c),
        Command::ForgetExpiredTokens(c) => tokens::forget_expired(txn, c.now_ms, TOKENS_PER_STEP),
        Command::CreateBasinBy(c) => quotas::create_basin(txn, c),
        Command::CreateStreamWithin(c) => quotas::create_stream(txn, c),
        Command::CountStreams(c) => quotas::count_streams(txn, c),
        Command::IndexStreams(c) => index::step(txn, c),
        Command::RebuildStreamIndex(c) => index::rebuild(txn, c),
        Command::BeginImport(c) => import::begin(txn, c),
        Command::SkipImport(c) => import::skip(txn, c, index),
        Command::NoteImportVerified(c) => import::note_verified(txn, c),
        Command::EndImport(c) => import::end(txn, c),
        Command::AbandonImport(c) => import::abandon(txn, c, index),
        Command::SetBasinImport(c) => import::set_basin(txn, c),
        Command::CreateDurableStream(c) => durable::create(txn, c, index),
        Command::FinishFork(c) => durable::finish_fork(txn, c),
        Command::RenewStream(c) => durable::renew(txn, c),
        Command::RenewStreams(c) => churn::each(txn, &c.streams, durable::renew),
        Command::SetUptime(c) => durable::set_uptime(txn, c),
        Command::ForgetProducers(c) => durable::forget_producers(txn, c, index),
        Command::ExpireStream(c) => durable::expire(txn, c, index),
        Command::CreateWatch(c) => watch::create(txn, c, index),
        Command::ForgetEvents(c) => outbox::forget(txn, c),
        Command::ForgetOutboxPages(c) => outbox::forget_pages(txn, c, index),
        Command::ChangeQueues(c) => queue::change(txn, c),
        Command::SetAccount(c) => account::set(txn, c),
        Command::ChangeRoster(c) => account::change_roster(txn, c),
        Command::MirrorAccount(c) => mirror::apply(txn, c),
        Command::ReserveBasin(c) => directory::reserve(txn, c),
        Command::UpdateDirectory(c) => directory::update(txn, c),
        Command::CloseReservation(c) => directory::close_reservation(txn, c),
        Command::ForgetRevocation(c) => mirror::forget_revocation(txn, c),
        Command::LeaveAccount(c) => account::leave(txn, c),
        Command::InstallRootToken(c) => tokens::install_root(txn, c),
        Command::RecordUsage(c) => usage::record(txn, c),
        Command::FoldUsage(c) => usage::fold(txn, c),
        #[cfg(any(test, feature = "probe"))]
        Command::Probe(_) => Ok(Response::Done),
    }
}
