//! The audit trail as it is read, exported and verified (docs/adr/0031).

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use hmac::{Hmac, KeyInit, Mac};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::tables::trail::Action;
use proffer_engine::catalog::{EntityKind, TrailEntry};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::record;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use sha2::Sha256;

use crate::limits::JSON_DEPTH_MAX;
use crate::wire::value;

/// Domain separator for deriving the audit signing key from the cluster's secret.
const SIGNING_CONTEXT: &[u8] = b"proffer audit trail v1";

record! {
    /// One change in the audit trail.
    pub struct AuditEntry {
        /// The entry's sequence number, counted from 1 without gaps.
        pub number: u64 => "number",
        /// The catalog revision that the change created.
        pub revision: u64 => "revision",
        /// Time of the change.
        pub at: WrittenTime => "at",
        /// The author: an API key's name, `jwt:` followed by a token's subject, or a part of the system.
        pub actor: String => "actor",
        /// The id of the author's API key.
        pub key_id: Option<String> => "keyId" = None,
        /// The kind of change, such as a creation or an update.
        pub action: Action => "action",
        /// The kind of the changed entity, as it appears in paths.
        pub kind: String => "kind",
        /// The id of the changed entity.
        pub id: String => "id",
        /// Other entities that the same change affected, as `kind/id`.
        pub also: Vec<String> => "also" = Vec::new(),
        /// The previous values of the changed fields.
        pub before: Value => "before" = Value::Null,
        /// The new values of the changed fields.
        pub after: Value => "after" = Value::Null,
        /// The hash of the previous entry; zeros for the first entry.
        pub previous: Hex<32> => "previous",
        /// The SHA-256 hash of this entry, including `previous`.
        pub hash: Hex<32> => "hash",
    }
}

record! {
    /// The signed hash of the newest audit entry. Keep it to verify later that no earlier entry was changed.
    pub struct SignedHead {
        /// The tenant that owns the audit trail.
        pub tenant: String => "tenant",
        /// The sequence number of the newest audit entry; 0 if the trail is empty.
        pub number: u64 => "number",
        /// The hash of the last entry.
        pub hash: Hex<32> => "hash",
        /// The time at which the cluster signed the hash.
        pub at: WrittenTime => "at",
        /// The cluster's Ed25519 public key, which verifies `signature`.
        pub public_key: Hex<32> => "publicKey",
        /// The cluster's signature of `tenant`, `number`, `hash` and `at`, each on its own line.
        pub signature: Hex<64> => "signature",
    }
}

record! {
    /// A page of the audit trail.
    pub struct AuditPage {
        /// The page's entries, oldest first.
        pub items: Vec<AuditEntry> => "items",
        /// Cursor of the next page; null on the last page.
        pub next_cursor: Option<String> => "nextCursor" = None,
    }
}

/// Bytes, written in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Hex<const N: usize>(pub [u8; N]);

impl<const N: usize> std::fmt::Display for Hex<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl<const N: usize> Field for Hex<N> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let text = value.as_text().filter(|text| text.len() == 2 * N && text.is_ascii());
        let byte = |text: &str, place: usize| u8::from_str_radix(&text[2 * place..2 * place + 2], 16).ok();
        let bytes = text.and_then(|text| (0..N).map(|place| byte(text, place)).collect::<Option<Vec<_>>>());
        let read = bytes.and_then(|bytes| bytes.try_into().ok()).map(Hex);
        if read.is_none() {
            faults.add(format!("must be {N} bytes in hexadecimal"));
        }
        read
    }

    fn write(&self) -> Value {
        Value::text(self.to_string())
    }

    fn shape() -> Shape {
        Shape::matching("^([0-9a-f]{2})+$")
    }
}

/// An instant, written as ISO 8601 with milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct WrittenTime(pub Timestamp);

impl Field for WrittenTime {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let read = value.as_text().and_then(|text| text.parse::<jiff::Timestamp>().ok());
        if read.is_none() {
            faults.add("must be an ISO 8601 date-time with an offset, such as 2027-01-31T09:00:00Z");
        }
        read.map(|at| WrittenTime(Timestamp(at.as_millisecond())))
    }

    fn write(&self) -> Value {
        Value::text(iso(self.0))
    }

    fn shape() -> Shape {
        Shape::matching(r"^\d{4}-\d{2}-\d{2}T\d{2}:\d{2}:\d{2}")
    }
}

