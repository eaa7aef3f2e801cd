//! Connections in memory. The network for tests and the simulator's network share them, and each brings its own [`Link`].

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The timing and the faults of one [`Pipe`].
pub trait Link: Sized {
    /// An instant on the network's clock.
    type Time: Copy + Ord;
    /// Maximum number of bytes in flight. Further writes wait.
    const CAPACITY: usize;

    /// Returns true while the link blocks all traffic. Neither side sees an error.
    fn is_cut(&self) -> bool;
    /// Returns the arrival time of bytes that are sent now.
    fn arrival(&self) -> Self::Time;
    /// Schedules a wake-up of the pipe's reader for the bytes that arrive at `due`.
    fn schedule(pipe: &Pipe<Self>, due: Self::Time);
    /// Returns `Ready` once the time `due` is reached.
    fn poll_due(&self, due: Self::Time, context: &mut Context<'_>) -> Poll<()>;
    /// Returns true if the write that begins now resets the connection.
    fn resets(&self) -> bool {
        false
    }
    /// Called with the bytes that were delivered to the reader.
    fn delivered(&self, _bytes: &[u8]) {}
}

/// One direction of a connection: a bounded queue of bytes with arrival times.
pub struct Pipe<L: Link> {
    /// The link that carries this pipe's bytes.
    pub link: L,
    flow: Mutex<Flow<L::Time>>,
}

struct Flow<T> {
    chunks: VecDeque<(T, Vec<u8>)>,
    held: usize,
    /// The arrival time of the stream's end, and whether that end is a reset.
    end: Option<(T, bool)>,
    /// True if the reading side was dropped.
    is_unread: bool,
    /// True if the connection was reset, so that both sides get an error.
    is_broken: bool,
    /// True if the reader never learns that the stream has ended.
    is_dead: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl<T: Copy + Ord> Flow<T> {
    /// Returns `due`, or the last queued arrival time if that is later, so that bytes stay in order.
    fn in_order(&self, due: T) -> T {
        self.chunks.back().map_or(due, |(last, _)| due.max(*last))
    }
}

impl<L: Link> Pipe<L> {
    /// Returns an empty pipe.
    pub fn new(link: L) -> Arc<Self> {
        let flow = Flow {
            chunks: VecDeque::new(),
            held: 0,
            end: None,
            is_unread: false,
            is_broken: false,
            is_dead: false,
            reader: None,
            writer: None,
        };
        Arc::new(Pipe { link, flow: Mutex::new(flow) })
    }

    /// Sends the end of the stream after the bytes in flight. The reader sees an error there if `is_reset`.
    pub fn end(&self, is_reset: bool) {
        let due = self.link.arrival();
        let mut flow = self.lock();
        if flow.end.is_none() {
            let due = flow.in_order(due);
            flow.end = Some((due, is_reset));
            drop(flow);
            L::schedule(self, due);
        }
    }

    /// Fails both sides at once.
    pub fn reset(&self) {
        self.change(|flow| flow.is_broken = true);
    }

    /// Keeps the end of the stream from the reader, as when a machine loses power.
    pub fn lose_end(&self) {
        self.change(|flow| flow.is_dead = true);
    }

    /// Delays all bytes in flight until at least `due`.
    pub fn hold_until(&self, due: L::Time) {
        let mut flow = self.lock();
        flow.chunks.iter_mut().for_each(|chunk| chunk.0 = chunk.0.max(due));
        flow.end = flow.end.map(|(end, is_reset)| (end.max(due), is_reset));
    }

    /// Takes the waker of a waiting reader.
    pub fn take_reader(&self) -> Option<Waker> {
        self.lock().reader.take()
    }

    /// Wakes both sides.
    pub fn wake(&self) {
        self.change(|_| {});
    }

    fn change(&self, change: impl FnOnce(&mut Flow<L::Time>)) {
        let mut flow = self.lock();
        change(&mut flow);
        let wakers = [flow.reader.take(), flow.writer.take()];
        drop(flow);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, Flow<L::Time>> {
        self.flow.lock().expect("no holder panics")
    }
}

/// One end of a connection.
pub struct PipeStream<L: Link> {
    incoming: Arc<Pipe<L>>,
    outgoing: Arc<Pipe<L>>,
}

impl<L: Link> PipeStream<L> {
    /// Returns the end that writes to `there`, and the end that writes to `back`.
    pub fn pair(there: Arc<Pipe<L>>, back: Arc<Pipe<L>>) -> (Self, Self) {
        let near = PipeStream { incoming: Arc::clone(&back), outgoing: Arc::clone(&there) };
        (near, PipeStream { incoming: there, outgoing: back })
    }
}

impl<L: Link> Drop for PipeStream<L> {
    fn drop(&mut self) {
        self.outgoing.end(false);
        self.incoming.change(|flow| {
            flow.is_unread = true;
            flow.chunks.clear();
            flow.held = 0;
        });
    }
}

impl<L: Link> AsyncRead for PipeStream<L> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let link = &self.incoming.link;
        let mut flow = self.incoming.lock();
        if flow.is_broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        flow.reader = Some(context.waker().clone());
        let end = flow.end.filter(|_| !flow.is_dead);
        let next = flow.chunks.front().map(|(due, _)| (*due, false)).or(end);
        let Some((due, is_reset)) = next.filter(|_| !link.is_cut()) else { return Poll::Pending };
        ready!(link.poll_due(due, context));
        if is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let Some((_, mut chunk)) = flow.chunks.pop_front() else { return Poll::Ready(Ok(())) };
        let count = buffer.remaining().min(chunk.len());
        link.delivered(&chunk[..count]);
        buffer.put_slice(&chunk[..count]);
        flow.held -= count;
        if count < chunk.len() {
            flow.chunks.push_front((due, chunk.split_off(count)));
        }
        let writer = flow.writer.take();
        drop(flow);
        writer.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl<L: Link> AsyncWrite for PipeStream<L> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let link = &self.outgoing.link;
        if link.resets() {
            self.outgoing.reset();
            self.incoming.reset();
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let mut flow = self.outgoing.lock();
        if flow.is_broken || flow.end.is_some() || (flow.is_unread && !link.is_cut()) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = bytes.len().min(L::CAPACITY - flow.held);
        if count > 0 {
            let due = flow.in_order(link.arrival());
            flow.held += count;
            flow.chunks.push_back((due, bytes[..count].to_vec()));
            drop(flow);
            L::schedule(&self.outgoing, due);
        } else if !bytes.is_empty() {
            flow.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.end(false);
        Poll::Ready(Ok(()))
    }
}
