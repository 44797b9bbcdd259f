//! Messages of a link on their way out, without a copy of what is large.
//!
//! They are framed and encoded by gRPC's rules. The library copies every message into a buffer of its own, in both
//! directions. For a batch that is passed on, this would cost more than everything else.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::Frame;
use millrace_server_base::rpc::chunks::join_small;
use millrace_server_base::rpc::framing::{
    HEAD_LEN, field_len, framed, put_field_head, put_head, put_message,
};
use prost::Message;
use tokio::sync::mpsc;

use super::pb::{self, link_reply, link_request};
use crate::admission::COPIED_BELOW;

/// Field numbers of `peer.proto`.
const REQUEST_APPEND: u32 = 4;
const APPEND_INPUT: u32 = 1;
const REPLY_FRAMES: u32 = 3;
const FRAMES_FRAMES: u32 = 2;

/// A body of framed messages, each handed over in parts. It ends when its sender is gone.
pub struct Outbox {
    messages: mpsc::Receiver<Vec<Bytes>>,
    /// Parts of the message that is being sent.
    parts: std::vec::IntoIter<Bytes>,
}

impl Outbox {
    pub fn new(messages: mpsc::Receiver<Vec<Bytes>>) -> Self {
        Self {
            messages,
            parts: Vec::new().into_iter(),
        }
    }
}

