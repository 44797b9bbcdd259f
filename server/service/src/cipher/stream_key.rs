//! The key of one stream, and its ciphers.
//!
//! AEGIS-256 comes from `aegis`, whose C code looks for AES instructions at run time, and AES-256-GCM and HKDF from
//! `ring`.

use std::fmt;

use aegis::aegis256::Aegis256;
use millrace_api::batch::AppendBatch;
use millrace_api::config::Cipher;
use millrace_api::encrypted::{KEY_CHECK_LABEL, TAG_LEN, ToDecrypt, ToEncrypt, associated_data, key_info};
use millrace_api::id::StreamId;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use zeroize::Zeroizing;

use super::KEY_LEN;

/// Encrypts and decrypts the records of one stream.
pub struct StreamKey {
    cipher: Cipher,
    stream: StreamId,
    key: Zeroizing<[u8; KEY_LEN]>,
    /// Set if it is for appends to a stream that checks keys.
    check: Option<u64>,
}

impl fmt::Debug for StreamKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamKey")
    }
}

impl StreamKey {
    pub(super) fn derive(given: &[u8; KEY_LEN], cipher: Cipher, stream: StreamId) -> Self {
        Self::expand(&extract(given), cipher, stream)
    }

    /// The same key, whose batches carry its check value.
    pub(super) fn derive_with_check(given: &[u8; KEY_LEN], cipher: Cipher, stream: StreamId) -> Self {
        let extracted = extract(given);
        let derived = expand(&extracted, &[&key_info(cipher, stream), KEY_CHECK_LABEL]);
        Self {
            check: derived.first_chunk().copied().map(u64::from_be_bytes),
            ..Self::expand(&extracted, cipher, stream)
        }
    }

    fn expand(extracted: &Prk, cipher: Cipher, stream: StreamId) -> Self {
        let key = expand(extracted, &[&key_info(cipher, stream)]);
        Self {
            cipher,
            stream,
            key,
            check: None,
        }
    }

    /// Adds the check value to a batch that this key has encrypted. Commands are not encrypted, so they need no key.
    pub fn with_check(&self, batch: AppendBatch) -> AppendBatch {
        if batch.has_only_commands() {
            batch
        } else {
            batch.with_key_check(self.check)
        }
    }

    pub fn cipher(&self) -> Cipher {
        self.cipher
    }

    /// The batch as the stream stores it. Nonces come from `random`, which has to be safe for that.
    pub fn encrypt(&self, batch: &AppendBatch, mut random: impl FnMut() -> u128) -> AppendBatch {
        let engine = self.engine();
        self.with_check(batch.encrypted(self.cipher, |record| {
            for part in record.nonce.chunks_mut(size_of::<u128>()) {
                part.copy_from_slice(&random().to_le_bytes()[..part.len()]);
            }
            engine.encrypt(record);
        }))
    }

    /// Sets the cipher up, for records that are at hand.
    pub fn engine(&self) -> Engine<'_> {
        let key = match self.cipher {
            Cipher::Aegis256 => EngineKey::Aegis256(&self.key),
            Cipher::Aes256Gcm => {
                let key = UnboundKey::new(&AES_256_GCM, &*self.key).expect("its length is right");
                EngineKey::Aes256Gcm(Box::new(LessSafeKey::new(key)))
            }
        };
        Engine {
            stream: self.stream,
            key,
        }
    }
}

fn extract(given: &[u8; KEY_LEN]) -> Prk {
    Salt::new(HKDF_SHA256, &[]).extract(given)
}

fn expand(extracted: &Prk, info: &[&[u8]]) -> Zeroizing<[u8; KEY_LEN]> {
    let mut key = Zeroizing::new([0; KEY_LEN]);
    let derived = extracted.expand(info, HKDF_SHA256);
    derived
        .and_then(|derived| derived.fill(&mut *key))
        .expect("a digest is as long as the key");
    key
}

/// A cipher that is set up. `ring` does not overwrite its own form of a key, so one lives no longer than a batch.
pub struct Engine<'a> {
    stream: StreamId,
    key: EngineKey<'a>,
}

enum EngineKey<'a> {
    Aegis256(&'a [u8; KEY_LEN]),
    Aes256Gcm(Box<LessSafeKey>),
}

const NONCE_LEN: &str = "a nonce has the length that its cipher asks for";

