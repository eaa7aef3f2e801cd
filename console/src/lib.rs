//! # proffer-console
//!
//! Serves the files of the Studio from memory (docs/adr/0049). The Studio itself is in `web/`.
//! It is a client of the API, so this crate knows nothing of the cluster.
//!
//! It serves the browser client and the demo's shop in the same way. Both are in `clients/typescript`.

mod sign_in;

use std::io::Read;

use flate2::read::GzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};

pub use self::sign_in::SignIn;

/// The path of the Studio's page.
pub const PATH: &str = "/console";
/// The path of the demo's shop.
pub const SHOP_PATH: &str = "/demo/shop";

/// The document in which the Studio previews a creative.
const PREVIEW: &str = "preview.html";
/// The Content Security Policy of the preview: no scripts, forms or frames, but inline styles and remote images.
const PREVIEW_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src https: http: data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'self'; sandbox allow-same-origin";

struct File {
    name: &'static str,
    content_type: &'static str,
    etag: &'static str,
    gzip: &'static [u8],
}

/// A set of static files that are served below one URL path.
pub struct Folder {
    path: &'static str,
    files: &'static [File],
    headers: HeaderMap,
    /// The content of `sign-in.json`, which only the Studio has.
    sign_in: Option<String>,
}

/// Returns the response headers of pages. Their Content Security Policy allows only the node's own files and API, and calls
/// to `origins`. It forbids inserting strings as HTML.
fn page_headers(origins: &[String]) -> HeaderMap {
    let origins: String = origins.iter().flat_map(|origin| [" ", origin]).collect();
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'{origins}; img-src 'self'; frame-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    HeaderMap::from_iter([
        (header::CONTENT_SECURITY_POLICY, policy.try_into().expect("origins are visible ASCII")),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        // The browser asks each time, so an upgraded node never runs old scripts.
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ])
}

fn response_of(content_type: &'static str, body: Vec<u8>) -> Response<Vec<u8>> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl File {
    /// Returns the file in the form that a request's headers ask for.
    fn answer(&self, request_headers: &HeaderMap) -> Response<Vec<u8>> {
        let mut response = response_of(self.content_type, Vec::new());
        if items(request_headers, header::IF_NONE_MATCH).any(|etag| etag == self.etag) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if items(request_headers, header::ACCEPT_ENCODING).any(|coding| coding == "gzip") {
            *response.body_mut() = self.gzip.to_vec();
            response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        } else {
            *response.body_mut() = self.decompress();
        }
        response.headers_mut().insert(header::ETAG, HeaderValue::from_static(self.etag));
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        response
    }

    fn decompress(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        GzDecoder::new(self.gzip).read_to_end(&mut bytes).expect("the build script wrote valid gzip");
        bytes
    }
}

impl Folder {
    /// Returns the Studio. With `sign_in`, it offers sign-in by OpenID Connect besides API keys.
    pub fn console(sign_in: Option<&SignIn>) -> Self {
        Folder {
            path: PATH,
            files: include!(concat!(env!("OUT_DIR"), "/console/files.rs")),
            headers: page_headers(sign_in.map_or(&[], |sign_in| &sign_in.origins)),
            sign_in: Some(sign_in.map_or("null", |sign_in| &sign_in.json).to_owned()),
        }
    }

    /// Returns the sample shop of `proffer demo`.
    pub fn shop() -> Self {
        Folder {
            path: SHOP_PATH,
            files: include!(concat!(env!("OUT_DIR"), "/shop/files.rs")),
            headers: page_headers(&[]),
            sign_in: None,
        }
    }

