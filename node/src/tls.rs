//! Certificates in files: read when the node starts, and again whenever one of them changes (docs/adr/0029).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use arc_swap::ArcSwap;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::types::task;
use proffer_engine::time::SECOND_MS;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};
use yasna::tags::{TAG_SEQUENCE, TAG_UTCTIME};

use crate::adapters::clock::SystemClock;
use crate::limits::{CERTIFICATE_DAYS_MIN, CERTIFICATES_POLL, CERTIFICATES_REMIND};

/// The PEM files of a certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// File with the certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// File with the certificate's private key.
    pub key: PathBuf,
}

impl Pair {
    /// Reads the chain and the key, and warns if the certificate expires soon.
    fn read(&self) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let key = PrivateKeyDer::from_pem_file(&self.key);
        let key =
            key.with_context(|| format!("no private key in PEM format can be read from {}", self.key.display()))?;
        let chain = certificates(&self.certificate)?;
        let file = self.certificate.display();
        match days_left(&chain[0], &self.certificate)? {
            left if left < 0 => {
                tracing::warn!(%file, "the certificate has expired; get a new one from `proffer certs init` or your \
                    own authority, and replace the file, which the node then reloads")
            }
            left if left < CERTIFICATE_DAYS_MIN => {
                tracing::warn!(
                    %file,
                    "the certificate expires in {left} days; get a new one from `proffer certs init` or your own \
                     authority, and replace the file, which the node then reloads"
                )
            }
            _ => {}
        }
        Ok((chain, key))
    }

    /// Checks that the certificate has not expired.
    ///
    /// # Errors
    /// When a certificate has expired, or the files cannot be read.
    pub fn check(&self) -> anyhow::Result<()> {
        let file = self.certificate.display();
        for certificate in certificates(&self.certificate)? {
            ensure!(
                days_left(&certificate, &self.certificate)? >= 0,
                "a certificate in {file} has expired; renew it with `proffer certs init`, or your own authority"
            );
        }
        self.for_clients().map(drop)
    }

    /// Returns the Unix time in seconds of the earliest expiry in the certificate chain.
    ///
    /// # Errors
    /// When the certificate file cannot be read.
    pub fn expiry(&self) -> anyhow::Result<u64> {
        let first = certificates(&self.certificate)?.iter().filter_map(|certificate| not_after(certificate)).min();
        let first = first.with_context(|| {
            format!("a certificate in {} has no readable expiry date; replace the file", self.certificate.display())
        })?;
        Ok(first.max(1).cast_unsigned())
    }

    /// Builds the TLS configuration for serving clients.
    ///
    /// # Errors
    /// When the files cannot be read, or the key does not match the certificate.
    pub fn for_clients(&self) -> anyhow::Result<ServerConfig> {
        let (chain, key) = self.read()?;
        let config = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12])?;
        let config = config.with_no_client_auth().with_single_cert(chain, key);
        let mut config = config.with_context(|| {
            format!(
                "cannot use the certificate {} (check that --tls-key is its private key)",
                self.certificate.display()
            )
        })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// The certificate that a node presents to other nodes, and the authority that must have signed their certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    /// The certificate and key that the node presents, both as a client and as a server.
    pub pair: Pair,
    /// File with the certificates of the authority that signs only this cluster's nodes.
    pub authority: PathBuf,
}

/// The TLS configurations for connections between nodes.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// The configuration for incoming connections.
    pub accepts: Arc<ServerConfig>,
    /// The configuration for outgoing connections.
    pub dials: Arc<ClientConfig>,
}

impl PeerFiles {
    /// Reads the TLS configuration that the node at `host` uses with other nodes.
    ///
    /// # Errors
    /// As [`Pair::for_clients`], or when the certificate has expired, or has another authority or host.
    pub fn read(&self, host: &ServerName<'_>) -> anyhow::Result<PeerTls> {
        let (chain, key) = self.pair.read()?;
        let roots = Arc::new(authorities(&self.authority)?);

        let refused = |error: anyhow::Error| {
            let file = self.pair.certificate.display();
            anyhow!("other nodes would not accept {file} ({error}); {}", peer_remedy(&error))
        };
        check_signed(&chain, &roots, host).map_err(refused)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider()).build()?;
        verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| refused(error.into()))?;

        let accepts = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let accepts = accepts.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key.clone_key());
        let unusable = || {
            format!(
                "cannot use the certificate {} (check that --peer-key is its private key)",
                self.pair.certificate.display()
            )
        };
        let dials = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let dials = dials.with_root_certificates(roots).with_client_auth_cert(chain, key);
        let mut accepts = accepts.with_context(unusable)?;
        let mut dials = dials.with_context(unusable)?;

        // Who resumes a session shows no certificate: one that has expired or lost its authority would go on.
        accepts.send_tls13_tickets = 0;
        dials.resumption = Resumption::disabled();
        Ok(PeerTls { accepts: Arc::new(accepts), dials: Arc::new(dials) })
    }

    /// Returns the paths of the certificate, the key and the authority's certificate.
    pub fn all(&self) -> Vec<PathBuf> {
        vec![self.pair.certificate.clone(), self.pair.key.clone(), self.authority.clone()]
    }
}

