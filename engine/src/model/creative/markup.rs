//! Inspects the HTML of creatives for placeholders that escaping cannot protect, and for markup that can run code (docs/adr/0057).
//!
//! The scanner reads tags and attributes as browsers do, and builds no tree. Browsers skip tags inside comments and some elements.
//! A `<` inside a tag or comment therefore counts as active: without one, a browser finds no tag that this scanner missed.

use crate::fields::fault::abbreviate;
use crate::model::creative::Creative;
use crate::model::creative::template::{Escape, Piece, pieces};
use crate::value::Value;

/// The character that replaces each placeholder in the scanned text.
const SLOT: char = '\u{1}';
/// The character added after [`SLOT`] if the placeholder's fallback text could end an HTML attribute.
const QUOTING: char = '\u{2}';

/// Elements that cannot run code, submit data or change the rest of the page.
const PASSIVE_ELEMENTS: &str = "a abbr address article aside audio b bdi bdo big blockquote br button caption center cite code col colgroup \
    dd del details div dl dt em figcaption figure font footer h1 h2 h3 h4 h5 h6 header hr i img ins kbd li main mark nav ol p picture pre q s \
    section small source span strike strong sub summary sup table tbody td tfoot th thead time tr track u ul video wbr";
/// Attributes that cannot run code, submit data or change the page. `aria-*` and `data-*` are checked separately.
const PASSIVE_ATTRIBUTES: &str = "align alt autoplay bgcolor border cellpadding cellspacing class color colspan controls datetime decoding dir \
    download face fetchpriority height hidden href hreflang id kind label lang loading loop media muted open playsinline poster preload \
    referrerpolicy rel role rowspan scope size sizes span src srclang srcset start style tabindex target title type valign width";
/// Prefixes of the `data-` attributes whose values common libraries run as code.
const SCRIPTED_DATA: [&str; 6] = ["data-bind", "data-hx-", "data-ng-", "data-on-", "data-on:", "data-x-"];
/// Elements whose `src` is a picture, sound or film. Browsers run no code from such an address.
const MEDIA_ELEMENTS: &str = "audio img source track video";

/// The result of inspecting a creative's content.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Describes the first placeholder position that escaping cannot make safe, and how to fix it.
    pub unprotected: Option<&'static str>,
    /// Describes the first HTML that can run code, such as `the attribute onerror`.
    pub active: Option<String>,
}

impl Creative {
    /// Inspects every text in the content, if the content type is HTML or XML. O(content).
    pub fn inspect_markup(&self) -> Inspection {
        let mut inspection = Inspection::default();
        if Escape::of(&self.content_type) == Escape::Html {
            inspection.visit(&self.content);
        }
        inspection
    }
}

