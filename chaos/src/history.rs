//! The history that clients observed: calls with their outcomes, one JSON object per line.
//!
//! A call is written down when it is made (*invoke*) and when it is over: *ok* with the answer, *fail* if it certainly had no effect,
//! *unknown* if it may have had one. A call that is never over is unknown. Times are microseconds since the run began, of one clock.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

/// A client's request. Offers and customers are identified by their ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Call {
    /// A new offer. Answered with [`CallResult::Created`].
    Create {
        /// Limit of its global cap on impressions.
        global: Option<u64>,
        /// Limit of its cap on impressions of each customer.
        per_customer: Option<u64>,
    },
    /// A decision that reserves what it proposes. Answered with [`CallResult::Decided`].
    Recommend {
        /// The customer to decide for.
        customer: String,
        /// Idempotency key.
        key: Option<String>,
    },
    /// An impression of a proposed offer. Answered with [`CallResult::Responded`].
    Respond {
        /// The customer who saw the offer.
        customer: String,
        /// The offer that was seen.
        offer: String,
        /// Idempotency key: no other operation has it.
        key: String,
    },
    /// An acknowledged `Respond`, sent once more with its key. Answered with [`CallResult::Responded`].
    Repeat {
        /// Id of the operation that is repeated.
        of: u64,
    },
    /// An order of the simulator's shop, or one of its refunds. Answered with [`CallResult::Done`].
    /// The simulator checks these itself.
    Order {
        /// The number of the order.
        order: u64,
        /// The number of the refund.
        refund: Option<u64>,
    },
    /// Sets the one number in a customer's profile. Answered with [`CallResult::Done`].
    WriteProfile {
        /// The customer whose profile is written.
        customer: String,
        /// The number: no other write of this profile has it.
        value: u64,
    },
    /// Reads that number. Answered with [`CallResult::Profile`].
    ReadProfile {
        /// The customer whose profile is read.
        customer: String,
    },
    /// An emergency exclusion, for ever. Answered with [`CallResult::Done`].
    Exclude {
        /// The offer to exclude.
        offer: String,
    },
    /// The accounts of an offer's global cap. Answered with [`CallResult::Budget`].
    ReadBudget {
        /// The offer whose accounts are read.
        offer: String,
        /// `spent` is asked for as of one instant.
        linearizable: bool,
        /// Everything was healed long enough ago, and no other call is under way.
        settled: bool,
    },
    /// Sets the one number in an offer's description. Answered with [`CallResult::Revised`].
    Edit {
        /// The offer to edit.
        offer: String,
        /// The number: no other edit of this offer has it.
        value: u64,
    },
    /// Reads that number, of a catalog that is not older than a revision. Answered with [`CallResult::Offer`].
    ReadOffer {
        /// The offer to read.
        offer: String,
        /// The least revision.
        least: u64,
    },
}

/// The answer to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CallResult {
    /// To a write that has nothing to tell.
    Done,
    /// The id of what was created.
    Created {
        /// Id of the offer.
        offer: String,
    },
    /// Offers in rank order.
    Decided {
        /// Their ids.
        offers: Vec<String>,
    },
    /// The result of reporting an outcome.
    Responded(Responded),
    /// The content of a profile.
    Profile {
        /// Its number; none was ever written.
        value: Option<u64>,
    },
    /// One global cap, summed over the shards.
    Budget(Budget),
    /// An edit is in force as of this revision.
    Revised {
        /// The catalog revision.
        revision: u64,
    },
    /// An offer.
    Offer {
        /// In force when this was answered.
        catalog: u64,
        /// That last changed the offer.
        revision: u64,
        /// The number in its description; none was ever written.
        value: Option<u64>,
    },
}

/// The result of reporting an outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Responded {
    /// It was stored, now or when it first came.
    pub recorded: bool,
    /// It had come before: this is the answer of then.
    pub duplicate: bool,
    /// The reservation had lapsed.
    pub late: bool,
    /// The same outcome had come for this proposition under another key.
    pub repeat: bool,
    /// It was past a limit, and not counted.
    pub over_cap: bool,
}

impl Responded {
    /// Returns true if it took a unit of the offer's caps.
    pub fn counts(&self) -> bool {
        self.recorded && !self.repeat && !self.over_cap
    }
}

/// One global cap, summed over the shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Budget {
    /// In force when this was read.
    pub limit: i64,
    /// In the ledger.
    pub pool: i64,
    /// Between ledger and shards.
    pub in_flight: i64,
    /// May be taken.
    pub free: i64,
    /// Held for what was proposed.
    pub reserved: i64,
    /// Confirmed.
    pub spent: i64,
}

/// One call as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// From 0, in the order of the calls.
    pub id: u64,
    /// The client that made the call. A client makes one call at a time.
    pub client: u64,
    /// Time of the first attempt.
    pub invoked_us: u64,
    /// The request.
    pub call: Call,
    /// The result of the call.
    pub outcome: Outcome,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Answered.
    Ok {
        /// Time when the answered request was sent. A call is retried until it is answered.
        sent_us: u64,
        /// Time when the answer arrived.
        returned_us: u64,
        /// The answer.
        answer: CallResult,
    },
    /// Refused, and certainly without effect.
    Fail,
    /// The outcome is unknown: the call may have taken effect, may still do so, or never will.
    Unknown,
}

impl Operation {
    /// The answer, if there was one, and when it came.
    pub fn answered(&self) -> Option<(u64, &CallResult)> {
        match &self.outcome {
            Outcome::Ok { returned_us, answer, .. } => Some((*returned_us, answer)),
            Outcome::Fail | Outcome::Unknown => None,
        }
    }

