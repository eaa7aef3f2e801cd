//! Any bytes as what nodes say to each other.

use proffer_engine::codec::encode;
use proffer_fuzz::Choices;

use super::golden;
use crate::fuzz::{read_beginnings, reads};
use crate::membership::{joining, peer_admission};
use crate::routing::CallResult;
use crate::routing::message::{Message, PeerAnswer, decode_answer, encode_answer};
use crate::types::error::Error;

proffer_fuzz::targets!(messages, answers, damaged, hellos);

/// As a message; one within one too.
fn messages(bytes: &[u8]) {
    read_beginnings::<Message>(bytes, |message| {
        if let Message::Relay { message, .. } = message {
            read_beginnings::<Message>(&message, drop);
        }
    });
}

/// As an answer: an error tells no more on its way back than it told here.
fn answers(bytes: &[u8]) {
    let _ = decode_answer(bytes);
    read_beginnings::<Result<PeerAnswer, Error>>(bytes, |answer| {
        let failed = answer.as_ref().err().cloned();
        let again = decode_answer(&encode_answer(answer));
        assert_eq!(again.err().map(|error| error.to_string()), failed.map(|error| error.to_string()));
    });
}

/// A real message and a real answer, damaged. This reaches deep into calls and their results, where random bytes do not.
fn damaged(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let messages = golden::messages();
    let answers = golden::answers();
    let mut message = encode(&messages[choices.below(messages.len())]);
    choices.damage(&mut message);
    drop(reads::<Message>(&message));
    let mut answer = encode(&answers[choices.below(answers.len())]);
    choices.damage(&mut answer);
    if let Some(Ok(answer)) = reads::<Result<PeerAnswer, Error>>(&answer) {
        drop(CallResult::try_from(answer));
    }
}

/// As what a newcomer asks, is answered, and what nodes say of themselves.
fn hellos(bytes: &[u8]) {
    read_beginnings::<joining::Newcomer>(bytes, drop);
    read_beginnings::<joining::Reply>(bytes, drop);
    read_beginnings::<peer_admission::About>(bytes, drop);
}
