//! Logged impressions.

use std::sync::LazyLock;

const RANDOM: &str = include_str!("../../../../node/data/open-bandit-men/random.csv");
const BTS: &str = include_str!("../../../../node/data/open-bandit-men/bts-counts.csv");

/// Items of the campaign.
pub const ITEMS: usize = 34;
/// Places on the page.
pub const POSITIONS: usize = 3;

/// One impression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The item that was shown, from 0.
    pub item: usize,
    /// Its position, from 0.
    pub position: usize,
    /// True if it was clicked.
    pub clicked: bool,
}

/// Impressions of items that were drawn evenly, in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log(pub Vec<Row>);

impl Log {
    /// The 10,000 of the campaign's uniform policy.
    pub fn open_bandit() -> Self {
        let row = |fields: [usize; 3]| Row { item: fields[0], position: fields[1] - 1, clicked: fields[2] == 1 };
        Log(read(RANDOM).map(row).collect())
    }

    /// Share of impressions that were clicked.
    pub fn rate(&self) -> f64 {
        self.0.iter().filter(|row| row.clicked).count() as f64 / self.0.len() as f64
    }
}

/// Returns the results of the campaign's other policy, Bernoulli Thompson sampling, in 10,000 impressions of its own: how often each item
/// stood at each position, and the share that was clicked.
pub fn bernoulli_thompson() -> ([[u64; ITEMS]; POSITIONS], f64) {
    static KNOWN: LazyLock<([[u64; ITEMS]; POSITIONS], f64)> = LazyLock::new(count_bernoulli_thompson);
    *KNOWN
}

fn count_bernoulli_thompson() -> ([[u64; ITEMS]; POSITIONS], f64) {
    let mut shown = [[0; ITEMS]; POSITIONS];
    let mut clicks = 0;
    for [item, position, times, clicked] in read(BTS) {
        shown[position - 1][item] = times as u64;
        clicks += clicked;
    }
    (shown, clicks as f64 / shown.iter().flatten().sum::<u64>() as f64)
}

/// The first numbers of each line.
pub(crate) fn read<const N: usize>(text: &'static str) -> impl Iterator<Item = [usize; N]> {
    csv::Reader::from_reader(text.as_bytes()).into_records().map(|record| {
        let record = record.expect("the data is part of the program");
        std::array::from_fn(|column| record[column].parse().expect("the first columns are whole numbers"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_are_those_of_the_campaign() {
        let log = Log::open_bandit();
        assert_eq!((log.0.len(), log.rate()), (10_000, 0.0046));
        assert!(log.0.iter().all(|row| row.item < ITEMS && row.position < POSITIONS));
        let (shown, rate) = bernoulli_thompson();
        assert_eq!((shown.iter().flatten().sum::<u64>(), rate), (10_000, 0.0069));
    }
}
