//! The faults of a change set, and the one refusal that lists them.

use bincode::{Decode, Encode};

use crate::catalog::refusal::Refusal;
use crate::codec::decoded_size;
use crate::fields::fault::Fault;
use crate::limits::CHANGE_SET_FAULTS_MAX;

/// The size above which a failure counts as several faults, because an open transaction stores all in one record.
const FAULT_BYTES: usize = 2 << 10;

/// The refusal of one change, or of the state in which a set ends.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Failure {
    /// The place of the change in its set; `None` if no single change is at fault.
    pub change: Option<u32>,
    /// The reason. The pointers of a change with a body start from that body.
    pub refusal: Refusal,
    /// The words that name the change's subject.
    pub(super) subject: String,
    /// The field of the change that the refusal's pointers start from.
    pub(super) field: String,
}

/// The failures of a set. The list ends once it has [`CHANGE_SET_FAULTS_MAX`] faults.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Failures {
    /// The first failures.
    pub listed: Vec<Failure>,
    /// The number of further failures.
    pub unlisted: usize,
    faults: usize,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Failure { change: None, refusal, subject: String::new(), field: String::new() }
    }
}

impl From<Refusal> for Failures {
    fn from(refusal: Refusal) -> Self {
        Failures { listed: vec![refusal.into()], unlisted: 0, faults: 1 }
    }
}

impl Failure {
    /// Returns the refusal of a request that has the changes in its field `changes`.
    pub(super) fn in_request(self) -> Refusal {
        let Failure { change, refusal, subject, field } = self;
        let Some(place) = change else { return refusal };
        let locate = |mut faults: Vec<Fault>| {
            faults.iter_mut().for_each(|fault| fault.pointer = format!("/changes/{place}{field}{}", fault.pointer));
            faults
        };
        match refusal {
            Refusal::Invalid(faults) => Refusal::Invalid(locate(faults)),
            Refusal::Conflict { message, faults } => {
                Refusal::Conflict { message: format!("{subject}: {message}"), faults: locate(faults) }
            }
            Refusal::NotFound(what) => {
                Refusal::invalid(&format!("/changes/{place}/id"), format!("{what} does not exist"))
            }
            Refusal::Forbidden(reason) => Refusal::Forbidden(format!("{subject}: {reason}")),
            Refusal::RevisionMismatch { .. } | Refusal::Busy | Refusal::Stale => refusal,
        }
    }

    /// Returns the faults to list in another change's refusal. A conflict names its entity, which that refusal does not.
    fn into_faults(self) -> Vec<Fault> {
        let pointer = self.change.map(|place| format!("/changes/{place}")).unwrap_or_default();
        let refusal = self.in_request();
        match (&refusal, refusal.faults()) {
            (_, []) => vec![Fault { pointer, message: refusal.reason() }],
            (Refusal::Conflict { message, .. }, [fault]) if message.ends_with(&fault.message) => {
                vec![Fault { pointer: fault.pointer.clone(), message: message.clone() }]
            }
            (_, faults) => faults.to_vec(),
        }
    }
}

impl Failures {
    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(super) fn add(&mut self, failure: Failure) {
        if self.faults >= CHANGE_SET_FAULTS_MAX {
            self.unlisted += 1;
            return;
        }
        self.faults += failure.refusal.faults().len().max(decoded_size(&failure).div_ceil(FAULT_BYTES));
        self.listed.push(failure);
    }

    /// Returns one refusal with all faults. The first change decides its kind, because later faults often follow from it.
    ///
    /// Changes that the request has not sent were valid when they were stored, so their faults are conflicts.
    pub(super) fn into_refusal(mut self, are_sent: bool) -> Refusal {
        let places = self.listed.iter().map(|failure| failure.change.unwrap_or(u32::MAX));
        let (_, first) = places.zip(0..).min().expect("a failed run has a failure");
        let first = self.listed.remove(first);
        let subject = first.subject.clone();

        let mut refusal = match first.in_request() {
            Refusal::Invalid(faults) if !are_sent => {
                let reason = faults.first().map(Fault::to_string).unwrap_or_default();
                Refusal::Conflict { message: format!("{subject}: {reason}"), faults }
            }
            refusal => refusal,
        };

        if let Refusal::Invalid(faults) | Refusal::Conflict { faults, .. } = &mut refusal {
            for failure in self.listed {
                faults.extend(failure.into_faults());
            }
            if self.unlisted > 0 {
                let message = format!("{} more entities have errors; fix the listed ones to see them", self.unlisted);
                faults.push(Fault { pointer: String::new(), message });
            }
        }
        refusal
    }
}
