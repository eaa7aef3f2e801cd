//! Answers that are too large for the control lane. They wait here until the asking node fetches them on the bulk lane.

use std::collections::VecDeque;
use std::sync::Mutex;

use crate::types::limits::KEPT_ANSWERS_BYTES_MAX;

/// Large encoded answers that wait to be fetched by other nodes, each with its id, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LargeAnswers(Mutex<VecDeque<(u64, Vec<u8>)>>);

impl LargeAnswers {
    /// Stores an answer, and drops the oldest ones if full. `number` must be random, to stay unique across restarts.
    pub(crate) fn keep(&self, number: u64, answer: Vec<u8>) {
        let mut answers = self.0.lock().expect("no holder panics");
        answers.push_back((number, answer));
        while answers.iter().map(|(_, answer)| answer.len()).sum::<usize>() > KEPT_ANSWERS_BYTES_MAX {
            answers.pop_front();
        }
    }

    /// Removes and returns the answer that is stored under `number`.
    pub(crate) fn take(&self, number: u64) -> Option<Vec<u8>> {
        let mut answers = self.0.lock().expect("no holder panics");
        let index = answers.iter().position(|(kept, _)| *kept == number)?;
        answers.remove(index).map(|(_, answer)| answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_fetched_once_and_the_oldest_make_room() {
        let answers = LargeAnswers::default();
        let answer = vec![7; KEPT_ANSWERS_BYTES_MAX / 3];
        (1..=4).for_each(|number| answers.keep(number, answer.clone()));
        assert_eq!(answers.take(1), None, "the oldest is gone");
        assert!(answers.take(2) == Some(answer));
        assert_eq!(answers.take(2), None);
    }
}
