//! The in-flight load of each class on a connection.

use std::sync::{Arc, Mutex};

use super::Class;
use crate::types::limits::{
    PEER_CALLS_OPEN_BYTES_MAX, PEER_CALLS_OPEN_MAX, PEER_OWN_OPEN_BYTES_MAX, PEER_OWN_OPEN_MAX,
    PEER_RAFT_OPEN_BYTES_MAX, PEER_RAFT_OPEN_MAX,
};

#[derive(Clone, Copy, Debug, Default)]
struct Used {
    requests: usize,
    bytes: usize,
}

/// The capacity for in-flight requests, by class. Both sides of a connection enforce the same limits.
#[derive(Debug, Default)]
pub(super) struct Load {
    used: Mutex<[Used; Class::COUNT]>,
}

/// The capacity that one request holds until this guard is dropped.
#[derive(Debug)]
pub(super) struct Slot {
    load: Arc<Load>,
    class: Class,
    bytes: usize,
}

impl Load {
    /// Reserves capacity for a request of `bytes`; `None` if its class is full. An idle class accepts any size.
    pub(super) fn take(self: &Arc<Self>, class: Class, bytes: usize) -> Option<Slot> {
        let (requests_max, bytes_max) = match class {
            Class::Raft => (PEER_RAFT_OPEN_MAX, PEER_RAFT_OPEN_BYTES_MAX),
            Class::Own => (PEER_OWN_OPEN_MAX, PEER_OWN_OPEN_BYTES_MAX),
            Class::Call => (PEER_CALLS_OPEN_MAX, PEER_CALLS_OPEN_BYTES_MAX),
        };
        let mut used = self.used.lock().expect("no holder panics");
        let used = &mut used[class as usize];
        if used.requests >= requests_max || (used.requests > 0 && used.bytes + bytes > bytes_max) {
            return None;
        }
        used.requests += 1;
        used.bytes += bytes;
        Some(Slot { load: Arc::clone(self), class, bytes })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut used = self.load.used.lock().expect("no holder panics");
        let used = &mut used[self.class as usize];
        used.requests -= 1;
        used.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_has_its_own_room_and_gets_it_back() {
        let load = Arc::new(Load::default());
        let taken: Vec<Slot> = (0..PEER_CALLS_OPEN_MAX).map(|_| load.take(Class::Call, 10).unwrap()).collect();
        assert!(load.take(Class::Call, 0).is_none());
        assert!(load.take(Class::Raft, 10).is_some() && load.take(Class::Own, 10).is_some());
        drop(taken);
        let large = load.take(Class::Call, PEER_CALLS_OPEN_BYTES_MAX).expect("nothing is under way any more");
        assert!(load.take(Class::Call, 1).is_none());
        drop(large);
        assert!(load.take(Class::Call, 1).is_some());
    }
}
