//! Recognizes machines that say what they are: crawlers, link scanners, and browsers that prefetch (docs/adr/0051).
//!
//! HTTP libraries, headless browsers and the image proxies of mail services are not bots. They call on behalf of people, or of tests.

use axum::http::{HeaderMap, header};

/// Maximum number of bytes of `User-Agent` that are inspected.
const AGENT_BYTES_MAX: usize = 512;

/// Bot names that must match as a whole, because their single words also occur in the names of phones or browsers.
const NAMES: [&[u8]; 5] = [b"yeti/", b"google-safety", b"chatgpt-user", b"claude-user", b"perplexity-user"];

/// Returns true if the `User-Agent` is that of a bot. O(length), without an allocation.
pub(super) fn is_bot(headers: &HeaderMap) -> bool {
    let Some(given) = headers.get(header::USER_AGENT) else { return false };
    let mut lowercase = [0; AGENT_BYTES_MAX];
    let agent = &mut lowercase[..given.len().min(AGENT_BYTES_MAX)];
    agent.copy_from_slice(&given.as_bytes()[..agent.len()]);
    agent.make_ascii_lowercase();
    let has = |text: &[u8]| agent.windows(text.len()).any(|part| part == text);
    // By convention, a crawler poses as a browser and adds its operator's address. HTTP libraries give only the address.
    let has_contact = agent.starts_with(b"mozilla/") && has(b"+http");
    // A link preview begins with the app's name. The app's browser has it at the end.
    let is_named = agent.starts_with(b"whatsapp/") || NAMES.into_iter().any(has);
    has_contact || is_named || agent.split(|byte| !byte.is_ascii_alphabetic()).any(is_bot_word)
}

fn is_bot_word(word: &[u8]) -> bool {
    match word {
        // A maker of phones, and an app with a browser.
        b"cubot" | b"camscanner" => false,
        // Crawlers.
        b"slurp" | b"googleother" | b"inspectiontool" | b"mediapartners" | b"externalagent" | b"scrapy"
        | b"archiver" | b"heritrix" | b"nutch" => true,
        // Link previews and mail security.
        b"facebookexternalhit"
        | b"embedly"
        | b"iframely"
        | b"mastodon"
        | b"barracuda"
        | b"mimecast"
        | b"proofpoint"
        | b"safelinks"
        | b"urlscan"
        | b"virustotal" => true,
        _ => {
            let endings = ["bot", "crawl", "crawler", "spider", "scraper", "fetcher", "scanner", "checker", "preview"];
            endings.iter().any(|ending| word.ends_with(ending.as_bytes()))
        }
    }
}

/// Returns true for a prefetch whose response the browser reuses on a real click (findings/prefetch-swallows-click.sh).
pub(super) fn is_speculative_navigation(headers: &HeaderMap) -> bool {
    has_purpose(headers, &["prefetch"]) && headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate")
}

/// Returns true if `Sec-Purpose`, or one of its older equivalents, lists one of `purposes`.
pub(super) fn has_purpose(headers: &HeaderMap, purposes: &[&str]) -> bool {
    let given = ["sec-purpose", "purpose", "x-purpose", "x-moz"]
        .into_iter()
        .filter_map(|name| headers.get(name)?.to_str().ok());
    given
        .flat_map(|value| value.split(';'))
        .any(|part| purposes.iter().any(|purpose| purpose.eq_ignore_ascii_case(part.trim())))
}
