//! The settings of the Studio's sign-in by OpenID Connect (docs/adr/0066).

use http::Uri;

/// The settings with which the browser runs the authorization code flow.
#[derive(Clone, Debug)]
pub struct SignIn {
    /// The settings as the Studio reads them.
    pub(crate) json: String,
    /// The provider's origins, which the Studio may call.
    pub(crate) origins: Vec<String>,
}

impl SignIn {
    /// Creates the settings for a public client. The Studio sends the node the ID token if `audience` is the client's
    /// id, and otherwise the access token. `token_url` replaces the token endpoint of the provider's metadata.
    ///
    /// # Errors
    /// A message if `issuer` or `token_url` is neither an HTTPS URL nor one of this machine.
    pub fn new(
        issuer: &str,
        token_url: Option<&str>,
        client_id: &str,
        scope: &str,
        audience: &str,
    ) -> Result<Self, String> {
        let origins = [issuer].into_iter().chain(token_url).map(origin).collect::<Result<_, _>>()?;
        let token = if audience == client_id { "id_token" } else { "access_token" };
        let json = serde_json::json!({"issuer": issuer, "tokenUrl": token_url, "clientId": client_id, "scope": scope, "token": token});
        Ok(SignIn { json: json.to_string(), origins })
    }
}

/// Returns the origin of a URL, in a form that can add nothing else to a Content Security Policy.
fn origin(url: &str) -> Result<String, String> {
    let origin = url.parse::<Uri>().ok().and_then(|uri| {
        let scheme = uri.scheme_str()?;
        let authority = uri.authority()?.as_str();
        let is_plain = authority.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.:".contains(letter));
        let is_safe = scheme == "https" || scheme == "http" && ["localhost", "127.0.0.1"].contains(&uri.host()?);
        (is_plain && is_safe).then(|| format!("{scheme}://{authority}"))
    });
    origin.ok_or_else(|| {
        format!(
            "the identity provider URL {url:?} cannot be used for sign-in to the Studio; use https:// (or http:// for \
             localhost) and a host name without wildcards or credentials"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_and_secure_url_has_an_origin() {
        assert_eq!(origin("https://login.example.com:8443/a/b").unwrap(), "https://login.example.com:8443");
        assert_eq!(origin("http://127.0.0.1:9000").unwrap(), "http://127.0.0.1:9000");
        for url in
            ["login.example.com", "http://login.example.com", "https://*.example.com", "https://a;b", "https://u@a"]
        {
            assert!(origin(url).is_err(), "{url}");
        }
    }
}
