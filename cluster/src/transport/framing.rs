//! Reads and writes frames on a stream. A slow, oversized or malformed frame ends the connection.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::wire::LENGTH_BYTES;
use crate::ports::network::Stream;
use crate::types::limits::PEER_STEP_BYTES;
use crate::types::remedy;

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// A read or write failed.
    #[error("{}", describe_failure(.0))]
    Broken(#[from] io::Error),
    /// No data could be read or written for the given duration.
    #[error("the peer was silent for {0:?}")]
    Silent(Duration),
    /// The peer sent a frame that violates the protocol.
    #[error("protocol error: {}", remedy::or_default(.0, "check that all nodes run compatible releases"))]
    Breach(String),
    /// One of the two sides refused the connection.
    #[error("{0}")]
    Refused(String),
    /// Another connection replaced this one, or the peer's address changed.
    #[error("a newer connection or address of the peer replaced this connection; no action is needed")]
    Replaced,
}

/// Describes a connection's I/O error. Only TLS reports invalid data.
fn describe_failure(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::InvalidData {
        format!(
            "TLS failed: {error}; give every node an unexpired --peer-cert that names its advertised host and is \
             signed by the same --peer-ca"
        )
    } else {
        format!("the connection failed: {error}")
    }
}

/// Reads length-prefixed frames from a stream.
pub(super) struct FrameReader {
    stream: BufReader<ReadHalf<Stream>>,
    silence: Duration,
}

impl FrameReader {
    pub(super) fn new(stream: ReadHalf<Stream>, silence: Duration) -> Self {
        FrameReader { stream: BufReader::new(stream), silence }
    }

    /// Reads the next frame and returns the bytes after its length, which is at most `max`. The buffer grows as data arrives.
    pub(super) async fn next(&mut self, max: usize) -> Result<Vec<u8>, Ended> {
        let mut length = [0; LENGTH_BYTES];
        self.exactly(&mut length).await?;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > max {
            return Err(Ended::Breach(format!(
                "the peer sent a frame of {length} bytes, but the maximum is {max}; \
                 check that all nodes run compatible releases"
            )));
        }

        let mut frame = Vec::with_capacity(length.min(PEER_STEP_BYTES));
        while frame.len() < length {
            let step = (length - frame.len()).min(PEER_STEP_BYTES);
            frame.reserve(step);
            let limit = u64::try_from(step).unwrap_or(u64::MAX);
            let mut part = (&mut self.stream).take(limit);
            if in_time(self.silence, part.read_buf(&mut frame)).await? == 0 {
                return Err(Ended::Closed);
            }
        }
        Ok(frame)
    }

    /// Reads exactly enough bytes to fill `buffer`.
    pub(super) async fn exactly(&mut self, buffer: &mut [u8]) -> Result<(), Ended> {
        let mut filled = 0;
        while filled < buffer.len() {
            filled += self.read(&mut buffer[filled..]).await?;
        }
        Ok(())
    }

    /// Reads and discards up to `max` bytes.
    pub(super) async fn forget(&mut self, max: usize) {
        let mut scrap = [0; 1_024];
        let mut left = max;
        while let Ok(read @ 1..) = self.read(&mut scrap).await
            && left > read
        {
            left -= read;
        }
    }

    async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Ended> {
        match in_time(self.silence, self.stream.read(buffer)).await? {
            0 => Err(Ended::Closed),
            read => Ok(read),
        }
    }
}

/// Writes frames to a stream.
pub(super) struct FrameWriter {
    stream: WriteHalf<Stream>,
    silence: Duration,
}

impl FrameWriter {
    pub(super) fn new(stream: WriteHalf<Stream>, silence: Duration) -> Self {
        FrameWriter { stream, silence }
    }

    /// Writes all of `bytes`. Fails if the peer accepts no data within the timeout.
    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Ended> {
        while !bytes.is_empty() {
            let step = &bytes[..bytes.len().min(PEER_STEP_BYTES)];
            let written = in_time(self.silence, self.stream.write(step)).await?;
            if written == 0 {
                return Err(Ended::Closed);
            }
            bytes = &bytes[written..];
        }
        Ok(())
    }

    /// Flushes buffered frames to the network.
    pub(super) async fn flush(&mut self) -> Result<(), Ended> {
        in_time(self.silence, self.stream.flush()).await
    }

    /// Shuts down the writing half of the stream.
    pub(super) async fn close(&mut self) -> Result<(), Ended> {
        in_time(self.silence, self.stream.shutdown()).await
    }
}

async fn in_time<T>(silence: Duration, action: impl Future<Output = io::Result<T>>) -> Result<T, Ended> {
    match timeout(silence, action).await {
        Ok(done) => Ok(done?),
        Err(_) => Err(Ended::Silent(silence)),
    }
}