    /// Returns the browser client, at `/web/v1/proffer.js`. Any page may load it, and browsers cache it.
    pub fn client() -> Self {
        let headers = [(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (header::CACHE_CONTROL, "public, max-age=600")];
        let headers = headers.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect();
        Folder {
            path: "/web/v1",
            files: include!(concat!(env!("OUT_DIR"), "/client/files.rs")),
            headers,
            sign_in: None,
        }
    }

    /// Returns the response to a request for one of the folder's files; `None` for any other request.
    /// The Studio also answers `/`, with a redirect to its page.
    pub fn answer<B>(&self, request: &Request<B>) -> Option<Response<Vec<u8>>> {
        if self.path == PATH && request.uri().path() == "/" && request.method() == Method::GET {
            return Response::builder().status(StatusCode::FOUND).header(header::LOCATION, PATH).body(Vec::new()).ok();
        }

        let name = match request.uri().path().strip_prefix(self.path)? {
            "" | "/" => "index.html",
            path => path.strip_prefix('/')?,
        };
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return None;
        }

        let mut response = match (name, &self.sign_in) {
            ("sign-in.json", Some(json)) => response_of("application/json", json.clone().into_bytes()),
            _ => self.files.iter().find(|file| file.name == name)?.answer(request.headers()),
        };
        response.headers_mut().extend(self.headers.clone());
        if name == PREVIEW {
            response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(PREVIEW_POLICY));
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
        Folder::console(None).answer(&request.body(()).unwrap())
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
    fn the_preview_runs_no_script_and_only_the_console_may_frame_it() {
        let policy = |path| get(path, &[]).unwrap().headers()["content-security-policy"].to_str().unwrap().to_owned();
        let preview = policy("/console/preview.html");
        assert!(preview.starts_with("default-src 'none'") && !preview.contains("script"), "{preview}");
        assert!(
            preview.contains("frame-ancestors 'self'; sandbox")
                && policy("/console").contains("frame-ancestors 'none'")
        );
    }

    #[test]
    fn sign_in_adds_only_the_providers_origin_to_the_policy() {
        let sign_in = SignIn::new("https://login.example.com/realms/a", None, "console", "openid", "api").unwrap();
        let page = Folder::console(Some(&sign_in)).answer(&Request::get("/console").body(()).unwrap()).unwrap();
        let [with, without] = [page, get("/console", &[]).unwrap()]
            .map(|page| page.headers()["content-security-policy"].to_str().unwrap().to_owned());
        assert_eq!(with, without.replace("connect-src 'self'", "connect-src 'self' https://login.example.com"));
        assert_eq!(get("/console/sign-in.json", &[]).unwrap().body(), b"null");
    }

    #[test]
    fn other_paths_and_methods_are_left_to_the_api() {
        assert_eq!(get("/", &[]).unwrap().headers()["location"], PATH);
        for path in ["/consoleapp.js", "/console/none.js", "/console/../Cargo.toml", "/api/v1/consoles"] {
            assert!(get(path, &[]).is_none(), "{path}");
        }
        assert!(Folder::console(None).answer(&Request::post("/console").body(()).unwrap()).is_none());
    }

    #[test]
    fn the_console_stays_small() {
        let raw: usize = Folder::console(None).files.iter().map(|file| file.decompress().len()).sum();
        let compressed: usize = Folder::console(None).files.iter().map(|file| file.gzip.len()).sum();
        assert!(raw <= 430_000 && compressed <= 158_500, "{raw} bytes, {compressed} compressed");
    }

    #[test]
    fn any_page_may_load_the_client_and_it_has_at_most_5_kb() {
        let request = Request::get("/web/v1/proffer.js").header("accept-encoding", "gzip").body(()).unwrap();
        let response = Folder::client().answer(&request).unwrap();
        assert_eq!(response.headers()["access-control-allow-origin"], "*");
        assert!(response.body().len() <= 5_000, "{} bytes", response.body().len());
        assert!(Folder::client().answer(&Request::get("/web/v1/shop/decide").body(()).unwrap()).is_none());
    }

    #[test]
    fn no_script_parses_markup_or_stores_a_key_on_disk() {
        for file in Folder::console(None).files {
            let text = String::from_utf8(file.decompress()).unwrap();
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "DOMParser", "localStorage", ".cookie"] {
                // The preview writes into a document that can run no script.
                let is_allowed = (file.name, word) == ("studio/preview.js", "innerHTML");
                assert!(is_allowed || !text.contains(word), "{} names {word}", file.name);
            }
        }
    }
}
