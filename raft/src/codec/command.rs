//! Commands.

use millrace_api::config::{BasinReconfiguration, Patch, StreamReconfiguration};
use millrace_api::id::{
    BasinId, ChannelId, ChunkSeq, Epoch, Incarnation, NodeId, StreamId, StreamletId, ZoneGen,
};

use super::common::*;
use super::record::{duties, duties_message};
use super::{DecodeError, required, security, segments, tokens, usage};
use crate::command::*;
use crate::pb;
use crate::version::Version;
use pb::command::Kind;

pub fn encode(command: &Command) -> pb::Command {
    pb::Command {
        kind: Some(encode_kind(command)),
    }
}

/// Bytes of the encoded command.
pub fn encoded_len(command: &Command) -> usize {
    prost::Message::encoded_len(&encode(command))
}

fn encode_kind(command: &Command) -> Kind {
    match command {
        Command::InitCell(c) => Kind::InitCell(pb::InitCell {
            cell_id: id_bytes(c.cell_id),
        }),
        Command::RegisterZone(c) => Kind::RegisterZone(pb::RegisterZone {
            zone: c.zone,
            r#gen: id_bytes(c.gen_id.0),
            replaces: c.replaces.map(|replaced| id_bytes(replaced.0)),
        }),
        Command::RelocateZone(c) => Kind::RelocateZone(pb::RelocateZone {
            zone: c.zone,
            r#gen: id_bytes(c.gen_id.0),
            location: c.location.clone(),
            replaces: id_bytes(c.replaces.0),
            others: c.others.iter().map(|other| id_bytes(other.0)).collect(),
        }),
        Command::RegisterNode(c) => Kind::RegisterNode(register_node_message(c)),
        Command::RegisterFrontend(c) => Kind::RegisterFrontend(pb::RegisterFrontend {
            node: Some(register_node_message(&c.0)),
        }),
        Command::RegisterWorker(c) => Kind::RegisterWorker(pb::RegisterWorker {
            node: Some(register_node_message(&c.0)),
        }),
        Command::ForgetWorker(c) => Kind::ForgetWorker(pb::ForgetWorker {
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
        }),
        Command::SetDuties(c) => Kind::SetDuties(pb::SetDuties {
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
            duties: Some(duties_message(c.duties)),
        }),
        Command::ForgetFrontend(c) => Kind::ForgetFrontend(pb::ForgetFrontend {
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
        }),
        Command::ExpireNode(c) => Kind::ExpireNode(pb::ExpireNode {
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
            term: c.term,
            leader: c.leader.0,
        }),
        Command::CreateChannel(c) => Kind::CreateChannel(pb::CreateChannel {
            channel: c.channel.0,
            class: storage_class_number(Some(c.class)),
        }),
        Command::AssignChannel(c) => Kind::AssignChannel(pb::AssignChannel {
            channel: c.channel.0,
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
            gens: c.gens.iter().map(|g| id_bytes(g.0)).collect(),
        }),
        Command::ReleaseChannels(c) => Kind::ReleaseChannels(pb::ReleaseChannels {
            node: c.node.0,
            incarnation: id_bytes(c.incarnation.0),
            channels: c
                .channels
                .iter()
                .map(|r| pb::release_channels::Channel {
                    channel: r.channel.0,
                    epoch: r.epoch.0,
                    sealed_end: r.sealed_end.map(|end| end.0),
                })
                .collect(),
        }),
        Command::SealEpoch(c) => Kind::SealEpoch(pb::SealEpoch {
            channel: c.channel.0,
            epoch: c.epoch.0,
            end: c.end.0,
            by: c.by.0,
            adopted: c.adopted,
        }),
        Command::ActivateChannel(c) => Kind::ActivateChannel(pb::ActivateChannel {
            channel: c.channel.0,
            epoch: c.epoch.0,
        }),
        Command::CloseChannel(c) => Kind::CloseChannel(pb::CloseChannel {
            channel: c.channel.0,
            pinned: c.pinned,
        }),
        Command::RetireChannel(c) => Kind::RetireChannel(pb::RetireChannel {
            channel: c.channel.0,
            epoch: c.epoch.0,
        }),
        Command::ReopenChannel(c) => Kind::ReopenChannel(pb::ReopenChannel { channel: c.channel.0 }),
        Command::CreateBasin(c) => Kind::CreateBasin(create_basin_message(c)),
        Command::CreateBasinBy(c) => Kind::CreateBasinBy(pb::CreateBasinBy {
            create: Some(create_basin_message(&c.create)),
            tokens: tokens::id_texts(&c.tokens),
            quotas: tokens::quota_messages(&c.quotas),
        }),
        Command::ReconfigureBasin(c) => Kind::ReconfigureBasin(pb::ReconfigureBasin {
            name: c.name.to_string(),
            change: Some(basin_change_message(&c.change)),
            class_name: class_name_text(&c.class_name),
        }),
        Command::DeleteBasin(c) => Kind::DeleteBasin(pb::DeleteBasin {
            name: c.name.to_string(),
            now_ms: c.now_ms,
            id: c.id.map(|id| id_bytes(id.0)),
        }),
        Command::MarkBasinStreams(c) => Kind::MarkBasinStreams(pb::MarkBasinStreams {
            basin: id_bytes(c.basin.0),
            limit: c.limit,
            now_ms: c.now_ms,
        }),
        Command::PurgeBasin(c) => Kind::PurgeBasin(pb::PurgeBasin {
            basin: id_bytes(c.basin.0),
        }),
        Command::CreateStream(c) => Kind::CreateStream(create_stream_message(c)),
        Command::CreateStreamWithin(c) => Kind::CreateStreamWithin(pb::CreateStreamWithin {
            create: Some(create_stream_message(&c.create)),
            most: c.most,
        }),
        Command::IndexStreams(c) => Kind::IndexStreams(pb::IndexStreams { limit: c.limit }),
        Command::RebuildStreamIndex(c) => Kind::RebuildStreamIndex(pb::RebuildStreamIndex { build: c.build }),
        Command::CountStreams(c) => Kind::CountStreams(pb::CountStreams {
            basin: c.basin.to_string(),
        }),
        Command::BeginImport(c) => Kind::BeginImport(pb::BeginImport {
            create: Some(create_stream_message(&c.create)),
            origin: c.origin.clone(),
            start: position_message(c.start),
            cipher: cipher_number(c.cipher),
            most: c.most,
        }),
        Command::SkipImport(c) => Kind::SkipImport(pb::SkipImport {
            stream: id_bytes(c.stream.0),
            to: position_message(c.to),
            now_ms: c.now_ms,
        }),
        Command::NoteImportVerified(c) => Kind::NoteImportVerified(pb::NoteImportVerified {
            stream: id_bytes(c.stream.0),
            verified: c.verified,
        }),
        Command::EndImport(c) => Kind::EndImport(pb::EndImport {
            stream: id_bytes(c.stream.0),
            tail: position_message(c.tail),
            fencing_token: c.fencing_token.to_string(),
            config: Some(stream_config_message(&c.config)),
            class_name: class_name_text(&c.class_name),
            now_ms: c.now_ms,
        }),
        Command::AbandonImport(c) => Kind::AbandonImport(pb::AbandonImport {
            stream: id_bytes(c.stream.0),
            now_ms: c.now_ms,
        }),
        Command::SetBasinImport(c) => Kind::SetBasinImport(pb::SetBasinImport {
            name: c.name.to_string(),
            id: id_bytes(c.id.0),
            importing: c.importing,
            revision: c.revision,
        }),
        Command::ReconfigureStream(c) => Kind::ReconfigureStream(pb::ReconfigureStream {
            basin: c.basin.to_string(),
            name: c.name.to_string(),
            change: Some(stream_change_message(&c.change)),
            now_ms: c.now_ms,
            class_name: class_name_text(&c.class_name),
        }),
        Command::DeleteStream(c) => Kind::DeleteStream(pb::DeleteStream {
            basin: c.basin.to_string(),
            name: c.name.to_string(),
            now_ms: c.now_ms,
            id: c.id.map(|id| id_bytes(id.0)),
        }),
        Command::CloseStreamlet(c) => Kind::CloseStreamlet(pb::CloseStreamlet {
            stream: id_bytes(c.stream.0),
            streamlet: c.streamlet.0,
            channel: c.channel.0,
            epoch: c.epoch.0,
        }),
        Command::PurgeStream(c) => Kind::PurgeStream(pb::PurgeStream {
            stream: id_bytes(c.stream.0),
        }),
        Command::ActivateStream(c) => Kind::ActivateStream(pb::ActivateStream {
            stream: id_bytes(c.stream.0),
            channel: c.channel.0,
        }),
        Command::DeactivateStream(c) => Kind::DeactivateStream(deactivation_message(c)),
        Command::DeactivateStreams(c) => Kind::DeactivateStreams(pb::DeactivateStreams {
            streams: c.streams.iter().map(deactivation_message).collect(),
        }),
        Command::CreateActiveStream(c) => Kind::CreateActiveStream(pb::CreateActiveStream {
            create: Some(create_stream_message(&c.create)),
            most: c.most,
            channel: c.channel.0,
            class: storage_class_number(Some(c.class)),
        }),
        Command::PurgeStreams(c) => Kind::PurgeStreams(pb::PurgeStreams {
            streams: c.streams.iter().map(|stream| id_bytes(stream.0)).collect(),
            now_ms: c.now_ms,
        }),
        Command::MoveStream(c) => Kind::MoveStream(pb::MoveStream {
            stream: id_bytes(c.stream.0),
            streamlet: c.streamlet.0,
            from: c.from.0,
            from_epoch: c.from_epoch.0,
            to: c.to.0,
            to_epoch: c.to_epoch.0,
            tail: position_message(c.tail),
            fencing: fencing_message(&c.fencing),
            trim: c.trim,
            forgotten: c.forgotten,
            frames: c.frames.clone(),
        }),
        Command::OfferStream(c) => Kind::OfferStream(pb::OfferStream {
            stream: id_bytes(c.stream.0),
            streamlet: c.streamlet.0,
            from: c.from.0,
            from_epoch: c.from_epoch.0,
            to: c.to.0,
            to_epoch: c.to_epoch.0,
        }),
        Command::CompleteMove(c) => Kind::CompleteMove(pb::CompleteMove {
            stream: id_bytes(c.stream.0),
            streamlet: c.streamlet.0,
            offer: c.offer.0,
            from: c.from.0,
            from_epoch: c.from_epoch.0,
            tail: position_message(c.tail),
            fencing: fencing_message(&c.fencing),
            trim: c.trim,
            forgotten: c.forgotten,
            writers: c.writers.clone(),
        }),
        Command::WithdrawOffer(c) => Kind::WithdrawOffer(pb::WithdrawOffer {
            stream: id_bytes(c.stream.0),
            offer: c.offer.0,
            channel: c.channel.0,
            epoch: c.epoch.0,
        }),
        Command::CommitFlush(c) => Kind::CommitFlush(segments::flush_message(c)),
        Command::DropSegments(c) => Kind::DropSegments(pb::DropSegments {
            stream: id_bytes(c.stream.0),
            limit: c.limit,
            now_ms: c.now_ms,
        }),
        Command::ExpireSegments(c) => Kind::ExpireSegments(pb::ExpireSegments {
            stream: id_bytes(c.stream.0),
            appended_before_ms: c.appended_before_ms,
            limit: c.limit,
            now_ms: c.now_ms,
        }),
        Command::ForgetObjects(c) => Kind::ForgetObjects(segments::forget_message(c)),
        Command::DeleteEmptyStream(c) => Kind::DeleteEmptyStream(pb::DeleteEmptyStream {
            stream: id_bytes(c.stream.0),
            now_ms: c.now_ms,
        }),
        Command::CommitMerge(c) => Kind::CommitMerge(segments::merge_message(c)),
        Command::PackChain(c) => Kind::PackChain(segments::pack_message(c)),
        Command::UnpackChain(c) => Kind::UnpackChain(segments::unpack_message(c)),
        Command::DropIndex(c) => Kind::DropIndex(segments::drop_index_message(c)),
        Command::CompareState(_) => Kind::CompareState(pb::CompareState {}),
        Command::SumState(_) => Kind::SumState(pb::SumState {}),
        Command::CheckState(c) => Kind::CheckState(pb::CheckState {
            index: c.computed.index,
            checksum: c.computed.checksum,
        }),
        Command::RaiseSecurity(c) => Kind::RaiseSecurity(security::message(&c.0)),
        Command::SetSecurity(c) => Kind::SetSecurity(security::message(&c.0)),
        Command::SetVersion(c) => Kind::SetVersion(pb::SetVersion { version: c.version.0 }),
        Command::IssueToken(c) => Kind::IssueToken(pb::IssueToken {
            token: Some(tokens::token_message(&c.token)),
            now_ms: c.now_ms,
            quotas: tokens::quota_messages(&c.quotas),
        }),
        Command::RevokeTokenTree(c) => Kind::RevokeTokenTree(pb::RevokeTokenTree {
            top: Some(tokens::issuer_message(&c.top)),
        }),
        Command::ForgetExpiredTokens(c) => {
            Kind::ForgetExpiredTokens(pb::ForgetExpiredTokens { now_ms: c.now_ms })
        }
        Command::RevokeToken(c) => Kind::RevokeToken(pb::RevokeToken {
            id: c.id.to_string(),
            secret_hash: c.secret_hash.to_vec(),
        }),
        Command::InstallRootToken(c) => Kind::InstallRootToken(pb::InstallRootToken {
            token: Some(tokens::token_message(&c.token)),
            first: c.first,
        }),
        Command::RecordUsage(c) => Kind::RecordUsage(usage::record_message(c)),
        Command::FoldUsage(c) => Kind::FoldUsage(usage::fold_message(c)),
        // Without a message of its own, which releases would know, too: no cell's id is so short.
        #[cfg(any(test, feature = "probe"))]
        Command::Probe(c) => Kind::InitCell(pb::InitCell {
            cell_id: vec![c.later.into()],
        }),
    }
}

