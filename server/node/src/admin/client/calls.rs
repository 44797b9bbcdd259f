//! The method and the response that belong to each request of the admin service.

use futures::future::BoxFuture;
use millrace_raft::grpc::Channel;
use tonic::{Status, Streaming};

use crate::admin::pb::{self, admin_client::AdminClient};

pub trait Call: Clone {
    type Response;

    fn send(self, admin: AdminClient<Channel>) -> BoxFuture<'static, Result<Self::Response, Status>>;
}

macro_rules! calls {
    ($($method:ident($request:ident) -> $response:ty;)+) => {$(
        impl Call for pb::$request {
            type Response = $response;

            fn send(self, mut admin: AdminClient<Channel>) -> BoxFuture<'static, Result<$response, Status>> {
                Box::pin(async move { Ok(admin.$method(self).await?.into_inner()) })
            }
        }
    )+};
}

calls! {
    describe(DescribeRequest) -> pb::DescribeResponse;
    list_channels(ListChannelsRequest) -> pb::ListChannelsResponse;
    list_streams(ListStreamsRequest) -> pb::ListStreamsResponse;
    move_stream(MoveStreamRequest) -> pb::MoveStreamResponse;
    list_moves(ListMovesRequest) -> pb::ListMovesResponse;
    retire_channel(RetireChannelRequest) -> pb::RetireChannelResponse;
    reopen_channel(ReopenChannelRequest) -> pb::ReopenChannelResponse;
    add(AddRequest) -> pb::AddResponse;
    promote(PromoteRequest) -> pb::PromoteResponse;
    remove(RemoveRequest) -> pb::RemoveResponse;
    transfer_leader(TransferLeaderRequest) -> pb::TransferLeaderResponse;
    set_aside(SetAsideRequest) -> pb::SetAsideResponse;
    compare_state(CompareStateRequest) -> pb::CompareStateResponse;
    verify(VerifyRequest) -> Streaming<pb::VerifyEvent>;
    sweep(SweepRequest) -> Streaming<pb::SweepEvent>;
    erase(EraseRequest) -> Streaming<pb::EraseEvent>;
    top(TopRequest) -> pb::TopResponse;
    create_backup(CreateBackupRequest) -> Streaming<pb::BackupEvent>;
    list_zones(ListZonesRequest) -> pb::ListZonesResponse;
    replace_zone(ReplaceZoneRequest) -> pb::ReplaceZoneResponse;
    relocate_zone(RelocateZoneRequest) -> pb::ReplaceZoneResponse;
    check_zone_store(CheckZoneStoreRequest) -> pb::CheckZoneStoreResponse;
    call_api(CallApiRequest) -> pb::CallApiResponse;
    describe_upgrade(DescribeUpgradeRequest) -> pb::DescribeUpgradeResponse;
    finalize_upgrade(FinalizeUpgradeRequest) -> pb::FinalizeUpgradeResponse;
    set_security(SetSecurityRequest) -> pb::SetSecurityResponse;
}