impl From<&TrailEntry> for AuditEntry {
    fn from(entry: &TrailEntry) -> Self {
        AuditEntry {
            number: entry.number,
            revision: entry.revision.0,
            at: WrittenTime(entry.at),
            actor: entry.actor.clone(),
            key_id: entry.key.clone(),
            action: entry.action,
            kind: entry.kind.clone(),
            id: entry.id.clone(),
            also: entry.also.iter().map(|(kind, id)| format!("{}/{id}", kind.as_str())).collect(),
            before: entry.before.clone(),
            after: entry.after.clone(),
            previous: Hex(entry.previous),
            hash: Hex(entry.hash()),
        }
    }
}

impl AuditEntry {
    /// Converts the exported entry back to its stored form; `None` if an item of `also` is malformed.
    fn sealed(self) -> Option<TrailEntry> {
        let also = self.also.iter().map(|changed| {
            let (kind, id) = changed.split_once('/')?;
            Some((EntityKind::parse(kind)?, id.to_owned()))
        });
        Some(TrailEntry {
            number: self.number,
            revision: Revision(self.revision),
            at: self.at.0,
            actor: self.actor,
            key: self.key_id,
            action: self.action,
            kind: self.kind,
            id: self.id,
            also: also.collect::<Option<_>>()?,
            before: self.before,
            after: self.after,
            previous: self.previous.0,
        })
    }
}

/// The range of consecutive audit entries that passed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The number of the first verified entry.
    pub first: u64,
    /// The number of the last verified entry.
    pub last: u64,
    /// The hash of the last verified entry.
    pub hash: Hex<32>,
}

/// Verifies an exported audit trail, one entry per line: no entry is altered, and none is missing in between.
///
/// # Errors
/// The number of the first bad line, counted from 1, and the reason.
pub fn verify<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Result<Option<Verified>, (usize, String)> {
    let mut verified: Option<Verified> = None;
    for (line, number) in lines.zip(1..) {
        let wrong = |why: &str| (number, why.to_owned());
        // An entity is one level deeper here than where it was read.
        let value = value::read_nested(line, JSON_DEPTH_MAX + 1)
            .map_err(|_| wrong("the line is not valid JSON; export the audit trail again"))?;
        let mut faults = Faults::new();
        let entry = AuditEntry::read(&value, &mut faults)
            .ok_or_else(|| wrong("the line is not an audit entry; export the audit trail again"))?;

        let hash = entry.hash;
        let previous = entry.previous;
        let sealed =
            entry.sealed().ok_or_else(|| wrong("the line is not an audit entry; export the audit trail again"))?;
        // Also a field that was put in says something that nobody sealed.
        if sealed.hash() != hash.0 || AuditEntry::from(&sealed).write() != value {
            return Err(wrong(
                "the entry does not match its hash, so it was altered; compare the file with a new export",
            ));
        }

        if let Some(before) = verified
            && (before.last + 1 != sealed.number || before.hash != previous)
        {
            return Err(wrong(
                "the entry does not follow the previous one, so entries were removed or inserted; compare the file \
                 with a new export",
            ));
        }

        verified = Some(Verified { first: verified.map_or(sealed.number, |v| v.first), last: sealed.number, hash });
    }
    Ok(verified)
}

/// Signs the heads of audit trails. Every node of a cluster has the same key.
pub struct HeadSigner(SigningKey);

impl HeadSigner {
    /// Derives the signer from the cluster's secret.
    pub fn of_cluster(secret: &[u8; 16]) -> Self {
        let mac = <Hmac<Sha256> as KeyInit>::new_from_slice(secret).expect("HMAC takes keys of any length");
        HeadSigner(SigningKey::from_bytes(&mac.chain_update(SIGNING_CONTEXT).finalize().into_bytes().into()))
    }