impl Inspection {
    fn visit(&mut self, content: &Value) {
        match content {
            Value::Text(text) => self.scan_template(text),
            Value::List(items) => items.iter().for_each(|item| self.visit(item)),
            Value::Map(members) => members.values().for_each(|item| self.visit(item)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn scan_template(&mut self, template: &str) {
        let mut html = String::with_capacity(template.len());
        for piece in pieces(template).unwrap_or_else(|_| vec![Piece::Text(template)]) {
            match piece {
                Piece::Text(text) => html.push_str(text),
                Piece::Slot { fallback, .. } => {
                    html.push(SLOT);
                    html.extend(fallback.contains(['"', '\'', '<']).then_some(QUOTING));
                    // Fallback texts are not escaped. One that leaves a tag open would move the next placeholder into that tag.
                    self.scan(&format!("{fallback}{SLOT}"));
                }
            }
        }
        self.scan(&html);
    }

    fn scan(&mut self, html: &str) {
        let html = html.to_ascii_lowercase();
        let mut rest = html.as_str();
        while let Some((_, tag)) = rest.split_once('<') {
            rest = match tag.strip_prefix('/').unwrap_or(tag).chars().next() {
                Some('a'..='z' | SLOT) => self.scan_tag(tag),
                _ if tag.starts_with(['!', '?', '/']) => tag.split_once('>').map_or("", |(_, after)| after),
                _ => tag,
            };
            let inside = &tag[..tag.len() - rest.len()];
            // The next creative on the page would continue an unfinished tag.
            if inside.contains('<') || !inside.is_empty() && !inside.ends_with('>') {
                self.note_active(format_args!("a < inside a tag or comment, or an unfinished tag"));
            }
        }
    }

    /// Scans one HTML tag, given without its `<`. Returns the text after the tag, skipping any script or style body.
    fn scan_tag<'a>(&mut self, tag: &'a str) -> &'a str {
        let is_gap = |letter: char| letter.is_ascii_whitespace() || letter == '/';
        let (element, mut rest) =
            split_word(tag.strip_prefix('/').unwrap_or(tag), |letter| is_gap(letter) || letter == '>');
        self.forbid(element, "the name of an element; use a fixed name");
        if !is_among(element, PASSIVE_ELEMENTS) {
            self.note_active(format_args!("the element {element}"));
        }

        loop {
            rest = rest.trim_start_matches(is_gap);
            if rest.is_empty() || rest.starts_with('>') {
                break;
            }
            let (name, after) = split_word(rest, |letter| is_gap(letter) || matches!(letter, '=' | '>'));
            let (value, after) =
                after.trim_ascii_start().strip_prefix('=').map_or(("", after), |value| self.scan_value(value));
            self.check_attribute(element, name, value);
            rest = after;
        }

        rest = rest.strip_prefix('>').unwrap_or(rest);
        if is_among(element, "script style") && !tag.starts_with('/') {
            let (code, after) = rest.split_at(rest.find(&format!("</{element}")).unwrap_or(rest.len()));
            self.forbid(code, "a script or style sheet; pass the value in a data- attribute");
            return after;
        }
        rest
    }

    /// Returns the attribute value at the start of `text`, and the text after it.
    fn scan_value<'a>(&mut self, text: &'a str) -> (&'a str, &'a str) {
        let text = text.trim_ascii_start();
        if let Some(quote) = text.chars().next().filter(|first| matches!(first, '"' | '\'')) {
            return text[1..].split_once(quote).unwrap_or((&text[1..], ""));
        }
        let (value, after) = text
            .split_at(text.find(|letter: char| letter.is_ascii_whitespace() || letter == '>').unwrap_or(text.len()));
        self.forbid(value, "an unquoted attribute; put quotes around the value");
        (value, after)
    }

    fn check_attribute(&mut self, element: &str, name: &str, value: &str) {
        self.forbid(name, "the name of an attribute; use a fixed name");
        if value.contains(QUOTING) {
            self.forbid(value, "an attribute, with a quote or < in its fallback text; write &quot;, &#39; or &lt;");
        }

        let is_scripted = SCRIPTED_DATA.iter().any(|prefix| name.starts_with(prefix));
        if is_scripted
            || name.starts_with("on")
            || is_among(name, "srcdoc style")
            || is_among(element, "animate meta set")
        {
            self.forbid(
                value,
                "an attribute that contains code, such as onclick or style; pass the value in a data- attribute",
            );
        }

        if is_among(name, "action data formaction href src xlink:href") && !is_among(element, MEDIA_ELEMENTS) {
            let (start, _) = value.split_once(SLOT).unwrap_or((value, ""));
            let end = start.find([':', '/', '?', '#']);
            if is_among(element, "base embed link object script") && !start.contains('?') {
                self.forbid(value, "the address of a script, style sheet or plug-in; move the value into the query");
            } else if end.is_none() {
                self.forbid(value, "the start of a link; begin the link with https:// or a path");
            }
            if may_run_code(&start[..end.map_or(start.len(), |end| end + 1)]) {
                self.forbid(value, "a link that runs code; begin the link with https:// or a path");
                self.note_active(format_args!("a link that runs code"));
            }
        }

        if is_scripted
            || !is_among(name, PASSIVE_ATTRIBUTES) && !name.starts_with("aria-") && !name.starts_with("data-")
        {
            self.note_active(format_args!("the attribute {name}"));
        }
    }

