//! # proffer-console
//!
//! Serves the files of the web console from memory (docs/adr/0049). The console itself is in `web/`.
//! It is a client of the API, so this crate knows nothing of the cluster.
//!
//! It serves the browser client and the demo's shop in the same way. Both are in `clients/typescript`.

use std::io::Read;

use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};

/// The path of the console's page.
pub const PATH: &str = "/console";
/// The path of the demo's shop.
pub const SHOP_PATH: &str = "/demo/shop";

/// Content Security Policy that allows only the node's own files and API, and forbids inserting strings as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

struct File {
    name: &'static str,
    content_type: &'static str,
    etag: &'static str,
    gzip: &'static [u8],
}

/// A set of static files that are served below one URL path, with the same response headers.
pub struct Folder {
    path: &'static str,
    files: &'static [File],
    headers: &'static [(HeaderName, &'static str)],
}

static PAGE_HEADERS: [(HeaderName, &str); 3] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::REFERRER_POLICY, "no-referrer"),
    // The browser asks each time, so an upgraded node never runs old scripts.
    (header::CACHE_CONTROL, "no-cache"),
];

/// Response headers of the browser client. Any page may load it, and browsers cache it.
static CLIENT_HEADERS: [(HeaderName, &str); 2] =
    [(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (header::CACHE_CONTROL, "public, max-age=600")];

/// The static files of the web console.
pub static CONSOLE: Folder =
    Folder { path: PATH, files: include!(concat!(env!("OUT_DIR"), "/console/files.rs")), headers: &PAGE_HEADERS };

/// The static files of the sample shop of `proffer demo`.
pub static SHOP: Folder =
    Folder { path: SHOP_PATH, files: include!(concat!(env!("OUT_DIR"), "/shop/files.rs")), headers: &PAGE_HEADERS };

/// The browser client, at `/web/v1/proffer.js`.
pub static CLIENT: Folder =
    Folder { path: "/web/v1", files: include!(concat!(env!("OUT_DIR"), "/client/files.rs")), headers: &CLIENT_HEADERS };

impl File {
    fn decompress(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        GzDecoder::new(self.gzip).read_to_end(&mut bytes).expect("the build compressed it");
        bytes
    }
}

impl Folder {
    /// Returns the response to a request for one of the folder's files; `None` for any other request.
    pub fn answer<B>(&self, request: &Request<B>) -> Option<Response<Vec<u8>>> {
        let name = match request.uri().path().strip_prefix(self.path)? {
            "" | "/" => "index.html",
            path => path.strip_prefix('/')?,
        };
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let file = self.files.iter().find(|file| is_read && file.name == name)?;
        let mut response = Response::new(Vec::new());
        if items(request.headers(), header::IF_NONE_MATCH).any(|etag| etag == file.etag) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if items(request.headers(), header::ACCEPT_ENCODING).any(|coding| coding == "gzip") {
            *response.body_mut() = file.gzip.to_vec();
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        } else {
            *response.body_mut() = file.decompress();
        }
        let common = [
            (header::CONTENT_TYPE, file.content_type),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::ETAG, file.etag),
            (header::VARY, "Accept-Encoding"),
        ];
        for (name, value) in common.iter().chain(self.headers) {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Some(response)
    }
}

/// Returns the comma-separated items of a header.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(path: &str, headers: &[(&str, &str)]) -> Option<Response<Vec<u8>>> {
        let request = headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        CONSOLE.answer(&request.body(()).unwrap())
    }

    #[test]
    fn the_page_is_compressed_on_request_and_not_sent_twice() {
        let plain = get("/console", &[]).unwrap();
        assert!(plain.body().starts_with(b"<!doctype html>"));
        assert!(!plain.headers()["content-security-policy"].to_str().unwrap().contains("unsafe"));
        let compressed = get("/console/", &[("accept-encoding", "br, gzip")]).unwrap();
        assert!(compressed.headers()["content-encoding"] == "gzip" && compressed.body().len() < plain.body().len());
        let etag = plain.headers()["etag"].to_str().unwrap();
        let again = get("/console", &[("if-none-match", etag)]).unwrap();
        assert_eq!((again.status(), again.body().len()), (StatusCode::NOT_MODIFIED, 0));
        assert_eq!(get("/console/app.js", &[("if-none-match", etag)]).unwrap().status(), StatusCode::OK);
    }

    #[test]
    fn other_paths_and_methods_are_left_to_the_api() {
        for path in ["/", "/consoleapp.js", "/console/none.js", "/console/../Cargo.toml", "/api/v1/consoles"] {
            assert!(get(path, &[]).is_none(), "{path}");
        }
        assert!(CONSOLE.answer(&Request::post("/console").body(()).unwrap()).is_none());
    }

    #[test]
    fn the_console_stays_small() {
        let raw: usize = CONSOLE.files.iter().map(|file| file.decompress().len()).sum();
        let compressed: usize = CONSOLE.files.iter().map(|file| file.gzip.len()).sum();
        assert!(raw <= 150_000 && compressed <= 60_000, "{raw} bytes, {compressed} compressed");
    }

    #[test]
    fn any_page_may_load_the_client_and_it_has_at_most_5_kb() {
        let request = Request::get("/web/v1/proffer.js").header("accept-encoding", "gzip").body(()).unwrap();
        let response = CLIENT.answer(&request).unwrap();
        assert_eq!(response.headers()["access-control-allow-origin"], "*");
        assert!(response.body().len() <= 5_000, "{} bytes", response.body().len());
        assert!(CLIENT.answer(&Request::get("/web/v1/shop/decide").body(()).unwrap()).is_none());
    }

    #[test]
    fn no_script_parses_markup_or_stores_a_key_on_disk() {
        for file in CONSOLE.files {
            let text = String::from_utf8(file.decompress()).unwrap();
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "DOMParser", "localStorage", ".cookie"] {
                assert!(!text.contains(word), "{} names {word}", file.name);
            }
        }
    }
}
