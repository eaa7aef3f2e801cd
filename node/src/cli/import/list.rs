//! Lists as other tools write them into one cell, and the signs that a column of text holds some.

use super::survey::Sample;

/// The separators of list items. A column uses the first of these separators that occurs in any of its cells.
pub(super) const MARKS: [char; 3] = ['|', ';', ','];

/// Words in a column's name that suggest that the column holds lists.
const LIST_WORDS: &str =
    "tags segments groups labels interests categories flags roles lists audiences keywords topics ids";
/// Words in a column's name that suggest prose, in which commas do not separate list items.
const PROSE_WORDS: &str = "address street city location place name company title position description desc note notes comment \
    comments message text body content headline subject reason agent url expression formula";

/// Returns the items of a list in brackets or quotes: `"a","b"`, `['a', 'b']`, `('a',)`, `[a, b]` or `{a,"b c"}`. Each
/// item has a flag that is true if it was quoted.
pub(super) fn parse_enclosed(cell: &str) -> Option<Vec<(String, bool)>> {
    let inside = |open, close| cell.strip_prefix(open)?.strip_suffix(close);
    let bracketed = inside('[', ']').or_else(|| inside('{', '}'));
    let mut rest = bracketed.or_else(|| inside('(', ')')).unwrap_or(cell).trim();
    let mut items = Vec::new();
    while let Some(first) = rest.chars().next() {
        if matches!(first, '"' | '\'') {
            let (item, after) = read_quoted(&rest[1..], first)?;
            items.push((item, true));
            rest = after.trim_start();
            // NumPy puts only a space between the items.
            if !rest.is_empty() && !rest.starts_with(MARKS) && !rest.starts_with(first) {
                return None;
            }
        } else {
            let (item, after) = rest.split_at(rest.find(MARKS).unwrap_or(rest.len()));
            if item.contains(['"', '[', ']', '{', '}']) {
                return None;
            }
            items.push((item.trim().to_owned(), false));
            rest = after;
        }
        rest = rest.strip_prefix(MARKS).unwrap_or(rest).trim_start();
    }
    (bracketed.is_some() || items.iter().any(|(_, is_quoted)| *is_quoted)).then_some(items)
}

/// Returns the text before the closing quote, and the rest. An inner quote is escaped by doubling or by a backslash.
fn read_quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut item = String::new();
    let mut letters = text.chars();
    loop {
        let letter = letters.next()?;
        let rest = letters.as_str();
        if letter == quote && !rest.starts_with(quote) {
            return Some((item, rest));
        }
        let is_escape = letter == quote || letter == '\\' && rest.starts_with([quote, '\\']);
        item.push(if is_escape { letters.next()? } else { letter });
    }
}

/// Returns true if `|` separates items in the cell. Returns false for `{{name|there}}` and for `a || b`.
pub(super) fn is_piped(cell: &str) -> bool {
    cell.contains('|') && !cell.contains("{{") && !cell.contains("||")
}

/// The degree to which a cell resembles a list.
#[derive(Clone, Copy)]
enum Sign {
    /// Explicit list notation: `a|b`, `"a","b"`, `{a,b}`.
    Notation,
    /// Tags with commas between them: `vip,new`, `vip, new`.
    Tags,
    /// A single item in quotes or braces: `"vip"`, `{vip}`.
    OneEnclosed,
    /// Words that may or may not be a list: `Gold, Silver`, but also `Paris, France`.
    Words,
    /// Text whose commas are punctuation: `12 Main St, Springfield`.
    Prose,
}

