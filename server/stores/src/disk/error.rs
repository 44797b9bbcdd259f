//! Encodes store errors as gRPC statuses, and decodes them.

use millrace_wal::StoreError;
use tonic::{Code, Status};

// These message prefixes are part of the wire format: released nodes send and expect them.
const FULL: &str = "out of space: ";
const MISCONFIGURED: &str = "configuration error: ";

pub fn status(error: StoreError) -> Status {
    match error {
        StoreError::Retry(why) => Status::unavailable(why),
        StoreError::Full(why) => Status::unavailable(format!("{FULL}{why}")),
        StoreError::Misconfigured(why) => Status::unavailable(format!("{MISCONFIGURED}{why}")),
        StoreError::Invalid(why) => Status::invalid_argument(why),
        StoreError::Denied(why) => Status::permission_denied(why),
        StoreError::Corrupt(why) => Status::data_loss(why),
    }
}

pub fn store_error(status: Status) -> StoreError {
    let why = status.message();
    match status.code() {
        Code::InvalidArgument => StoreError::Invalid(why.into()),
        Code::PermissionDenied | Code::Unauthenticated => StoreError::Denied(why.into()),
        Code::DataLoss => StoreError::Corrupt(why.into()),
        _ if let Some(why) = why.strip_prefix(FULL) => StoreError::Full(why.into()),
        _ if let Some(why) = why.strip_prefix(MISCONFIGURED) => StoreError::Misconfigured(why.into()),
        // Includes a disk of another generation, and a node that is starting or stopping.
        _ => StoreError::Retry(why.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_round_trip_in_the_released_format() {
        use StoreError::*;
        let why = || "x".to_owned();
        for (error, code, message) in [
            (Retry(why()), Code::Unavailable, "x"),
            (Full(why()), Code::Unavailable, "out of space: x"),
            (Misconfigured(why()), Code::Unavailable, "configuration error: x"),
            (Invalid(why()), Code::InvalidArgument, "x"),
            (Denied(why()), Code::PermissionDenied, "x"),
            (Corrupt(why()), Code::DataLoss, "x"),
        ] {
            let sent = status(error.clone());
            assert_eq!((sent.code(), sent.message()), (code, message));
            assert_eq!(store_error(sent), error);
        }
    }
}
