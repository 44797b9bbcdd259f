//! Rules that the metadata log in a bucket rests on.

use crate::rules::rules;

rules! {
    StoredBeforeApplied => "stored-before-applied", "a command is applied and answered only after its object is stored",
        else "P1": "the process is killed before the create lands";
    OneCreateAtATime => "one-create-at-a-time", "the next slot is written only after the previous create is resolved",
        else "P1": "a command is acknowledged behind a gap";
    SameBytes => "same-bytes", "a create in doubt is retried with the same bytes",
        else "P1": "the retry carries one more command, but the first attempt had landed";
    ExistsIsCompared => "exists-is-compared", "a slot that is taken counts as written only if it holds the same bytes",
        else "P1": "an owner mistakes its successor's takeover for its own entry";
    TakeoversStay => "takeovers-stay", "clean-up never deletes a takeover",
        else "P2": "a suspended owner wakes up and finds its next slot free";
    StatesAreListed => "states-are-listed", "after its takeover a process lists the states, and begins again if there is a later one",
        else "P2": "a slow starter takes over in a slot that clean-up has emptied";
    AnyLaterState => "any-later-state", "any state later than the loaded one counts, even one before the takeover",
        else "P2": "a starter has read a stray takeover in place of a deleted entry";
    ManifestLast => "manifest-last", "the manifest of a state is written after its parts",
        else "P5": "the newest state cannot be loaded";
    StateBeforeCleanUp => "state-before-clean-up", "clean-up begins after the manifest is stored",
        else "P1": "entries are deleted that no state contains";
    ReadsNeedLease => "reads-need-lease", "reads are answered only under the lease",
        else "P2": "an idle owner never notices its successor";
    SuccessorWaits => "successor-waits", "a successor waits out the lease, unless the previous object says \"stopped\"",
        else "P2": "the previous owner's lease still runs";
    StoppedAfterWait => "stopped-after-wait", "a process writes \"stopped\" only after its own wait",
        else "P2": "a third process begins under the first one's lease";
    StopEndsLease => "stop-ends-lease", "a process gives up its lease for good before it writes \"stopped\"",
        else "P2": "the successor does not wait, and the lease still runs";
    LeaseFromFirstAttempt => "lease-from-first-attempt", "a create grants a lease from the sending of its first attempt",
        else "P2": "a retry succeeds in a slot that the successor has cleaned up";
    LeaseFromSending => "lease-from-sending", "a probe grants a lease from its sending",
        else "P2": "the answer arrives after the successor's wait";
    ProbeBothSlots => "probe-both-slots", "while a create is under way, a probe also asks for the slot after it",
        else "P2": "the create has landed, and the successor has cleaned it up";
}