    /// Records `place` as an unsafe position if `text` contains a placeholder.
    fn forbid(&mut self, text: &str, place: &'static str) {
        if text.contains(SLOT) {
            self.unprotected.get_or_insert(place);
            // The warning about active HTML has its own remedy.
            let place = place.split_once("; ").map_or(place, |(place, _)| place);
            self.note_active(format_args!("a placeholder in {place}"));
        }
    }

    fn note_active(&mut self, what: std::fmt::Arguments<'_>) {
        self.active.get_or_insert_with(|| abbreviate(&what.to_string(), 200).into_owned());
    }
}

/// Returns true if a link that begins with `start` may run code. `start` ends with the link's first `:`, `/`, `?` or `#`.
///
/// Browsers decode character references and drop white space before they read the scheme.
fn may_run_code(start: &str) -> bool {
    let scheme: String = start.chars().filter(|letter| *letter > ' ').collect();
    start.contains('&') || is_among(&scheme, "blob: data: javascript: vbscript:")
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// Splits `text` before the first character for which `ends` is true. The first character is never tested.
fn split_word(text: &str, ends: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.char_indices().skip(1).find(|(_, letter)| ends(*letter));
    text.split_at(end.map_or(text.len(), |(index, _)| index))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `html` has an unprotected placeholder, and whether it is active.
    fn verdict(html: &str) -> (bool, bool) {
        let mut inspection = Inspection::default();
        inspection.visit(&Value::text(html));
        (inspection.unprotected.is_some(), inspection.active.is_some())
    }

    #[test]
    fn ordinary_markup_passes() {
        for html in [
            "1 < 2 > {{x}}, it's {{x|<b>Ann's</b>}} é<é",
            r#"<A HREF="https://{{x}}" title='{{x|you}}' data-id="{{x}}" style="color: red">a</A><br/>"#,
            r##"<a href="/s?q={{x}}&amp;a=b"></a><a href="#{{x}}"></a><a href = "shop://item/{{x}}"></a><a href=sale.html></a>"##,
            r#"<img src="{{x}}" alt=""><img src="data:image/png;base64,AA" hidden><!-- note {{x}} -->"#,
        ] {
            assert_eq!(verdict(html), (false, false), "{html}");
        }
    }

    #[test]
    fn a_placeholder_is_found_wherever_escaping_does_not_protect_it() {
        for html in [
            r#"<a href="{{x}}">"#,
            r#"<a href=" java{{x}}:a">"#,
            r#"<a href="javascript:f('{{x}}')">"#,
            r#"<a title=">" href='{{x}}'>"#,
            "<a title={{x}}>",
            "<a title=a{{x}}>",
            "<a {{x}}>",
            "<{{x}}>",
            "<h{{x}}>",
            r#"<b onclick="f('{{x}}')">"#,
            r#"<b style="color: {{x}}">"#,
            r#"<iframe srcdoc="{{x}}">"#,
            r#"<iframe src="{{x}}">"#,
            r#"<form action="{{x}}">"#,
            r#"<script src="https://{{x}}/a.js"></script>"#,
            r#"<SCRIPT>let a = "<b>{{x}}";</SCRIPT>"#,
            "<style>b { color: {{x}} }</style>",
            r#"{{x|<a href="}}{{y}}">"#,
            r#"<a title="{{x|" href="}}{{y}}">"#,
        ] {
            assert_eq!(verdict(html), (true, true), "{html}");
        }
    }

    #[test]
    fn active_markup_is_found_however_it_is_written() {
        for html in [
            "<img src=x onerror=f()>",
            "<img/src='x'/ONERROR\n=f()>",
            r#"<img src="x"onerror="f()">"#,
            r#"<script src="https://ads.example/a.js?id={{x}}"></script>{{x}}"#,
            "<svg><a>",
            "<b data-hx-on:click='f()'>",
            "<a href=' JavaScript:f()'>",
            "<a href='java\tscript:f()'>",
            "<a href='&#106;avascript:f()'>",
            "<a href='javascript&colon;f()'>",
            r#"<!-- > <a title="--><img src=x onerror=f()>">"#,
            "{{x|<img src=x onerror=f()>}}",
            r#"<img alt=""#,
        ] {
            assert_eq!(verdict(html), (false, true), "{html}");
        }
    }
}
