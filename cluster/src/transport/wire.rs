//! The wire format between two nodes.
//!
//! Each side first sends [`MAGIC`], and then frames. A frame is the length of the rest (u32, little endian), the length
//! of the head (one byte), the head and the body. Heads use the codec and need no allocation; all data of variable
//! length goes in the body.

use bincode::{Decode, Encode};
use proffer_engine::codec::{self, DecodeError};

use super::{Class, Hello, Lane};
use crate::types::format::FORMAT;
use crate::types::limits::PEER_REASON_BYTES_MAX;

/// The first bytes that each side sends on a connection.
pub(super) const MAGIC: [u8; 8] = *b"proffer\n";
/// The size of a frame's length prefix, in bytes.
pub(super) const LENGTH_BYTES: usize = 4;
/// The protocol versions that this build speaks.
pub(super) const PROTOCOLS: (u16, u16) = (FORMAT as u16, FORMAT as u16);

/// The heads of handshake frames. They are the same in all protocol versions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Greeting {
    /// The sender's identity. Body: its address, then its description of itself.
    Hello(Introduction),
    /// The sender accepts the peer's hello.
    Accepted,
    /// The sender refuses the peer's hello and closes the connection. Body: the reason, as text.
    Refused,
    /// Asks the peer to send its hello again. The first may have waited in the listen backlog, and so be outdated.
    Again,
}

/// The fixed-size fields of a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Introduction {
    pub(super) lowest: u16,
    pub(super) highest: u16,
    pub(super) cluster: Option<u128>,
    pub(super) node: u64,
    pub(super) disk: u128,
    pub(super) boots: u64,
    pub(super) nonce: u64,
    pub(super) lane: Lane,
    pub(super) address_bytes: u16,
}

/// The head of every frame after the handshake: the message's type and fixed-size fields.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Message {
    /// A request to answer within `within_ms` milliseconds. Body: the payload.
    Request { id: u64, class: Class, within_ms: u32 },
    /// The answer to request `id`. Body: the payload.
    Answer { id: u64 },
    /// Request `id` failed without an answer.
    Failed { id: u64, why: Failure },
    /// The caller has stopped waiting for the request.
    Cancel { id: u64 },
    /// A keep-alive from an idle sender.
    Alive,
}

/// The reason why a request was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Failure {
    /// Too many requests are in flight, so this one was not started.
    Busy,
    /// The request timed out.
    Late,
    /// The answer does not fit into a frame of the lane.
    TooLarge,
    /// The request's handler stopped without an answer.
    Lost,
}

/// Encodes a head and a body as a complete frame.
///
/// # Panics
/// If the frame or its head is too long for its length field. No frame of this protocol is.
pub(super) fn pack<H: Encode>(head: &H, body: &[u8]) -> Vec<u8> {
    let head = codec::encode(head);
    let head_bytes = u8::try_from(head.len()).expect("heads are short");
    let length = u32::try_from(1 + head.len() + body.len()).expect("frames are bounded");
    let mut frame = Vec::with_capacity(LENGTH_BYTES + 1 + head.len() + body.len());
    frame.extend_from_slice(&length.to_le_bytes());
    frame.push(head_bytes);
    frame.extend_from_slice(&head);
    frame.extend_from_slice(body);
    frame
}

/// Splits a frame, without its length prefix, into the decoded head and the body.
pub(super) fn unpack<H: Decode<()>>(mut frame: Vec<u8>) -> Result<(H, Vec<u8>), DecodeError> {
    const WHAT: &str = "a peer's frame";
    let short = || {
        DecodeError::new(
            WHAT,
            "the frame's header is truncated; check that all nodes run compatible releases".to_owned(),
        )
    };
    let end = 1 + usize::from(*frame.first().ok_or_else(short)?);
    let head = codec::decode(WHAT, frame.get(1..end).ok_or_else(short)?)?;
    frame.drain(..end);
    Ok((head, frame))
}

impl Hello {
    /// Encodes this hello as a frame.
    pub(super) fn pack(&self) -> Vec<u8> {
        let introduction = Introduction {
            lowest: self.lowest,
            highest: self.highest,
            cluster: self.cluster,
            node: self.node,
            disk: self.disk,
            boots: self.boots,
            nonce: self.nonce,
            lane: self.lane,
            address_bytes: u16::try_from(self.address.len()).expect("addresses are bounded"),
        };
        pack(&Greeting::Hello(introduction), &[self.address.as_bytes(), &self.about].concat())
    }

