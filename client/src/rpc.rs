//! The generated stubs of the gRPC services, and their common settings.

use hyper::{Request, Uri};
use millrace_api::grpc::STREAM_CONFIG_KEY;
use millrace_api::s2s::Compression;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tower::util::MapRequest;

#[allow(clippy::all)]
mod stubs {
    include!(concat!(env!("OUT_DIR"), "/client/millrace.v1.rs"));
}

pub(crate) type Account = stubs::account_service_client::AccountServiceClient<Channel>;
pub(crate) type Basin = stubs::basin_service_client::BasinServiceClient<Channel>;
pub(crate) type Queue = stubs::queue_service_client::QueueServiceClient<Channel>;
pub(crate) type Stream = stubs::stream_service_client::StreamServiceClient<MapRequest<Channel, Redirect>>;
type Redirect = fn(Request<Body>) -> Request<Body>;

/// The largest answer is a batch: 1 MiB metered, whose encoding fits in 2 MiB, and a few bytes around it.
const MESSAGE_BYTES_MAX: usize = (2 << 20) + 1024;
/// Room for a page of tokens with many issuers, or a dozen usage series of 90 days by minute.
const ACCOUNT_BYTES_MAX: usize = 32 << 20;

pub(crate) fn account(channel: Channel) -> Account {
    Account::new(channel).max_decoding_message_size(ACCOUNT_BYTES_MAX)
}

pub(crate) fn basin(channel: Channel) -> Basin {
    Basin::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A page of a list has up to a thousand names and errors, and a claim a batch and a name.
pub(crate) fn queue(channel: Channel) -> Queue {
    Queue::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX + 1024)
}

pub(crate) fn stream(channel: Channel, compression: Compression) -> Stream {
    let channel = MapRequest::new(channel, to_auto_create as Redirect);
    let stub = Stream::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let encoding = match compression {
        Compression::None => return stub,
        Compression::Zstd => CompressionEncoding::Zstd,
        Compression::Gzip => CompressionEncoding::Gzip,
    };
    stub.send_compressed(encoding).accept_compressed(encoding)
}

/// Sends a call that has a stream configuration to the same method of `AutoCreateService`.
fn to_auto_create(mut request: Request<Body>) -> Request<Body> {
    if request.headers().contains_key(STREAM_CONFIG_KEY) {
        let path = request.uri().path().replace("StreamService", "AutoCreateService");
        *request.uri_mut() = Uri::try_from(path).expect("only letters have changed");
    }
    request
}