impl http_body::Body for Outbox {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            if let Some(part) = self.parts.find(|part| !part.is_empty()) {
                return Poll::Ready(Some(Ok(Frame::data(part))));
            }
            match ready!(self.messages.poll_recv(context)) {
                Some(parts) => self.parts = parts.into_iter(),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Framed requests that leave together.
#[derive(Default)]
pub struct Requests {
    parts: Vec<Bytes>,
    /// Small requests, after `parts`.
    joined: BytesMut,
}

impl Requests {
    pub fn push(&mut self, mut request: pb::LinkRequest) {
        match request.request.take() {
            Some(link_request::Request::Append(append)) if append.input.len() >= COPIED_BELOW => {
                self.parts.push(self.joined.split().freeze());
                self.parts.extend(append_parts(&request, append));
            }
            other => {
                request.request = other;
                put_message(&request, &mut self.joined);
            }
        }
    }

    /// In bytes.
    pub fn size(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.joined.len()
    }

    pub fn into_parts(mut self) -> Vec<Bytes> {
        self.parts.push(self.joined.freeze());
        self.parts
    }
}

/// Frames `request` with `append` as its content. The input is a part of its own.
fn append_parts(request: &pb::LinkRequest, mut append: pb::Append) -> [Bytes; 2] {
    let input = std::mem::take(&mut append.input);
    let append_len = append.encoded_len() + field_len(APPEND_INPUT, input.len());
    let len = request.encoded_len() + field_len(REQUEST_APPEND, append_len);
    let mut head = BytesMut::with_capacity(HEAD_LEN + len - input.len());
    put_head(len, &mut head);
    put(request, &mut head);
    put_field_head(REQUEST_APPEND, append_len, &mut head);
    put(&append, &mut head);
    put_field_head(APPEND_INPUT, input.len(), &mut head);
    [head.freeze(), input]
}

/// The framed reply. Large frames are parts of their own.
pub fn reply_parts(mut reply: pb::LinkReply) -> Vec<Bytes> {
    let Some(link_reply::Reply::Frames(answer)) = &mut reply.reply else {
        return vec![framed(&reply)];
    };
    let frames = std::mem::take(&mut answer.frames);
    let answer = pb::Frames {
        view: answer.view.take(),
        frames: Vec::new(),
    };
    reply.reply = None;
    let frames_len: usize = frames
        .iter()
        .map(|frame| field_len(FRAMES_FRAMES, frame.len()))
        .sum();
    let answer_len = answer.encoded_len() + frames_len;
    let len = reply.encoded_len() + field_len(REPLY_FRAMES, answer_len);
    let mut head = BytesMut::new();
    put_head(len, &mut head);
    put(&reply, &mut head);
    put_field_head(REPLY_FRAMES, answer_len, &mut head);
    put(&answer, &mut head);
    let mut parts = Vec::with_capacity(2 * frames.len() + 1);
    for frame in frames {
        put_field_head(FRAMES_FRAMES, frame.len(), &mut head);
        parts.push(head.split().freeze());
        parts.push(frame);
    }
    parts.push(head.freeze());
    join_small(parts)
}

fn put(message: &impl Message, out: &mut BytesMut) {
    message.encode(out).expect("a growing buffer takes all");
}

/// A group of one request.
#[cfg(test)]
pub fn request_parts(request: pb::LinkRequest) -> Vec<Bytes> {
    let mut group = Requests::default();
    group.push(request);
    group
        .into_parts()
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::body::Body;
    use millrace_server_base::rpc::framing::HEAD_LEN;
    use millrace_server_base::rpc::messages::{Malformed, Messages, PIECES_MAX};
    use proptest::prelude::*;

    use super::*;
    use crate::peer::pb::{self, link_reply::Reply, link_request};

    fn incoming<M: Message + Default>(pieces: Vec<Bytes>) -> Messages<Body, M> {
        let pieces = pieces.into_iter().map(Ok::<_, Infallible>);
        Messages::new(Body::from_stream(futures::stream::iter(pieces)))
    }

    async fn all<M: Message + Default>(mut incoming: Messages<Body, M>) -> Result<Vec<M>, Malformed> {
        let mut messages = Vec::new();
        while let Some(message) = incoming.next().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    fn append(input: Bytes, numbered: bool) -> pb::LinkRequest {
        let writer = pb::WriterInput {
            writer: 7,
            opened_at: 8,
            number: 9,
            acked_through: 0,
        };
        let trace = pb::Trace {
            id: vec![1; 16].into(),
            span: vec![2; 8].into(),
        };
        pb::LinkRequest {
            id: 300,
            channel: 4,
            stream: vec![5; 16].into(),
            known_at: 6,
            trace: numbered.then_some(trace),
            request: Some(link_request::Request::Append(pb::Append {
                conditions: None,
                input,
                writer: numbered.then_some(writer),
                encrypted: numbered,
                by_importer: numbered,
                key_check: numbered.then_some(7),
            })),
        }
    }

    fn frames(lens: &[usize]) -> pb::LinkReply {
        let tail = Some(pb::Position {
            seq_num: 1,
            timestamp: 2,
        });
        pb::LinkReply {
            id: 300,
            reply: Some(Reply::Frames(pb::Frames {
                view: Some(pb::View {
                    tag: 5,
                    unflushed_records: 2,
                    unflushed_bytes: 20,
                    closed_at: None,
                    tail,
                    trim: 3,
                    trim_point: None,
                }),
                frames: lens.iter().map(|len| vec![7; *len].into()).collect(),
            })),
        }
    }

    #[tokio::test]
    async fn what_an_append_carries_is_the_same_memory_out_and_in() {
        let input = Bytes::from(vec![7; 70_000]);
        let parts = request_parts(append(input.clone(), true));
        let received = all::<pb::LinkRequest>(incoming(parts)).await.unwrap();
        let Some(link_request::Request::Append(append)) = &received[0].request else {
            panic!("{received:?}");
        };
        assert_eq!(
            (append.input.len(), append.input.as_ptr()),
            (input.len(), input.as_ptr())
        );
    }

    #[tokio::test]
    async fn frames_that_are_large_are_the_same_memory_out_and_in() {
        let message = frames(&[10, 40_000, 0]);
        let Some(Reply::Frames(sent)) = &message.reply else {
            unreachable!()
        };
        let large = sent.frames[1].as_ptr();
        let received = all::<pb::LinkReply>(incoming(reply_parts(message.clone())))
            .await
            .unwrap();
        assert_eq!(received, [message]);
        let Some(Reply::Frames(received)) = &received[0].reply else {
            unreachable!()
        };
        assert_eq!(received.frames[1].as_ptr(), large);
    }

    #[tokio::test]
    async fn what_is_no_message_ends_the_link() {
        let whole = request_parts(append(Bytes::from_static(b"x"), false)).concat();
        for len in 1..whole.len() {
            let cut = incoming::<pb::LinkRequest>(vec![Bytes::copy_from_slice(&whole[..len])]);
            assert_eq!(
                all(cut).await,
                Err(Malformed("truncated in the middle of a message"))
            );
        }
        for bytes in [&[0, 0, 0, 0, 1, 0xff][..], &[1, 0, 0, 0, 0], &[0, 0, 0x80, 0, 1]] {
            let bytes = Bytes::copy_from_slice(bytes);
            assert!(all(incoming::<pb::LinkRequest>(vec![bytes])).await.is_err());
        }
        assert_eq!(all(incoming::<pb::LinkRequest>(Vec::new())).await, Ok(Vec::new()));
    }

    #[tokio::test]
    async fn a_message_is_not_kept_in_more_pieces_than_bounded() {
        let whole = request_parts(append(vec![7; 2 * PIECES_MAX].into(), false)).concat();
        let bytes = whole
            .iter()
            .map(|byte| Bytes::copy_from_slice(&[*byte]))
            .collect();
        let refused = all(incoming::<pb::LinkRequest>(bytes)).await;
        assert_eq!(refused, Err(Malformed("message has too many fragments")));
        let pairs = whole.chunks(3).map(Bytes::copy_from_slice).collect();
        assert_eq!(all(incoming::<pb::LinkRequest>(pairs)).await.unwrap().len(), 1);
    }

    fn cut(whole: &Bytes, cuts: &[prop::sample::Index]) -> Vec<Bytes> {
        let mut at: Vec<_> = cuts.iter().map(|cut| cut.index(whole.len() + 1)).collect();
        at.extend([0, whole.len()]);
        at.sort_unstable();
        at.windows(2).map(|pair| whole.slice(pair[0]..pair[1])).collect()
    }

    proptest! {
        #[test]
        fn requests_are_what_was_sent_and_what_the_library_reads(
            inputs in prop::collection::vec((1..2 * COPIED_BELOW, any::<bool>()), 0..6),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
        ) {
            let other = pb::LinkRequest {
                request: Some(link_request::Request::CheckTail(pb::CheckTail::default())),
                ..append(Bytes::new(), false)
            };
            let mut sent = vec![other];
            sent.extend(inputs.iter().map(|(len, numbered)| append(vec![7; *len].into(), *numbered)));
            let framed: Vec<_> = sent.iter().map(|message| request_parts(message.clone()).concat()).collect();
            for (message, framed) in sent.iter().zip(&framed) {
                prop_assert_eq!(framed.len(), HEAD_LEN + message.encoded_len());
                prop_assert_eq!(&pb::LinkRequest::decode(&framed[HEAD_LEN..]).unwrap(), message);
            }
            let received = all::<pb::LinkRequest>(incoming(cut(&framed.concat().into(), &cuts)));
            prop_assert_eq!(futures::executor::block_on(received).unwrap(), sent);
        }

        #[test]
        fn replies_are_what_was_sent_and_what_the_library_reads(
            lens in prop::collection::vec(prop::collection::vec(0..40_000usize, 0..4), 0..4),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
        ) {
            let other = pb::LinkReply {
                id: 1,
                reply: Some(Reply::Refreshed(pb::Refreshed {})),
            };
            let mut sent = vec![other];
            sent.extend(lens.iter().map(|lens| frames(lens)));
            let framed: Vec<_> = sent.iter().map(|message| reply_parts(message.clone()).concat()).collect();
            for (message, framed) in sent.iter().zip(&framed) {
                prop_assert_eq!(framed.len(), HEAD_LEN + message.encoded_len());
                prop_assert_eq!(&pb::LinkReply::decode(&framed[HEAD_LEN..]).unwrap(), message);
            }
            let received = all::<pb::LinkReply>(incoming(cut(&framed.concat().into(), &cuts)));
            prop_assert_eq!(futures::executor::block_on(received).unwrap(), sent);
        }
    }
}