/// Returns the remedy for a node certificate that failed its check with `error`.
fn peer_remedy(error: &anyhow::Error) -> &'static str {
    let replace = "replace it with a certificate for both server and client use, as `proffer certs init` creates";
    let Some(rustls::Error::InvalidCertificate(fault)) = error.downcast_ref() else { return replace };
    match fault {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "--peer-ca did not sign it, so set --peer-ca to the cluster's ca.pem, and --peer-cert to a certificate \
             that `proffer certs init` created beside that file"
        }
        CertificateError::ExpiredContext { .. } => "renew it with `proffer certs init`, or your own authority",
        CertificateError::NotValidYetContext { .. } => "correct this machine's clock, or wait until it is valid",
        CertificateError::NotValidForNameContext { .. } => {
            "it must name this node's advertised host, so correct --advertise or --advertise-peer, or create a \
             certificate for that host with `proffer certs init HOST`"
        }
        _ => replace,
    }
}

/// Checks that a client that trusts `roots` accepts this chain as the certificate of `host`.
///
/// # Errors
/// The reason why the client would reject the chain.
pub fn check_signed(
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
    host: &ServerName<'_>,
) -> anyhow::Result<()> {
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), provider()).build()?;
    verifier.verify_server_cert(&chain[0], &chain[1..], host, &[], UnixTime::now())?;
    Ok(())
}

/// Builds a client configuration that trusts the authority in this file, or else the authorities that the system trusts.
///
/// # Errors
/// When the file has no certificate.
pub fn trusting(authority: Option<&Path>) -> anyhow::Result<ClientConfig> {
    let roots = match authority {
        Some(file) => authorities(file)?,
        None => {
            let mut roots = RootCertStore::empty();
            // A system may hold some that nobody can read.
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        }
    };
    trusting_roots(roots)
}

/// Returns the configuration of a client that trusts only `roots`.
pub(crate) fn trusting_roots(roots: RootCertStore) -> anyhow::Result<ClientConfig> {
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12])?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Loads `files` with `read`, and reloads them whenever the content of one changes. While the files are unusable, the
/// previous value is kept.
///
/// # Errors
/// When the first `read` fails.
pub fn follow<T: Send + Sync + 'static>(
    files: Vec<PathBuf>,
    read: impl Fn() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<Arc<ArcSwap<T>>> {
    follow_every(CERTIFICATES_POLL, files, read)
}

fn follow_every<T: Send + Sync + 'static>(
    pause: Duration,
    files: Vec<PathBuf>,
    read: impl Fn() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<Arc<ArcSwap<T>>> {
    let mut seen = contents(&files);
    let mut refused = None;
    let mut polls = 0;
    let current = Arc::new(ArcSwap::from_pointee(read()?));
    let followed = Arc::downgrade(&current);

    task::spawn(async move {
        loop {
            tokio::time::sleep(pause).await;
            let Some(current) = followed.upgrade() else { return };
            let now = contents(&files);
            polls += 1;

            if now == seen {
                if polls % CERTIFICATES_REMIND == 0 {
                    // Says again what is about to expire.
                    let _ = read();
                }
                continue;
            }

            // Certificate and key are seldom replaced in one moment: what does not fit yet is read again at each look.
            match read() {
                Ok(fresh) => {
                    (seen, refused) = (now, None);
                    current.store(Arc::new(fresh));
                    tracing::warn!(?files, "reloaded the changed certificate or key files; no action is needed");
                }
                Err(error) if refused.as_ref() != Some(&now) => {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        error,
                        "the changed certificate or key files are invalid; \
                         their previous contents stay in use until you correct the files"
                    );
                    refused = Some(now);
                }
                Err(_) => {}
            }
        }
    });
    Ok(current)
}

fn contents(files: &[PathBuf]) -> Vec<Option<[u8; 32]>> {
    files.iter().map(|file| std::fs::read(file).ok().map(|bytes| Sha256::digest(bytes).into())).collect()
}

fn certificates(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let read = read.with_context(|| format!("no certificate in PEM format can be read from {}", file.display()))?;
    ensure!(
        !read.is_empty(),
        "{} contains no certificate in PEM format; use a file with a BEGIN CERTIFICATE line, such as one from \
         `proffer certs init`",
        file.display()
    );
    Ok(read)
}

