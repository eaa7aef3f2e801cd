//! Brings the lines of each customer in a file of history together, so that a shard changes each profile once.
//!
//! Exports are mostly in the order of time, and can be larger than memory. So the lines are first spread over
//! temporary files by customer, and each of those is then sorted in memory.

use std::collections::HashMap;
use std::io::{self, BufWriter, Read, Seek, Write};

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use memchr::{memchr2, memmem};
use proffer_api::wire::value;
use tempfile::SpooledTempFile;
use xxhash_rust::xxh3::xxh3_64;

use crate::cli::import::source::input::{Line, Lines};

const BUCKETS: usize = 128;
/// Size, in bytes, at which a bucket moves from memory to a file.
const IN_MEMORY_BYTES_MAX: usize = 128 * 1024;
const BUFFER_BYTES: usize = 32 * 1024;
const NO_ROOM: &str = "cannot write a temporary file (set TMPDIR to a writable folder with enough free space)";

/// The lines of a file, in buckets by customer. The temporary files have no name, so they end with the process.
pub(super) struct ByCustomer {
    /// A line is stored as the hash of its customer, its number, its length and its JSON.
    buckets: Vec<BufWriter<SpooledTempFile>>,
    id_member: memmem::Finder<'static>,
    order_member: memmem::Finder<'static>,
    /// True if a line names an order.
    pub has_orders: bool,
}

impl ByCustomer {
    pub fn new() -> Self {
        let bucket = |_| BufWriter::with_capacity(BUFFER_BYTES, SpooledTempFile::new(IN_MEMORY_BYTES_MAX));
        let [id_member, order_member] = [r#""customerId""#, r#""orderId""#].map(memmem::Finder::new);
        ByCustomer { buckets: (0..BUCKETS).map(bucket).collect(), id_member, order_member, has_orders: false }
    }

    /// Adds a line, unless it has an error.
    pub fn add(&mut self, line: &Line) -> anyhow::Result<()> {
        let Ok(json) = &line.json else { return Ok(()) };
        // The line is not parsed. An id that is misread here only makes the import slower.
        let member = self.id_member.find(json).map_or(&json[..], |start| &json[start..]);
        let customer = xxh3_64(&member[..memchr2(b',', b'}', member).unwrap_or(member.len())]);
        self.has_orders = self.has_orders || self.names_order(json);
        let head = [customer, line.number as u64, json.len() as u64].map(u64::to_le_bytes);
        let bucket = &mut self.buckets[customer as usize % BUCKETS];
        bucket.write_all(head.as_flattened()).and_then(|()| bucket.write_all(json)).context(NO_ROOM)
    }

    /// Returns true if a line has an `orderId`. Parses only lines that have the word, or an escape that may hide it.
    fn names_order(&self, json: &[u8]) -> bool {
        (self.order_member.find(json).is_some() || json.contains(&b'\\'))
            && value::read(json)
                .is_ok_and(|line| line.as_map().and_then(|of| of.get("orderId")).is_some_and(|id| !id.is_null()))
    }

    /// Returns the lines, customer by customer. A customer's lines keep their order. `activity` labels the progress bar.
    pub fn into_lines(self, activity: String) -> anyhow::Result<Lines<'static>> {
        let style = ProgressStyle::with_template("{msg} {bar:30} {percent}%, {eta} left")?;
        let bar = ProgressBar::new(BUCKETS as u64).with_style(style).with_message(activity);
        Ok(Box::new(bar.wrap_iter(self.buckets.into_iter()).flat_map(|bucket| match read_sorted(bucket) {
            Ok(lines) => lines.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(anyhow::Error::new(error).context(NO_ROOM))],
        })))
    }
}

fn read_sorted(bucket: BufWriter<SpooledTempFile>) -> io::Result<Vec<Line>> {
    let mut file = bucket.into_inner()?;
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;

    let mut rest = &bytes[..];
    let mut lines = Vec::new();
    while let ([customer, number, length, ..], _) = rest.as_chunks() {
        let [customer, number, length] = [*customer, *number, *length].map(u64::from_le_bytes);
        let json;
        (json, rest) = rest[size_of::<[u64; 3]>()..].split_at(length as usize);
        lines.push((customer, number as usize, json));
    }
    lines.sort_unstable_by_key(|(customer, number, _)| (*customer, *number));

    let mut seen = HashMap::<&[u8], u32>::new();
    let mut sorted = Vec::with_capacity(lines.len());
    for own in lines.chunk_by(|one, next| one.0 == next.0) {
        seen.clear();
        sorted.extend(own.iter().map(|&(_, number, json)| {
            let occurrence = seen.entry(json.trim_ascii()).and_modify(|count| *count += 1).or_insert(1);
            Line { number, json: Ok(numbered(json.trim_ascii(), *occurrence)) }
        }));
    }
    Ok(sorted)
}

/// Adds the field `occurrence` to a line that equals an earlier line, so that the node counts both.
fn numbered(json: &[u8], occurrence: u32) -> Vec<u8> {
    let has_own = || value::read(json).is_ok_and(|line| line.as_map().is_some_and(|of| of.contains_key("occurrence")));
    match json.strip_suffix(b"}").filter(|_| occurrence > 1 && !has_own()) {
        Some(open) => [open, format!(r#","occurrence":{occurrence}}}"#).as_bytes()].concat(),
        None => json.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_lines_own_order_id_names_an_order() {
        let lines = [
            r#"{"orderId": 1}"#,
            r#"{"order\u0049d": "a"}"#,
            r#"{"orderId": null}"#,
            r#"{"properties": {"orderId": 1}}"#,
        ];
        assert_eq!(lines.map(|json| ByCustomer::new().names_order(json.as_bytes())), [true, true, false, false]);
    }

    #[test]
    fn lines_larger_than_memory_come_back_by_customer_with_their_repeats_numbered() {
        let customers = 3_000;
        let mut grouped = ByCustomer::new();
        let padding = "x".repeat(2 * BUCKETS * IN_MEMORY_BYTES_MAX / (3 * customers));
        let line = |number: usize| json!({"a": padding, "customerId": format!("c{}", number % customers), "day": number / customers % 2});
        for number in 0..3 * customers {
            grouped.add(&Line { number, json: Ok(line(number).to_string().into()) }).unwrap();
        }
        assert!(grouped.buckets.iter().any(|bucket| bucket.get_ref().is_rolled()));
        let lines: Vec<Line> = grouped.into_lines(String::new()).unwrap().map(Result::unwrap).collect();
        assert_eq!(lines.len(), 3 * customers);
        for own in lines.chunks(3) {
            for (index, Line { number, json }) in own.iter().enumerate() {
                let mut expected = line(own[0].number + index * customers);
                if index == 2 {
                    expected["occurrence"] = json!(2);
                }
                let found: Value = serde_json::from_slice(json.as_ref().unwrap()).unwrap();
                assert_eq!((*number / customers, found), (index, expected));
            }
        }
    }
}
