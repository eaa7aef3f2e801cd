//! Reads a TC string of IAB Europe's Transparency and Consent Framework, versions 2.0 to 2.3.
//!
//! The reader looks up one vendor without expanding the ranges of vendors, so its work is bounded by the length of the string.

/// The purposes of the Transparency and Consent Framework (TCF) that personal offers need: 1 (storage on the device)
/// and 4 (personalized advertising).
const PURPOSES: [u64; 2] = [1, 4];
/// 2026-03-01T00:00:00Z, in deciseconds. From then on, TCF 2.3 requires the Disclosed Vendors segment in a new or updated string.
const DISCLOSURE_REQUIRED_FROM: u64 = 17_723_232_000;
const VERSION: u64 = 2;
const DISCLOSED_VENDORS_SEGMENT: u64 = 1;
const PUBLISHER_SEGMENT: u64 = 3;
/// The publisher restriction "require consent". Every other restriction type forbids the [`PURPOSES`].
const REQUIRE_CONSENT: u64 = 1;

/// Returns true if the TCF consent string `text` allows personal offers by `vendor`, or by the publisher if `vendor` is
/// `None`. O(n log n) in the string's length.
pub(super) fn allows_offers(text: &str, vendor: Option<u32>) -> bool {
    let Some(choices) = Choices::read(text).filter(|choices| has_purposes(choices.purposes)) else { return false };
    let Choices { updated, consented, forbidden, disclosed, publisher, .. } = choices;
    if disclosed.is_none() && updated >= DISCLOSURE_REQUIRED_FROM {
        return false;
    }
    match (vendor.map(|id| (id.into(), id.into())), publisher) {
        (Some(id), _) => consented.covers(id) && !forbidden.covers(id) && disclosed.is_none_or(|all| all.covers(id)),
        (None, Some(purposes)) => has_purposes(purposes),
        // Only a restriction that leaves no vendor is known to be about this site.
        (None, None) => forbidden.0.is_empty() || !consented.0.iter().all(|range| forbidden.covers(*range)),
    }
}

/// Returns true if the visitor has consented to all [`PURPOSES`] that offers need. `field` is the 24-bit field of a TCF
/// consent string, with one bit per purpose; purpose 1 is the highest bit.
fn has_purposes(field: u64) -> bool {
    PURPOSES.iter().all(|purpose| field >> (24 - purpose) & 1 == 1)
}

/// The parts of a TCF consent string that determine whether offers are allowed.
struct Choices {
    /// The time of the string's last update, in deciseconds since 1970.
    updated: u64,
    purposes: u64,
    consented: Vendors,
    /// The vendors to whom the publisher forbids one of the [`PURPOSES`].
    forbidden: Vendors,
    disclosed: Option<Vendors>,
    /// The consents to the publisher's own purposes; `None` if the string says nothing about them.
    publisher: Option<u64>,
}

impl Choices {
    fn read(text: &str) -> Option<Self> {
        let mut segments = text.split('.').map(|segment| Bits { letters: segment.as_bytes(), position: 0 });
        let mut core = segments.next()?;
        core.take(6).filter(|version| *version == VERSION)?;
        let updated = core.take(36)?.max(core.take(36)?);

        core.position = 152;
        let purposes = core.take(24)?;
        core.position = 213;
        let consented = core.vendors()?;
        let _legitimate_interests = core.vendors()?;

        let mut forbidden = Vec::new();
        for _ in 0..core.take(12)? {
            let purpose = core.take(6)?;
            let restriction = core.take(2)?;
            let ranges = core.ranges()?;
            if PURPOSES.contains(&purpose) && restriction != REQUIRE_CONSENT {
                forbidden.extend(ranges);
            }
        }

        let mut disclosed = None;
        let mut publisher = None;
        for mut segment in segments {
            match segment.take(3)? {
                DISCLOSED_VENDORS_SEGMENT => disclosed = Some(segment.vendors()?),
                // IAB's encoder always writes this segment, with zeros if the publisher asked for nothing.
                PUBLISHER_SEGMENT => {
                    publisher = Some(segment.take(48)?).filter(|both| *both != 0).map(|both| both >> 24)
                }
                _ => {}
            }
        }

        Some(Choices { updated, purposes, consented, forbidden: Vendors::new(forbidden), disclosed, publisher })
    }
}

/// An inclusive range of vendor ids.
type Range = (u64, u64);

/// A set of vendors, as sorted ranges with gaps between them.
struct Vendors(Vec<Range>);

impl Vendors {
    fn new(mut ranges: Vec<Range>) -> Self {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let is_joined = next.0 <= kept.1 + 1;
            if is_joined {
                kept.1 = kept.1.max(next.1);
            }
            is_joined
        });
        Vendors(ranges)
    }

    fn covers(&self, (first, last): Range) -> bool {
        self.0[..self.0.partition_point(|range| range.0 <= first)].last().is_some_and(|range| last <= range.1)
    }
}

/// A bit reader for one base64url segment of a TC string. It reads six bits per letter, because a segment need not end
/// with a whole byte.
struct Bits<'a> {
    letters: &'a [u8],
    position: usize,
}

impl Bits<'_> {
    /// Reads the next `count` bits as a number; `None` if the segment ends or has an invalid character.
    fn take(&mut self, count: usize) -> Option<u64> {
        self.position += count;
        (self.position - count..self.position).try_fold(0, |number, bit| {
            let six = match *self.letters.get(bit / 6)? {
                letter @ b'A'..=b'Z' => letter - b'A',
                letter @ b'a'..=b'z' => letter - b'a' + 26,
                letter @ b'0'..=b'9' => letter - b'0' + 52,
                b'-' => 62,
                b'_' => 63,
                _ => return None,
            };
            Some(number << 1 | u64::from(six >> (5 - bit % 6) & 1))
        })
    }

    /// Reads vendors, which are written either as ranges or as one bit for each id.
    fn vendors(&mut self) -> Option<Vendors> {
        let highest = self.take(16)?;
        let is_ranged = self.take(1)? == 1;
        if is_ranged {
            return self.ranges().map(Vendors::new);
        }
        let mut ids = Vec::new();
        for id in 1..=highest {
            ids.extend((self.take(1)? == 1).then_some((id, id)));
        }
        Some(Vendors::new(ids))
    }

    fn ranges(&mut self) -> Option<Vec<Range>> {
        let ranges = (0..self.take(12)?).map(|_| {
            let has_end = self.take(1)? == 1;
            let first = self.take(16)?;
            Some((first, if has_end { self.take(16).filter(|last| first <= *last)? } else { first }))
        });
        ranges.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file's first lines describe its columns.
    const STRINGS: &str = include_str!("tcf_strings.txt");

    fn cases() -> impl Iterator<Item = Vec<&'static str>> {
        STRINGS.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(" | ").collect())
    }

    #[test]
    fn strings_of_the_iab_encoder_allow_offers_only_as_their_choices_say() {
        for case in cases() {
            let answers = [None, Some(8)].map(|vendor| if allows_offers(case[3], vendor) { "in" } else { "out" });
            assert_eq!(answers, case[1..3], "{}", case[0]);
        }
    }

    #[test]
    fn a_string_that_is_cut_short_turns_no_refusal_into_consent() {
        for case in cases().filter(|case| case[2] == "out") {
            assert!((0..case[3].len()).all(|end| !allows_offers(&case[3][..end], Some(8))), "{}", case[0]);
        }
    }
}