/// Returns the number of days until a certificate expires, which is negative after expiry. `file` is for errors.
fn days_left(certificate: &CertificateDer<'_>, file: &Path) -> anyhow::Result<i64> {
    let expiry = not_after(certificate).with_context(|| {
        format!("a certificate in {} has no readable expiry date; replace the file", file.display())
    })?;
    Ok((expiry - SystemClock.wall().0 / SECOND_MS).div_euclid(24 * 3_600))
}

/// Returns `tbsCertificate.validity.notAfter` (RFC 5280, 4.1) in seconds since 1970. It verifies nothing: rustls does that.
fn not_after(certificate: &[u8]) -> Option<i64> {
    let items = |der: &[u8]| {
        let tagged = |item: yasna::BERReader<'_, '_>| Ok((item.lookahead_tag()?, item.read_der()?));
        yasna::parse_der(der, |reader| reader.collect_sequence_of(tagged)).ok()
    };
    let (_, signed) = items(certificate)?.into_iter().next()?;
    // The sequences before it are the signature algorithm and the issuer.
    let (_, validity) = items(&signed)?.into_iter().filter(|(tag, _)| *tag == TAG_SEQUENCE).nth(2)?;
    let (tag, time) = items(&validity)?.into_iter().nth(1)?;
    let seconds = yasna::parse_der(&time, |reader| match tag {
        TAG_UTCTIME => Ok(reader.read_utctime()?.datetime().unix_timestamp()),
        _ => Ok(reader.read_generalized_time()?.datetime().unix_timestamp()),
    });
    seconds.ok()
}

/// Reads trusted root certificates from a PEM file.
///
/// # Errors
/// When the file has no valid root certificate.
pub fn authorities(file: &Path) -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).with_context(|| {
            format!(
                "{} contains an invalid CA certificate; replace it with an intact copy of the authority's certificate",
                file.display()
            )
        })?;
    }
    Ok(roots)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::cli::certs::make;

    #[tokio::test]
    async fn changed_files_are_read_again_and_broken_ones_are_not_used() {
        let directory = tempfile::tempdir().unwrap();
        make(directory.path(), &["one".to_owned(), "two".to_owned()], 9).unwrap();
        let path = |name: &str| directory.path().join(name);
        let pair = Pair { certificate: path("cert.pem"), key: path("key.pem") };
        let place = |from: &str| {
            std::fs::copy(path(&format!("{from}.pem")), &pair.certificate).unwrap();
            std::fs::copy(path(&format!("{from}-key.pem")), &pair.key).unwrap();
        };
        place("one");
        let files = vec![pair.certificate.clone(), pair.key.clone()];
        let first = |pair: &Pair| Ok(pair.read()?.0[0].clone());
        let followed = pair.clone();
        let current = follow_every(Duration::from_millis(1), files, move || {
            followed.for_clients()?;
            first(&followed)
        });
        let current = current.unwrap();
        let one = current.load_full();
        std::fs::write(&pair.key, "no key").unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(current.load_full(), one);
        place("two");
        let begin = Instant::now();
        while current.load_full() == one {
            assert!(begin.elapsed() < Duration::from_secs(20), "the new certificate is not in use");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(*current.load_full(), first(&pair).unwrap());
    }

    #[test]
    fn expiry_is_read_in_both_time_formats() {
        // X.509 writes years before 2050 with two digits, and later ones with four.
        for (year, seconds) in [(1999, 915_148_800), (2049, 2_493_072_000), (2050, 2_524_608_000)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(not_after(certificate.der()), Some(seconds));
            assert_eq!(not_after(&certificate.der()[..100]), None);
        }
    }

    #[test]
    fn files_that_do_not_fit_are_told_by_name() {
        let directory = tempfile::tempdir().unwrap();
        make(directory.path(), &["one".to_owned(), "two".to_owned()], 9).unwrap();
        let path = |name: &str| directory.path().join(name);
        let error_of = |certificate: &str, key: &str| {
            let pair = Pair { certificate: path(certificate), key: path(key) };
            format!("{:#}", pair.for_clients().unwrap_err())
        };
        assert!(error_of("one.pem", "two-key.pem").contains("one.pem"), "{}", error_of("one.pem", "two-key.pem"));
        assert!(error_of("one.pem", "one.pem").contains("no private key"), "{}", error_of("one.pem", "one.pem"));
        assert!(error_of("none.pem", "one-key.pem").contains("none.pem"));
        assert!(error_of("one-key.pem", "one-key.pem").contains("no certificate"));
    }
}
