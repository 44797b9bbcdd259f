//! Rules that the retirement of a channel rests on.

use crate::rules::rules;

rules! {
    RetiresEmpty => "retires-empty", "a retirement is refused while a streamlet is open on the channel",
        else "I4": "a stream arrives after the owner saw none, and its record is behind the checkpoint";
    RefusalIsFinal => "refusal-is-final", "a move that was asked for is not refused because its target is closing",
        else "I4": "the sender goes on, the target is reopened, and a late copy of the move applies";
    CountersStay => "counters-stay", "a retired channel keeps its epoch and counters",
        else "I4": "an epoch begins twice, so a late move applies; new objects also take the names of live ones";
    SealsStay => "seals-stay", "the sweep leaves the seals of a retired channel",
        else "I4": "a suspended owner creates its next slot and acknowledges";
    EpochIsPassed => "epoch-is-passed", "a retirement moves the channel's epoch past its last owner's",
        else "I9": "an object that the last owner never committed cannot be proved an orphan";
    LastStaysOpen => "last-stays-open", "the last open channel does not close",
        else "P4": "no channel can take a stream";
    HeirsFollow => "heirs-follow", "the heir of a retired channel is one of the channels that are open now",
        else "I9": "the heir retires too, and nobody compacts what it inherited";
    ReopenFirst => "reopen-first", "a retired channel is reopened before any is created",
        else "I10": "rows grow with each peak of load";
}