    /// Decodes a hello from an introduction and the body that follows it.
    pub(super) fn read(introduction: Introduction, mut body: Vec<u8>) -> Result<Hello, DecodeError> {
        let wrong = |reason: &str| DecodeError::new("a peer's handshake", reason.to_owned());
        let address_bytes = usize::from(introduction.address_bytes);
        let address = body
            .get(..address_bytes)
            .ok_or_else(|| wrong("the peer's address is truncated; check that all nodes run compatible releases"))?;
        let address = str::from_utf8(address)
            .map_err(|_| wrong("the peer's address is not valid UTF-8; check that all nodes run compatible releases"))?
            .to_owned();
        body.drain(..address_bytes);
        Ok(Hello {
            lowest: introduction.lowest,
            highest: introduction.highest,
            cluster: introduction.cluster,
            node: introduction.node,
            disk: introduction.disk,
            boots: introduction.boots,
            nonce: introduction.nonce,
            lane: introduction.lane,
            address,
            about: body,
        })
    }
}

/// Encodes a frame that refuses the handshake.
pub(super) fn refusal(reason: &str) -> Vec<u8> {
    let end = reason.floor_char_boundary(PEER_REASON_BYTES_MAX);
    pack(&Greeting::Refused, &reason.as_bytes()[..end])
}

/// Sanitizes a peer's refusal reason for logging: one line of bounded length.
pub(super) fn reason_of(body: &[u8]) -> String {
    let body = &body[..body.len().min(PEER_REASON_BYTES_MAX)];
    String::from_utf8_lossy(body).chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            lowest: 1,
            highest: 2,
            cluster: Some(3),
            node: 4,
            disk: 5,
            boots: 300,
            nonce: 7,
            lane: Lane::Bulk,
            address: "n4:1".to_owned(),
            about: vec![8, 9],
        }
    }

    #[test]
    fn golden_bytes_of_the_hello() {
        let bytes = hello().pack();
        let golden = [&[20, 0, 0, 0, 13][..], &[0, 1, 2, 1, 3, 4, 5, 251, 44, 1, 7, 1, 4], b"n4:1\x08\x09"].concat();
        assert_eq!(bytes, golden);
        let (greeting, body) = unpack::<Greeting>(bytes[LENGTH_BYTES..].to_vec()).unwrap();
        let Greeting::Hello(introduction) = greeting else { panic!("{greeting:?}") };
        assert_eq!(Hello::read(introduction, body).unwrap(), hello());
        assert_eq!(pack(&Greeting::Accepted, &[]), [2, 0, 0, 0, 1, 1]);
        assert_eq!(pack(&Greeting::Again, &[]), [2, 0, 0, 0, 1, 3]);
        assert_eq!(refusal("no"), [4, 0, 0, 0, 1, 2, b'n', b'o']);
    }

    #[test]
    fn golden_bytes_of_messages() {
        let golden: [(Message, &[u8]); 7] = [
            (Message::Request { id: 9, class: Class::Raft, within_ms: 200 }, &[0, 9, 0, 200]),
            (Message::Request { id: 9, class: Class::Own, within_ms: 300 }, &[0, 9, 1, 251, 44, 1]),
            (Message::Request { id: 9, class: Class::Call, within_ms: 0 }, &[0, 9, 2, 0]),
            (Message::Answer { id: 9 }, &[1, 9]),
            (Message::Failed { id: 9, why: Failure::Lost }, &[2, 9, 3]),
            (Message::Cancel { id: 9 }, &[3, 9]),
            (Message::Alive, &[4]),
        ];
        for (message, head) in golden {
            let bytes = pack(&message, b"body");
            let length = u8::try_from(1 + head.len() + 4).unwrap();
            let head_bytes = u8::try_from(head.len()).unwrap();
            assert_eq!(bytes, [&[length, 0, 0, 0, head_bytes], head, b"body"].concat(), "{message:?}");
            let read = unpack::<Message>(bytes[LENGTH_BYTES..].to_vec()).unwrap();
            assert_eq!(read, (message, b"body".to_vec()));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = unpack::<Message>(bytes.clone());
            if let Ok((Greeting::Hello(introduction), body)) = unpack(bytes.clone()) {
                let _ = Hello::read(introduction, body);
            }
            prop_assert!(!reason_of(&bytes).contains('\n'));
        }
    }
}
