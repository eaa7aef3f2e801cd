//! Runs an established connection between two nodes, passing frames both ways until it ends.

use tokio::task::yield_now;
use tokio::time::sleep;

use super::Lane;
use super::framing::{Ended, FrameReader, FrameWriter};
use super::greet::Met;
use super::outbox::Outbox;
use super::wire::{Message, pack, unpack};
use crate::types::limits::PEER_TOGETHER_BYTES_MAX;

/// A side sends a keep-alive after it has been idle for the silence timeout divided by this number.
const ALIVE_DIVISOR: u32 = 3;

/// Writes the frames in `outbox` and passes incoming messages to `hear`, until the connection ends or the future is
/// dropped.
pub(super) async fn converse(
    met: Met,
    silence: std::time::Duration,
    outbox: &Outbox,
    mut hear: impl FnMut(Message, Vec<u8>) -> Result<(), Ended>,
) -> Ended {
    let Met { hello, mut reader, mut writer, ticket, frames_received } = met;
    let hear = |message, body| {
        frames_received.add(1);
        hear(message, body)
    };
    tokio::select! {
        biased;
        () = ticket.replaced() => Ended::Replaced,
        ended = listen(&mut reader, hello.lane, hear) => ended,
        ended = speak(&mut writer, silence, outbox) => ended,
    }
}

async fn listen(
    reader: &mut FrameReader,
    lane: Lane,
    mut hear: impl FnMut(Message, Vec<u8>) -> Result<(), Ended>,
) -> Ended {
    loop {
        let frame = match reader.next(lane.frame_bytes_max()).await {
            Ok(frame) => frame,
            Err(ended) => return ended,
        };
        let heard = match unpack(frame) {
            Ok((message, body)) => hear(message, body),
            Err(error) => Err(Ended::Breach(error.to_string())),
        };
        if let Err(ended) = heard {
            return ended;
        }
    }
}

async fn speak(writer: &mut FrameWriter, silence: std::time::Duration, outbox: &Outbox) -> Ended {
    loop {
        let mut frames = tokio::select! {
            biased;
            frame = outbox.next() => frame,
            () = sleep(silence / ALIVE_DIVISOR) => pack(&Message::Alive, &[]),
        };
        // Tasks that are ready run first. Their frames then share one write, and wake the peer once.
        yield_now().await;
        loop {
            while let Some(room) = PEER_TOGETHER_BYTES_MAX.checked_sub(frames.len())
                && let Some(frame) = outbox.next_within(room)
            {
                frames.extend_from_slice(&frame);
            }
            if let Err(ended) = writer.write(&frames).await {
                return ended;
            }
            match outbox.next_within(usize::MAX) {
                Some(frame) => frames = frame,
                None => break,
            }
        }
        if let Err(ended) = writer.flush().await {
            return ended;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, duplex, split};

    use super::super::Class;
    use super::super::outbox::Outgoing;
    use super::*;
    use crate::ports::network::Stream;

    #[tokio::test(start_paused = true)]
    async fn frames_of_tasks_that_are_ready_together_share_a_write() {
        let (near, mut far) = duplex(1_000);
        let silence = Duration::from_secs(1);
        let mut writer = FrameWriter::new(split(Box::new(near) as Stream).1, silence);
        let outbox = Outbox::default();
        let mut speaking = pin!(speak(&mut writer, silence, &outbox));
        let written = [1, 2].map(|id| {
            outbox.push(id, Class::Call, Outgoing::Cancel);
            assert!(speaking.as_mut().now_or_never().is_none());
            far.read(&mut [0; 1_000]).now_or_never().map(Result::unwrap)
        });
        assert_eq!(written, [None, Some(2 * pack(&Message::Cancel { id: 1 }, &[]).len())]);
    }
}
