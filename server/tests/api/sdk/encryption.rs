//! Encrypted streams, with the client's own option for the key.

use futures::StreamExt;
use s2_sdk::types::{BasinConfig, CommandRecord, EncryptionAlgorithm, EncryptionKey};

use crate::sdk::fixture::{Refused, append, basin, batch, bodies, from_seq, input, read, soon, stream_in};

#[tokio::test]
async fn a_key_opens_what_was_appended_with_it() {
    for cipher in [EncryptionAlgorithm::Aegis256, EncryptionAlgorithm::Aes256Gcm] {
        let basin = basin(BasinConfig::new().with_stream_cipher(cipher)).await;
        let plain = stream_in(&basin).await;
        let listed = basin.list_streams(Default::default()).await.unwrap().values;
        assert_eq!(listed[0].cipher, Some(cipher));
        let [right, wrong] = [1, 2].map(|byte| {
            let key = EncryptionKey::new([byte; 32]);
            plain.clone().with_encryption_key(key)
        });
        append(&right, &["a", "b"]).await;
        let session = right.append_session(Default::default());
        let tickets = [
            session.submit(input(&["c"])).await,
            session.submit(input(&["d"])).await,
        ];
        for ticket in tickets {
            soon(ticket.unwrap()).await.unwrap();
        }
        soon(session.close()).await.unwrap();
        assert_eq!(read(&right, from_seq(0)).await, ["a", "b", "c", "d"]);
        let mut session = right.read_session(from_seq(0), Default::default()).await.unwrap();
        let first = soon(session.next()).await.unwrap().unwrap();
        assert_eq!(bodies(&first.records), ["a", "b", "c", "d"]);

        let refused = wrong.read(from_seq(0)).await.unwrap_err();
        assert_eq!(refused.refusal(), (400, "decryption_failed"));
        let mut session = wrong.read_session(from_seq(0), Default::default()).await.unwrap();
        let refused = soon(session.next()).await.unwrap().unwrap_err();
        assert!(refused.to_string().contains("decryption_failed"), "{refused}");
        let refused = plain.read(from_seq(0)).await.unwrap_err();
        assert_eq!(refused.refusal(), (400, "bad_header"));
        // The client's own tests look for the name of the cipher.
        assert!(refused.to_string().contains(&cipher.to_string()), "{refused}");
        let refused = plain.append(input(&["x"])).await.unwrap_err();
        assert_eq!(refused.refusal(), (400, "bad_header"));
        plain.append(batch([CommandRecord::trim(1)])).await.unwrap();
        assert_eq!(plain.check_tail().await.unwrap().seq_num, 5);
    }
}