impl Engine<'_> {
    fn encrypt(&self, record: ToEncrypt<'_>) {
        let ToEncrypt {
            head,
            nonce,
            text,
            tag,
        } = record;
        let data = associated_data(self.stream, head);
        match &self.key {
            EngineKey::Aegis256(key) => {
                let nonce = (&*nonce).try_into().expect(NONCE_LEN);
                tag.copy_from_slice(&Aegis256::<TAG_LEN>::new(key, nonce).encrypt_in_place(text, &data));
            }
            EngineKey::Aes256Gcm(key) => {
                let nonce = Nonce::try_assume_unique_for_key(nonce).expect(NONCE_LEN);
                let made = key.seal_in_place_separate_tag(nonce, Aad::from(data), text);
                tag.copy_from_slice(made.expect("a record is shorter than 64 GiB").as_ref());
            }
        }
    }

    /// Decrypts a record in place. `false` if it is not what was encrypted with this key, for this stream.
    #[must_use]
    pub fn decrypt(&self, record: ToDecrypt<'_>) -> bool {
        let ToDecrypt {
            head,
            nonce,
            text,
            tag,
        } = record;
        let data = associated_data(self.stream, head);
        match &self.key {
            EngineKey::Aegis256(key) => {
                let nonce = nonce.try_into().expect(NONCE_LEN);
                Aegis256::<TAG_LEN>::new(key, nonce)
                    .decrypt_in_place(text, tag, &data)
                    .is_ok()
            }
            EngineKey::Aes256Gcm(key) => {
                let nonce = Nonce::try_assume_unique_for_key(nonce).expect(NONCE_LEN);
                key.open_in_place_separate_tag(nonce, Aad::from(data), Tag::from(*tag), text, 0..)
                    .is_ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use millrace_api::encrypted::StoredRecords;
    use millrace_api::proto::{AppendInput, AppendRecord, Header};

    use super::*;

    /// Key, nonce and, behind them, what they make, in hex.
    fn bytes(hex: &str) -> Vec<u8> {
        let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(digit).collect()
    }

    #[test]
    fn aegis_256_is_that_of_the_draft() {
        // Test vectors 1, 3 and 5 of draft-irtf-cfrg-aegis-aead: associated data, text, ciphertext, tag.
        for (data, text, cipher, tag) in [
            (
                "",
                "00000000000000000000000000000000",
                "754fc3d8c973246dcc6d741412a4b236",
                "3fe91994768b332ed7f570a19ec5896e",
            ),
            (
                "0001020304050607",
                "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f",
                "f373079ed84b2709faee373584585d60accd191db310ef5d8b11833df9dec711",
                "8d86f91ee606e9ff26a01b64ccbdd91d",
            ),
            (
                "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f20212223242526272829",
                "101112131415161718191a1b1c1d1e1f202122232425262728292a2b2c2d2e2f3031323334353637",
                "57754a7d09963e7c787583a2e7b859bb24fa1e04d49fd550b2511a358e3bca252a9b1b8b30cc4a67",
                "ab8a7d53fd0e98d727accca94925e128",
            ),
        ] {
            let (mut key, mut nonce) = ([0; 32], [0; 32]);
            key[..2].copy_from_slice(&[0x10, 0x01]);
            nonce[..3].copy_from_slice(&[0x10, 0x00, 0x02]);
            let mut text = bytes(text);
            let made = Aegis256::<TAG_LEN>::new(&key, &nonce).encrypt_in_place(&mut text, &bytes(data));
            assert_eq!((text, made.to_vec()), (bytes(cipher), bytes(tag)));
        }
    }

    const GIVEN: [u8; 32] = {
        let mut key = [0; 32];
        let mut at = 0;
        while at < 32 {
            key[at] = at as u8;
            at += 1;
        }
        key
    };
    const STREAM: StreamId = StreamId(0xa0a1_a2a3_a4a5_a6a7_a8a9_aaab_acad_aeaf);

    fn batch() -> AppendBatch {
        let record = AppendRecord {
            timestamp: Some(5),
            headers: vec![Header {
                name: "ab".into(),
                value: "c".into(),
            }],
            body: "xyz".into(),
        };
        AppendBatch::from_proto(AppendInput {
            records: vec![record],
            ..AppendInput::default()
        })
        .unwrap()
    }

    /// Made by another program, from the table in `millrace_api::encrypted`.
    #[test]
    fn what_is_stored_never_changes() {
        let nonce = u128::from_le_bytes([0x11; 16]);
        for (cipher, stored) in [
            (
                Cipher::Aegis256,
                "0101000000101111111111111111111111111111111111111111111111111111111111111111e44a879e0e2962f0f020\
                 40c2623c918f8f8295beb6ec66301d4c1557b8bc",
            ),
            (
                Cipher::Aes256Gcm,
                "01020000001011111111111111111111111123c60b24795adfcd9774a9cdb06a140dd1c28549b0d996a85cb2d682a9a4",
            ),
        ] {
            let key = StreamKey::derive(&GIVEN, cipher, STREAM);
            let encrypted = key.encrypt(&batch(), || nonce);
            assert_eq!(encrypted.record(0).body, bytes(stored), "{cipher:?}");
        }
    }

    /// Computed with Python's `hmac`.
    #[test]
    fn a_check_value_never_changes() {
        for (cipher, check) in [
            (Cipher::Aegis256, 0xbdf9_61c1_3189_525b),
            (Cipher::Aes256Gcm, 0xfe0d_f33f_d4b2_e5b4),
        ] {
            let key = StreamKey::derive_with_check(&GIVEN, cipher, STREAM);
            assert_eq!(key.encrypt(&batch(), || 0).key_check(), Some(check));
            assert_eq!(key.key, StreamKey::derive(&GIVEN, cipher, STREAM).key);
        }
    }

    #[test]
    fn a_record_is_decrypted_with_its_key_and_for_its_stream_alone() {
        for cipher in [Cipher::Aegis256, Cipher::Aes256Gcm] {
            let key = StreamKey::derive(&GIVEN, cipher, STREAM);
            let mut random = 0;
            let mut encode = |key: &StreamKey| {
                let mut out = BytesMut::new();
                let encrypted = key.encrypt(&batch(), || {
                    random += 1;
                    random
                });
                encrypted.encode_record(0, 3, 4, &mut out);
                out
            };
            let stored = encode(&key);
            assert_ne!(stored, encode(&key), "another nonce");
            let decrypt = |key: &StreamKey| {
                let engine = key.engine();
                let record = StoredRecords::new(&stored).next().unwrap().unwrap();
                let mut out = BytesMut::new();
                record
                    .put_clear(&mut out, |record| engine.decrypt(record))
                    .then_some(out)
            };
            let mut clear = BytesMut::new();
            batch().encode_record(0, 3, 4, &mut clear);
            assert_eq!(decrypt(&key), Some(clear));
            assert_eq!(decrypt(&StreamKey::derive(&[1; 32], cipher, STREAM)), None);
            assert_eq!(decrypt(&StreamKey::derive(&GIVEN, cipher, StreamId(1))), None);
        }
    }
}
