//! The rules of the protocol, each of which can be left out.

use clap::ValueEnum;

/// A rule of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// The source is sealed before anybody reads what it holds; else it goes on meanwhile.
    SealedBeforeRead,
    /// The target takes in only what it still expects; else whatever comes.
    ReceivedWhenExpected,
    /// The source leaves once the target has everything; else as soon as that was sent.
    LeftWhenReceived,
    /// A sealed source opens again if its target does not know of the merge; else when that lasts.
    OpenedWhenUnknown,
    /// A merge that the source refuses is given up; else it goes on being asked for.
    RefusedIsGivenUp,
}

impl Rule {
    /// All of them.
    pub const ALL: [Rule; 5] = [
        Rule::SealedBeforeRead,
        Rule::ReceivedWhenExpected,
        Rule::LeftWhenReceived,
        Rule::OpenedWhenUnknown,
        Rule::RefusedIsGivenUp,
    ];
}