/// The likelihood that a column holds lists, with an example cell.
pub(super) enum Suspicion<'a> {
    Likely(&'a Sample),
    Possible(&'a Sample),
}

/// The evidence that the cells of one column hold lists.
#[derive(Default)]
pub(super) struct Signs {
    /// For each [`Sign`], the number of matching cells and the first such cell.
    found: [(usize, Option<Sample>); 5],
    /// True for each of [`MARKS`] that occurs outside brackets and quotes.
    marks: [bool; 3],
}

impl Signs {
    /// Records how much a cell resembles a list. Numbers and dates do not count, although they may contain a comma.
    pub fn add(&mut self, cell: &str, is_number_or_date: bool, sample: impl Fn() -> Sample) {
        if !cell.contains(MARKS) && !cell.starts_with(['"', '\'', '[', '{']) {
            return;
        }
        let sign = match parse_enclosed(cell) {
            Some(items) if items.len() < 2 => Sign::OneEnclosed,
            Some(items) if cell.starts_with(['[', '{']) || items.iter().all(|(_, is_quoted)| *is_quoted) => {
                Sign::Notation
            }
            Some(_) => Sign::Tags,
            None => {
                self.marks.iter_mut().zip(MARKS).for_each(|(occurs, mark)| *occurs |= cell.contains(mark));
                let Some(sign) = sign_of_plain(cell).filter(|_| !is_number_or_date) else { return };
                sign
            }
        };
        let (count, first) = &mut self.found[sign as usize];
        *count += 1;
        first.get_or_insert_with(sample);
    }

    /// Returns the separator of this column's list items.
    pub fn mark(&self) -> char {
        MARKS.into_iter().zip(self.marks).find(|(_, occurs)| *occurs).map_or('|', |(mark, _)| mark)
    }

    /// Estimates whether a column holds lists, from its names and its number of non-empty cells.
    pub fn suspicion(&self, names: [&str; 2], filled: usize) -> Option<Suspicion<'_>> {
        let [notation, tags, enclosed, words, prose] = &self.found;
        if names_list(names) {
            return self.found.iter().find_map(|(_, first)| first.as_ref()).map(Suspicion::Likely);
        }
        if has_word(names, PROSE_WORDS) {
            return notation.1.as_ref().map(Suspicion::Possible);
        }
        let likely = (notation.1.as_ref())
            .or(tags.1.as_ref().filter(|_| tags.0 > prose.0))
            .or(enclosed.1.as_ref().filter(|_| enclosed.0 * 2 > filled));
        let possible = tags.1.as_ref().or(words.1.as_ref()).filter(|_| tags.0 + words.0 >= prose.0);
        likely.map(Suspicion::Likely).or(possible.map(Suspicion::Possible))
    }
}

/// Returns how much a cell without brackets or quotes resembles a list.
fn sign_of_plain(cell: &str) -> Option<Sign> {
    if is_piped(cell) || cell.starts_with('[') && cell.ends_with(']') && cell.contains(',') {
        return Some(Sign::Notation);
    }
    let is_tag = |item: &str| {
        let words = item.split_whitespace().count();
        let is_street = words > 1 && item.contains(|letter: char| letter.is_ascii_digit());
        words <= 3
            && !is_street
            && !item.ends_with(['.', '!', '?'])
            && !item.contains("://")
            && !item.contains(['{', '('])
    };
    let is_tight = !cell.contains(", ") && !cell.contains("; ");
    cell.contains([',', ';']).then(|| match cell.split([',', ';']).all(is_tag) {
        false => Sign::Prose,
        true if is_tight || !cell.contains(char::is_uppercase) => Sign::Tags,
        true => Sign::Words,
    })
}

/// Returns true if a column's name says that it holds lists.
pub(super) fn names_list(names: [&str; 2]) -> bool {
    has_word(names, LIST_WORDS)
}

/// Returns true if a name contains one of the space-separated `words`, as `billingAddress1` contains `address`.
fn has_word(names: [&str; 2], words: &str) -> bool {
    let mut spaced = String::new();
    let mut was_lower = false;
    for letter in names.join(" ").chars() {
        spaced.extend((was_lower && letter.is_uppercase()).then_some(' '));
        spaced.extend(letter.to_lowercase());
        was_lower = letter.is_lowercase();
    }
    spaced.split(|letter: char| !letter.is_alphabetic()).any(|word| words.split(' ').any(|known| known == word))
}