pub fn decode(command: pb::Command) -> Result<Command, DecodeError> {
    let kind = command
        .kind
        .ok_or_else(|| DecodeError::unknown("command", "a variant from a newer release"))?;
    Ok(match kind {
        #[cfg(any(test, feature = "probe"))]
        Kind::InitCell(c) if c.cell_id.len() == 1 => Probe {
            later: c.cell_id == [1],
        }
        .into(),
        Kind::InitCell(c) => InitCell {
            cell_id: id(&c.cell_id, "cell id")?,
        }
        .into(),
        Kind::RegisterZone(c) => RegisterZone {
            zone: c.zone,
            gen_id: ZoneGen(id(&c.r#gen, "zone gen")?),
            replaces: match c.replaces {
                Some(replaced) => Some(ZoneGen(id(&replaced, "replaced zone gen")?)),
                None => None,
            },
        }
        .into(),
        Kind::RelocateZone(c) => RelocateZone {
            zone: c.zone,
            gen_id: ZoneGen(id(&c.r#gen, "zone gen")?),
            location: c.location,
            replaces: ZoneGen(id(&c.replaces, "replaced zone gen")?),
            others: c
                .others
                .iter()
                .map(|other| id(other, "other zone gen").map(ZoneGen))
                .collect::<Result<_, _>>()?,
        }
        .into(),
        Kind::RegisterNode(c) => register_node(c)?.into(),
        Kind::RegisterFrontend(c) => RegisterFrontend(register_node(required(c.node, "node")?)?).into(),
        Kind::RegisterWorker(c) => RegisterWorker(register_node(required(c.node, "node")?)?).into(),
        Kind::ForgetWorker(c) => ForgetWorker {
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
        }
        .into(),
        Kind::SetDuties(c) => SetDuties {
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
            duties: duties(required(c.duties, "duties")?),
        }
        .into(),
        Kind::ForgetFrontend(c) => ForgetFrontend {
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
        }
        .into(),
        Kind::ExpireNode(c) => ExpireNode {
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
            term: c.term,
            leader: NodeId(c.leader),
        }
        .into(),
        Kind::CreateChannel(c) => CreateChannel {
            channel: ChannelId(c.channel),
            class: required(storage_class(c.class)?, "storage class")?,
        }
        .into(),
        Kind::AssignChannel(c) => AssignChannel {
            channel: ChannelId(c.channel),
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
            gens: c
                .gens
                .iter()
                .map(|g| Ok(ZoneGen(id(g, "zone gen")?)))
                .collect::<Result<_, DecodeError>>()?,
        }
        .into(),
        Kind::ReleaseChannels(c) => ReleaseChannels {
            node: NodeId(c.node),
            incarnation: incarnation(&c.incarnation)?,
            channels: c
                .channels
                .into_iter()
                .map(|r| ReleasedChannel {
                    channel: ChannelId(r.channel),
                    epoch: Epoch(r.epoch),
                    sealed_end: r.sealed_end.map(ChunkSeq),
                })
                .collect(),
        }
        .into(),
        Kind::SealEpoch(c) => SealEpoch {
            channel: ChannelId(c.channel),
            epoch: Epoch(c.epoch),
            end: ChunkSeq(c.end),
            by: Epoch(c.by),
            adopted: c.adopted,
        }
        .into(),
        Kind::ActivateChannel(c) => ActivateChannel {
            channel: ChannelId(c.channel),
            epoch: Epoch(c.epoch),
        }
        .into(),
        Kind::CloseChannel(c) => CloseChannel {
            channel: ChannelId(c.channel),
            pinned: c.pinned,
        }
        .into(),
        Kind::RetireChannel(c) => RetireChannel {
            channel: ChannelId(c.channel),
            epoch: Epoch(c.epoch),
        }
        .into(),
        Kind::ReopenChannel(c) => ReopenChannel {
            channel: ChannelId(c.channel),
        }
        .into(),
        Kind::CreateBasin(c) => create_basin(c)?.into(),
        Kind::CreateBasinBy(c) => CreateBasinBy {
            create: create_basin(required(c.create, "creation")?)?,
            tokens: tokens::ids(&c.tokens)?,
            quotas: tokens::quotas(&c.quotas)?,
        }
        .into(),
        Kind::ReconfigureBasin(c) => ReconfigureBasin {
            name: basin_name(&c.name)?,
            change: basin_change(required(c.change, "change")?)?,
            class_name: class_name(c.class_name)?,
        }
        .into(),
        Kind::DeleteBasin(c) => DeleteBasin {
            name: basin_name(&c.name)?,
            id: c.id.as_deref().map(basin_id).transpose()?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::MarkBasinStreams(c) => MarkBasinStreams {
            basin: basin_id(&c.basin)?,
            limit: c.limit,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::PurgeBasin(c) => PurgeBasin {
            basin: basin_id(&c.basin)?,
        }
        .into(),
        Kind::CreateStream(c) => create_stream(c)?.into(),
        Kind::CreateStreamWithin(c) => CreateStreamWithin {
            create: create_stream(required(c.create, "creation")?)?,
            most: c.most,
        }
        .into(),
        Kind::IndexStreams(c) => IndexStreams { limit: c.limit }.into(),
        Kind::RebuildStreamIndex(c) => RebuildStreamIndex { build: c.build }.into(),
        Kind::CountStreams(c) => CountStreams {
            basin: basin_name(&c.basin)?,
        }
        .into(),
        Kind::BeginImport(c) => BeginImport {
            create: create_stream(required(c.create, "creation")?)?,
            origin: c.origin,
            start: position(c.start)?,
            cipher: cipher(c.cipher)?,
            most: c.most,
        }
        .into(),
        Kind::SkipImport(c) => SkipImport {
            stream: stream_id(&c.stream)?,
            to: position(c.to)?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::NoteImportVerified(c) => NoteImportVerified {
            stream: stream_id(&c.stream)?,
            verified: c.verified,
        }
        .into(),
        Kind::EndImport(c) => EndImport {
            stream: stream_id(&c.stream)?,
            tail: position(c.tail)?,
            fencing_token: fencing_token(&c.fencing_token)?,
            config: stream_config(required(c.config, "stream config")?)?,
            class_name: class_name(c.class_name)?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::AbandonImport(c) => AbandonImport {
            stream: stream_id(&c.stream)?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::SetBasinImport(c) => SetBasinImport {
            name: basin_name(&c.name)?,
            id: basin_id(&c.id)?,
            importing: c.importing,
            revision: c.revision,
        }
        .into(),
        Kind::ReconfigureStream(c) => ReconfigureStream {
            basin: basin_name(&c.basin)?,
            name: stream_name(&c.name)?,
            change: stream_change(required(c.change, "change")?)?,
            class_name: class_name(c.class_name)?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::DeleteStream(c) => DeleteStream {
            basin: basin_name(&c.basin)?,
            name: stream_name(&c.name)?,
            id: c.id.as_deref().map(stream_id).transpose()?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::CloseStreamlet(c) => CloseStreamlet {
            stream: stream_id(&c.stream)?,
            streamlet: StreamletId(c.streamlet),
            channel: ChannelId(c.channel),
            epoch: Epoch(c.epoch),
        }
        .into(),
        Kind::PurgeStream(c) => PurgeStream {
            stream: stream_id(&c.stream)?,
        }
        .into(),
        Kind::ActivateStream(c) => ActivateStream {
            stream: stream_id(&c.stream)?,
            channel: ChannelId(c.channel),
        }
        .into(),
        Kind::DeactivateStream(c) => deactivation(c)?.into(),
        Kind::DeactivateStreams(c) => DeactivateStreams {
            streams: c
                .streams
                .into_iter()
                .map(deactivation)
                .collect::<Result<_, _>>()?,
        }
        .into(),
        Kind::CreateActiveStream(c) => CreateActiveStream {
            create: create_stream(required(c.create, "creation")?)?,
            most: c.most,
            channel: ChannelId(c.channel),
            class: required(storage_class(c.class)?, "storage class")?,
        }
        .into(),
        Kind::PurgeStreams(c) => PurgeStreams {
            streams: c
                .streams
                .iter()
                .map(|stream| stream_id(stream))
                .collect::<Result<_, _>>()?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::MoveStream(c) => MoveStream {
            stream: stream_id(&c.stream)?,
            streamlet: StreamletId(c.streamlet),
            from: ChannelId(c.from),
            from_epoch: Epoch(c.from_epoch),
            to: ChannelId(c.to),
            to_epoch: Epoch(c.to_epoch),
            tail: position(c.tail)?,
            fencing: fencing(c.fencing)?,
            trim: c.trim,
            forgotten: c.forgotten,
            frames: c.frames,
        }
        .into(),
        Kind::OfferStream(c) => OfferStream {
            stream: stream_id(&c.stream)?,
            streamlet: StreamletId(c.streamlet),
            from: ChannelId(c.from),
            from_epoch: Epoch(c.from_epoch),
            to: ChannelId(c.to),
            to_epoch: Epoch(c.to_epoch),
        }
        .into(),
        Kind::CompleteMove(c) => CompleteMove {
            stream: stream_id(&c.stream)?,
            streamlet: StreamletId(c.streamlet),
            offer: StreamletId(c.offer),
            from: ChannelId(c.from),
            from_epoch: Epoch(c.from_epoch),
            tail: position(c.tail)?,
            fencing: fencing(c.fencing)?,
            trim: c.trim,
            forgotten: c.forgotten,
            writers: c.writers,
        }
        .into(),
        Kind::WithdrawOffer(c) => WithdrawOffer {
            stream: stream_id(&c.stream)?,
            offer: StreamletId(c.offer),
            channel: ChannelId(c.channel),
            epoch: Epoch(c.epoch),
        }
        .into(),
        Kind::CommitFlush(c) => segments::flush(c)?.into(),
        Kind::DropSegments(c) => DropSegments {
            stream: stream_id(&c.stream)?,
            limit: c.limit,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::ExpireSegments(c) => ExpireSegments {
            stream: stream_id(&c.stream)?,
            appended_before_ms: c.appended_before_ms,
            limit: c.limit,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::ForgetObjects(c) => segments::forget(c)?.into(),
        Kind::DeleteEmptyStream(c) => DeleteEmptyStream {
            stream: stream_id(&c.stream)?,
            now_ms: c.now_ms,
        }
        .into(),
        Kind::CommitMerge(c) => segments::merge(c)?.into(),
        Kind::PackChain(c) => segments::pack(c)?.into(),
        Kind::UnpackChain(c) => segments::unpack(c)?.into(),
        Kind::DropIndex(c) => segments::drop_index(c)?.into(),
        Kind::CompareState(_) => CompareState {}.into(),
        Kind::SumState(_) => SumState {}.into(),
        Kind::CheckState(c) => CheckState {
            computed: StateChecksum {
                index: c.index,
                checksum: c.checksum,
            },
        }
        .into(),
        Kind::RaiseSecurity(c) => RaiseSecurity(security::settings(c)?).into(),
        Kind::SetSecurity(c) => SetSecurity(security::settings(c)?).into(),
        Kind::SetVersion(c) => SetVersion {
            version: Version(c.version),
        }
        .into(),
        Kind::IssueToken(c) => IssueToken {
            token: tokens::token(required(c.token, "token")?)?,
            now_ms: c.now_ms,
            quotas: tokens::quotas(&c.quotas)?,
        }
        .into(),
        Kind::ForgetExpiredTokens(c) => ForgetExpiredTokens { now_ms: c.now_ms }.into(),
        Kind::RevokeTokenTree(c) => RevokeTokenTree {
            top: tokens::issuer(&required(c.top, "token")?)?,
        }
        .into(),
        Kind::RevokeToken(c) => RevokeToken {
            id: access_token_id(&c.id)?,
            secret_hash: tokens::secret_hash(&c.secret_hash)?,
        }
        .into(),
        Kind::InstallRootToken(c) => InstallRootToken {
            token: tokens::token(required(c.token, "token")?)?,
            first: c.first,
        }
        .into(),
        Kind::RecordUsage(c) => usage::record(c)?.into(),
        Kind::FoldUsage(c) => usage::fold(c)?.into(),
    })
}

fn create_basin_message(c: &CreateBasin) -> pb::CreateBasin {
    pb::CreateBasin {
        name: c.name.to_string(),
        id: id_bytes(c.id.0),
        config: Some(basin_config_message(&c.config)),
        location: c.location.clone(),
        mode: Some(mode_message(&c.mode)),
        now_ms: c.now_ms,
        class_name: class_name_text(&c.class_name),
    }
}

fn create_basin(c: pb::CreateBasin) -> Result<CreateBasin, DecodeError> {
    Ok(CreateBasin {
        name: basin_name(&c.name)?,
        id: basin_id(&c.id)?,
        config: basin_config(c.config)?,
        location: c.location,
        mode: mode(c.mode)?,
        now_ms: c.now_ms,
        class_name: class_name(c.class_name)?,
    })
}

fn deactivation_message(c: &DeactivateStream) -> pb::DeactivateStream {
    pb::DeactivateStream {
        stream: id_bytes(c.stream.0),
        streamlet: c.streamlet.0,
        channel: c.channel.0,
        epoch: c.epoch.0,
        tail: position_message(c.tail),
        flushed: c.flushed,
        fencing: fencing_message(&c.fencing),
        trim: c.trim,
        forgotten: c.forgotten,
        now_ms: c.now_ms,
    }
}

fn deactivation(c: pb::DeactivateStream) -> Result<DeactivateStream, DecodeError> {
    Ok(DeactivateStream {
        stream: stream_id(&c.stream)?,
        streamlet: StreamletId(c.streamlet),
        channel: ChannelId(c.channel),
        epoch: Epoch(c.epoch),
        tail: position(c.tail)?,
        flushed: c.flushed,
        fencing: fencing(c.fencing)?,
        trim: c.trim,
        forgotten: c.forgotten,
        now_ms: c.now_ms,
    })
}

fn create_stream_message(c: &CreateStream) -> pb::CreateStream {
    pb::CreateStream {
        basin: c.basin.to_string(),
        name: c.name.to_string(),
        id: id_bytes(c.id.0),
        config: Some(stream_config_message(&c.config)),
        mode: Some(mode_message(&c.mode)),
        now_ms: c.now_ms,
        class_name: class_name_text(&c.class_name),
    }
}

fn create_stream(c: pb::CreateStream) -> Result<CreateStream, DecodeError> {
    Ok(CreateStream {
        basin: basin_name(&c.basin)?,
        name: stream_name(&c.name)?,
        id: stream_id(&c.id)?,
        config: stream_config(required(c.config, "stream config")?)?,
        mode: mode(c.mode)?,
        now_ms: c.now_ms,
        class_name: class_name(c.class_name)?,
    })
}

fn incarnation(bytes: &[u8]) -> Result<Incarnation, DecodeError> {
    Ok(Incarnation(id(bytes, "incarnation")?))
}

fn basin_id(bytes: &[u8]) -> Result<BasinId, DecodeError> {
    Ok(BasinId(id(bytes, "basin id")?))
}

fn stream_id(bytes: &[u8]) -> Result<StreamId, DecodeError> {
    Ok(StreamId(id(bytes, "stream id")?))
}

fn mode_message(mode: &CreateMode) -> pb::CreateMode {
    use pb::create_mode::{Auto, CreateOnly, Ensure, Kind};
    let kind = match mode {
        CreateMode::CreateOnly { request_key } => Kind::CreateOnly(CreateOnly {
            request_key: request_key_bytes(*request_key),
        }),
        CreateMode::Ensure => Kind::Ensure(Ensure {}),
        CreateMode::Auto => Kind::Auto(Auto {}),
    };
    pb::CreateMode { kind: Some(kind) }
}

fn mode(message: Option<pb::CreateMode>) -> Result<CreateMode, DecodeError> {
    use pb::create_mode::Kind;
    Ok(match required(message.and_then(|m| m.kind), "create mode")? {
        Kind::CreateOnly(m) => CreateMode::CreateOnly {
            request_key: request_key(m.request_key)?,
        },
        Kind::Ensure(_) => CreateMode::Ensure,
        Kind::Auto(_) => CreateMode::Auto,
    })
}

/// Between `Patch<T>` and an optional message with the fields `clear` and `value`.
macro_rules! patch_message {
    ($message:ident, $patch:expr, $value:ident => $encode:expr) => {
        match $patch {
            Patch::Keep => None,
            Patch::Clear => Some(pb::$message {
                clear: true,
                ..Default::default()
            }),
            Patch::Set($value) => Some(pb::$message {
                clear: false,
                value: $encode,
            }),
        }
    };
}
macro_rules! patch {
    ($message:expr, $value:ident => $decode:expr) => {
        match $message {
            None => Patch::Keep,
            Some(m) if m.clear => Patch::Clear,
            Some(m) => {
                let $value = m.value;
                Patch::Set($decode)
            }
        }
    };
}

fn stream_change_message(change: &StreamReconfiguration) -> pb::StreamChange {
    pb::StreamChange {
        storage_class: patch_message!(StorageClassPatch, change.storage_class, v => storage_class_number(Some(v))),
        retention: patch_message!(RetentionPatch, change.retention, v => Some(retention_message(v))),
        timestamping_mode: patch_message!(
            TimestampingModePatch, change.timestamping_mode, v => timestamping_mode_number(Some(v))
        ),
        timestamping_uncapped: patch_message!(BoolPatch, change.timestamping_uncapped, v => v),
        delete_on_empty_min_age_secs: patch_message!(Uint64Patch, change.delete_on_empty_min_age_secs, v => v),
    }
}

fn stream_change(message: pb::StreamChange) -> Result<StreamReconfiguration, DecodeError> {
    Ok(StreamReconfiguration {
        storage_class: patch!(message.storage_class, v => required(storage_class(v)?, "storage class")?),
        retention: patch!(message.retention, v => retention(required(v, "retention")?)),
        timestamping_mode: patch!(
            message.timestamping_mode, v => required(timestamping_mode(v)?, "timestamping mode")?
        ),
        timestamping_uncapped: patch!(message.timestamping_uncapped, v => v),
        delete_on_empty_min_age_secs: patch!(message.delete_on_empty_min_age_secs, v => v),
    })
}

fn basin_change_message(change: &BasinReconfiguration) -> pb::BasinChange {
    pb::BasinChange {
        default_stream_config: patch_message!(
            StreamChangePatch, &change.default_stream_config, v => Some(stream_change_message(v))
        ),
        stream_cipher: patch_message!(CipherPatch, change.stream_cipher, v => cipher_number(Some(v))),
        create_stream_on_append: change.create_stream_on_append,
        create_stream_on_read: change.create_stream_on_read,
    }
}

fn basin_change(message: pb::BasinChange) -> Result<BasinReconfiguration, DecodeError> {
    Ok(BasinReconfiguration {
        default_stream_config: patch!(
            message.default_stream_config, v => stream_change(required(v, "stream change")?)?
        ),
        stream_cipher: patch!(message.stream_cipher, v => required(cipher(v)?, "cipher")?),
        create_stream_on_append: message.create_stream_on_append,
        create_stream_on_read: message.create_stream_on_read,
    })
}

fn register_node_message(c: &RegisterNode) -> pb::RegisterNode {
    pb::RegisterNode {
        node: c.node.0,
        incarnation: id_bytes(c.incarnation.0),
        zone: c.zone.clone(),
        address: c.address.clone(),
        proves_old_dead: c.proves_old_dead,
        now_ms: c.now_ms,
        replaces: c.replaces.map(|replaced| id_bytes(replaced.0)),
    }
}

fn register_node(c: pb::RegisterNode) -> Result<RegisterNode, DecodeError> {
    Ok(RegisterNode {
        node: NodeId(c.node),
        incarnation: incarnation(&c.incarnation)?,
        zone: c.zone,
        address: c.address,
        proves_old_dead: c.proves_old_dead,
        now_ms: c.now_ms,
        replaces: c.replaces.map(|replaced| incarnation(&replaced)).transpose()?,
    })
}
