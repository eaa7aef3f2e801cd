//! `proffer certs init`: an authority for one cluster, and certificates for its nodes.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::Subcommand;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rustls::pki_types::ServerName;

use crate::tls::{authorities, check_signed};

/// File names of the certificate authority's certificate and key.
const AUTHORITY: [&str; 2] = ["ca.pem", "ca-key.pem"];
/// Validity of the authority's certificate, in days.
const AUTHORITY_DAYS: u16 = 3_650;
/// Host names that are added to every node certificate, for clients on the node's own machine.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Subcommands of `proffer certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create node certificates signed by the cluster's certificate authority.
    ///
    /// Creates the authority if there is none. Never overwrites a file.
    Init {
        /// Output directory for the certificates. It also holds the certificate authority: `ca.pem`, `ca-key.pem`.
        #[arg(long, value_name = "DIR", default_value = "certs")]
        out: PathBuf,
        /// Validity of the node certificates in days.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=i64::from(AUTHORITY_DAYS)))]
        days: u16,
        /// Host names and IP addresses of a node, separated by commas. Give one argument per node. The first name also names the node's files.
        #[arg(required = true, value_name = "HOST[,HOST…]")]
        nodes: Vec<String>,
    },
}

/// Runs `proffer certs init`, and prints the paths of the new files.
///
/// # Errors
/// When a file already exists or cannot be written, or a name is invalid.
pub fn run(CertsCommand::Init { out, days, nodes }: CertsCommand) -> anyhow::Result<()> {
    let created = make(&out, &nodes, days)?;
    let mut output = std::io::stdout().lock();
    for file in created {
        writeln!(output, "{}", file.display())?;
    }
    Ok(())
}

/// Writes a certificate and a key for each of `nodes`, and a new authority if `directory` has none. Returns the paths
/// of the new files.
///
/// # Errors
/// As [`run`].
pub fn make(directory: &Path, nodes: &[String], days: u16) -> anyhow::Result<Vec<PathBuf>> {
    let nodes = nodes.iter().map(|node| named(directory, node)).collect::<anyhow::Result<Vec<_>>>()?;
    std::fs::create_dir_all(directory)
        .with_context(|| format!("cannot create the directory {}", directory.display()))?;

    let [certificate, key] = AUTHORITY.map(|name| directory.join(name));
    let mut created = Vec::new();
    let signing = if key.exists() {
        let text = std::fs::read_to_string(&key).with_context(|| format!("cannot read {}", key.display()))?;
        KeyPair::from_pem(&text).with_context(|| {
            format!(
                "{} has no valid PEM private key; restore this file from your own copy, or choose another --out to \
                 create a new certificate authority for all nodes",
                key.display()
            )
        })?
    } else {
        let signing = KeyPair::generate()?;
        write(&key, &signing.serialize_pem(), &mut created)?;
        write(&certificate, &authority()?.self_signed(&signing)?.pem(), &mut created)?;
        signing
    };

    // The same name and key make the same authority: its certificate need not be read.
    let issuer = Issuer::new(authority()?, signing);
    let roots = Arc::new(authorities(&certificate)?);

    for (hosts, files) in nodes {
        let names = hosts.iter().map(String::as_str).chain(LOOPBACK_NAMES).map(str::to_owned).collect::<Vec<_>>();
        let mut params = CertificateParams::new(names)?;
        set_validity(&mut params, days)?;
        params.distinguished_name.push(DnType::CommonName, hosts[0].as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate()?;
        let signed = params.signed_by(&key, &issuer)?;
        // The authority may be another's, who does not go by the name that this command gives.
        let explain = |error: anyhow::Error| {
            if let Some(rustls::Error::InvalidCertificate(rustls::CertificateError::BadSignature)) =
                error.downcast_ref()
            {
                return anyhow::anyhow!(
                    "ca-key.pem is not the private key of {}; restore the matching files, or choose another --out",
                    certificate.display()
                );
            }
            error.context(format!(
                "the certificate authority in {} was not created by `proffer certs init`; \
                 sign with the tool that created it, or choose another --out",
                certificate.display()
            ))
        };
        check_signed(&[signed.der().clone()], &roots, &ServerName::try_from("localhost")?).map_err(explain)?;

        write(&files[1], &key.serialize_pem(), &mut created)?;
        write(&files[0], &signed.pem(), &mut created)?;
    }
    Ok(created)
}

/// Returns a node's host names and the paths of its certificate and key. Fails if one of the files exists.
fn named(directory: &Path, node: &str) -> anyhow::Result<(Vec<String>, [PathBuf; 2])> {
    let hosts: Vec<String> = node.split(',').map(|host| host.trim().to_owned()).collect();
    for host in &hosts {
        let named = ServerName::try_from(host.strip_prefix("*.").unwrap_or(host));
        ensure!(named.is_ok(), "{host:?} is not a valid host name or IP address");
    }
    let files = ["", "-key"].map(|ending| directory.join(format!("{}{ending}.pem", hosts[0])));
    for file in &files {
        ensure!(!file.exists(), "{} already exists; move it away to create a new certificate", file.display());
    }
    Ok((hosts, files))
}

fn authority() -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::default();
    set_validity(&mut params, AUTHORITY_DAYS)?;
    params.distinguished_name.push(DnType::CommonName, "proffer cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Makes a certificate valid for `days` days. The period starts yesterday, to allow for clocks that are behind.
fn set_validity(params: &mut CertificateParams, days: u16) -> anyhow::Result<()> {
    let day = |days: i64| {
        let day = Timestamp::now().to_zoned_datetime(TimeZone::UTC).checked_add(days.days())?;
        anyhow::Ok(date_time_ymd(day.year().into(), day.month().unsigned_abs(), day.day().unsigned_abs()))
    };
    (params.not_before, params.not_after) = (day(-1)?, day(i64::from(days) + 1)?);
    Ok(())
}

/// Creates a file that only its owner may read, and adds it to `made`. Fails if the file exists.
fn write(file: &Path, text: &str, created: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut opened = opened.with_context(|| format!("cannot write {}", file.display()))?;
    opened.write_all(text.as_bytes())?;
    opened.sync_all()?;
    created.push(file.to_owned());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn nodes_get_files_of_their_own_and_nothing_is_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let make = |nodes: &[&str]| {
            let nodes: Vec<_> = nodes.iter().map(|node| (*node).to_owned()).collect();
            let created = make(directory.path(), &nodes, 30)?;
            anyhow::Ok(
                created.iter().map(|file| file.file_name().unwrap().to_string_lossy().into_owned()).collect::<Vec<_>>(),
            )
        };
        let first = make(&["node-1.internal,10.0.0.1", "10.0.0.2"]).unwrap();
        let nodes = ["node-1.internal-key.pem", "node-1.internal.pem", "10.0.0.2-key.pem", "10.0.0.2.pem"];
        assert_eq!(first, [&["ca-key.pem", "ca.pem"][..], &nodes].concat());
        let mode = std::fs::metadata(directory.path().join("ca-key.pem")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(make(&["node-3"]).unwrap(), ["node-3-key.pem", "node-3.pem"], "the authority stays");
        for bad in ["node-3", "", "../x", "ümlaut", "a,,b"] {
            assert!(make(&["fresh", bad]).is_err(), "{bad:?}");
            assert!(!directory.path().join("fresh.pem").exists(), "nothing is made where something is wrong");
        }
    }
}