    /// Returns the signed head of a tenant's audit trail, with `at` as the time of signing.
    pub fn sign(&self, tenant: &TenantId, (number, hash): (u64, [u8; 32]), at: Timestamp) -> SignedHead {
        let public_key = Hex(self.0.verifying_key().to_bytes());
        let hash = Hex(hash);
        let at = WrittenTime(at);
        let mut head = SignedHead { tenant: tenant.to_string(), number, hash, at, public_key, signature: Hex([0; 64]) };
        head.signature = Hex(self.0.sign(head.signed().as_bytes()).to_bytes());
        head
    }
}

impl SignedHead {
    fn signed(&self) -> String {
        let SignedHead { tenant, number, hash, at, .. } = self;
        format!("{tenant}\n{number}\n{hash}\n{}\n", iso(at.0))
    }

    /// Returns true if the signature is valid for the head's own public key.
    pub fn is_genuine(&self) -> bool {
        let signature = Signature::from_bytes(&self.signature.0);
        let key = VerifyingKey::from_bytes(&self.public_key.0);
        key.is_ok_and(|key| key.verify_strict(self.signed().as_bytes(), &signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::value::Json;

    fn lines() -> Vec<Vec<u8>> {
        let mut previous = [0; 32];
        let mut lines = Vec::new();
        for number in 1..=4 {
            let entry = TrailEntry {
                number,
                revision: Revision(7 + number),
                at: Timestamp(1_780_000_000_123),
                actor: "ann".to_owned(),
                key: Some("k1".to_owned()),
                action: Action::Update,
                kind: "offers".to_owned(),
                id: "o1".to_owned(),
                also: vec![(EntityKind::Creative, "c1".to_owned())],
                before: Value::map([("margin", Value::Number(0.1))]),
                after: Value::map([("margin", Value::Number(0.25))]),
                previous,
            };
            previous = entry.hash();
            lines.push(serde_json::to_vec(&Json(&AuditEntry::from(&entry).write())).unwrap());
        }
        lines
    }

    fn check(lines: &[Vec<u8>]) -> Result<Option<(u64, u64)>, usize> {
        let verified = verify(lines.iter().map(Vec::as_slice));
        verified.map(|part| part.map(|part| (part.first, part.last))).map_err(|(line, _)| line)
    }

    #[test]
    fn an_export_is_what_was_sealed_or_the_line_is_told_at_which_it_is_not() {
        let whole = lines();
        assert_eq!(check(&whole), Ok(Some((1, 4))));
        assert_eq!(check(&whole[2..]), Ok(Some((3, 4))), "older ones may lie in another file");
        assert_eq!(check(&[]), Ok(None));
        assert_eq!(check(&[whole[0].clone(), whole[2].clone()]), Err(2));
        for (from, to) in [("0.25", "0.26"), ("ann", "bob"), ("\"o1\"", "\"o2\""), (".123Z", ".124Z"), ("c1", "c2")] {
            let mut changed = whole.clone();
            let text = String::from_utf8(changed[1].clone()).unwrap();
            assert!(text.contains(from), "{text}");
            changed[1] = text.replace(from, to).into_bytes();
            assert_eq!(check(&changed), Err(2), "{from}");
        }
        let mut more = whole.clone();
        more[2] = String::from_utf8(more[2].clone()).unwrap().replacen('{', r#"{"approvedBy":"eve","#, 1).into_bytes();
        assert_eq!(check(&more), Err(3), "a member more");
        let mut cut = whole;
        cut[3].truncate(40);
        assert_eq!(check(&cut), Err(4));
    }

    #[test]
    fn a_head_is_genuine_as_it_was_signed_only() {
        let signer = HeadSigner::of_cluster(&[7; 16]);
        let head = signer.sign(&TenantId::new("acme"), (3, [9; 32]), Timestamp(1_780_000_000_000));
        assert!(head.is_genuine());
        assert_eq!(SignedHead::read(&head.write(), &mut Faults::new()).as_ref(), Some(&head));
        let other = HeadSigner::of_cluster(&[8; 16]).sign(&TenantId::new("acme"), (3, [9; 32]), Timestamp(5));
        for changed in [
            SignedHead { number: 4, ..head.clone() },
            SignedHead { tenant: "other".to_owned(), ..head.clone() },
            SignedHead { hash: Hex([8; 32]), ..head.clone() },
            SignedHead { public_key: other.public_key, ..head.clone() },
        ] {
            assert!(!changed.is_genuine(), "{changed:?}");
        }
    }
}