    /// Returns true if it may have had an effect though nobody said so.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown)
    }
}

/// A line of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Line {
    /// A call was made.
    Invoke {
        /// Id of the operation.
        id: u64,
        /// The client that made the call.
        client: u64,
        /// Time of the call.
        at_us: u64,
        /// The request.
        #[serde(flatten)]
        call: Call,
    },
    /// It was answered.
    Ok {
        /// Id of the operation.
        id: u64,
        /// Time of the answer.
        at_us: u64,
        /// Time when the answered request was sent.
        sent_us: u64,
        /// The answer.
        #[serde(flatten)]
        answer: CallResult,
    },
    /// It was refused without effect.
    Fail {
        /// Id of the operation.
        id: u64,
        /// Time of the rejection.
        at_us: u64,
        /// In words.
        why: String,
    },
    /// It is not known what became of it.
    Unknown {
        /// Id of the operation.
        id: u64,
        /// Time when the client gave up.
        at_us: u64,
        /// In words.
        why: String,
    },
    /// Something was done to the cluster.
    Note {
        /// Time of the action.
        at_us: u64,
        /// In words.
        what: String,
    },
}

/// Writes lines as they come.
///
/// # Errors
/// When `to` does not take them.
pub fn write(line: &Line, to: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *to, line)?;
    to.write_all(b"\n")
}

/// The operations of a file, in the order of their ids. O(lines).
///
/// # Errors
/// When a line cannot be read, or tells the end of a call that was not made or was over.
pub fn read(from: impl BufRead) -> anyhow::Result<Vec<Operation>> {
    let mut operations = BTreeMap::new();
    let mut open = BTreeMap::new();
    for (number, line) in from.lines().enumerate() {
        let line: Line =
            serde_json::from_str(&line?).map_err(|error| anyhow::anyhow!("line {}: {error}", number + 1))?;
        let (id, outcome) = match line {
            Line::Invoke { id, client, at_us, call } => {
                open.insert(id, ());
                let operation = Operation { id, client, invoked_us: at_us, call, outcome: Outcome::Unknown };
                if operations.insert(id, operation).is_some() {
                    anyhow::bail!("line {}: call {id} is made twice", number + 1);
                }
                continue;
            }
            Line::Ok { id, at_us, sent_us, answer } => (id, Outcome::Ok { sent_us, returned_us: at_us, answer }),
            Line::Fail { id, .. } => (id, Outcome::Fail),
            Line::Unknown { id, .. } => (id, Outcome::Unknown),
            Line::Note { .. } => continue,
        };

        match (open.remove(&id), operations.get_mut(&id)) {
            (Some(()), Some(operation)) => operation.outcome = outcome,
            (_, _) => anyhow::bail!("line {}: call {id} was not under way", number + 1),
        }
    }

    Ok(operations.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(lines: &[Line]) -> String {
        let mut bytes = Vec::new();
        lines.iter().for_each(|line| write(line, &mut bytes).unwrap());
        String::from_utf8(bytes).unwrap()
    }

    fn invoke(id: u64) -> Line {
        Line::Invoke { id, client: 7, at_us: 10 * id, call: Call::ReadProfile { customer: "c".to_owned() } }
    }

    #[test]
    fn what_is_written_is_read_and_a_call_without_an_end_is_unknown() {
        let answer = CallResult::Profile { value: Some(3) };
        let lines = [
            invoke(0),
            invoke(1),
            Line::Note { at_us: 3, what: "n1 is killed".to_owned() },
            Line::Ok { id: 1, at_us: 25, sent_us: 20, answer: answer.clone() },
            invoke(2),
            Line::Fail { id: 2, at_us: 30, why: "no such customer".to_owned() },
            invoke(3),
            Line::Unknown { id: 3, at_us: 60, why: "the connection broke".to_owned() },
        ];
        let read = read(text(&lines).as_bytes()).unwrap();
        let outcomes: Vec<_> = read.iter().map(|operation| operation.outcome.clone()).collect();
        let ok = Outcome::Ok { sent_us: 20, returned_us: 25, answer };
        assert_eq!(outcomes, [Outcome::Unknown, ok, Outcome::Fail, Outcome::Unknown]);
        assert_eq!((read[1].id, read[1].client, read[1].invoked_us), (1, 7, 10));
    }

    #[test]
    fn the_lines_say_what_they_are() {
        let responded = CallResult::Responded(Responded { recorded: true, ..Responded::default() });
        let lines = text(&[invoke(4), Line::Ok { id: 4, at_us: 2, sent_us: 1, answer: responded }]);
        let golden = concat!(
            r#"{"type":"invoke","id":4,"client":7,"atUs":40,"call":"readProfile","customer":"c"}"#,
            "\n",
            r#"{"type":"ok","id":4,"atUs":2,"sentUs":1,"answer":"responded","recorded":true,"duplicate":false,"#,
            r#""late":false,"repeat":false,"overCap":false}"#,
            "\n",
        );
        assert_eq!(lines, golden);
    }

    #[test]
    fn a_history_that_contradicts_itself_is_refused() {
        let end = Line::Fail { id: 0, at_us: 1, why: String::new() };
        for lines in [&[end.clone()][..], &[invoke(0), end.clone(), end.clone()], &[invoke(0), invoke(0)]] {
            assert!(read(text(lines).as_bytes()).is_err());
        }
        assert!(read(&b"{}\n"[..]).unwrap_err().to_string().starts_with("line 1: "));
    }
}
