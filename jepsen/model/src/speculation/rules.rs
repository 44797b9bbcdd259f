//! The rules of a speculative move.

use crate::rules::rules;

rules! {
    OnlyOpenedFrames => "only-opened-frames", "frames count only if their streamlet was opened",
        else "I4": "a takeover replays the frames of a withdrawn offer";
    OffersDiffer => "offers-differ", "each offer has a new streamlet ID",
        else "I4": "the frames and commands of a withdrawn offer count for the next one";
    TargetHoldsAnswers => "target-holds-answers", "the new owner answers nothing before the decision",
        else "I4": "it acknowledges a record, and the offer can still be withdrawn";
    UndecidedIsUnknown => "undecided-is-unknown", "a new owner that ends before it knows the decision reports an unknown outcome",
        else "P3": "it says \"not applied\", and the move was applied";
    TargetWaitsForVoid => "target-waits-for-void", "the new owner gives up only on the answer to WithdrawOffer",
        else "P3": "it times out and says \"not applied\", and the move is applied";
    WithdrawalNamesEpoch => "withdrawal-names-epoch", "WithdrawOffer is refused if the proposer's epoch is over",
        else "P3": "the move was applied, a successor has closed the streamlet, and the offer looks void";
    SourceWaitsForVoid => "source-waits-for-void", "the old owner numbers again only on the answer to WithdrawOffer",
        else "I4": "it times out and serves, and the move is applied";
    SourceIsSilent => "source-is-silent", "the old owner answers nothing once it has proposed CompleteMove",
        else "P2": "it answers a tail after the new owner has acknowledged more";
    CheckpointWaits => "checkpoint-waits", "the new owner's checkpoint passes no undecided frame",
        else "I4": "the chunk is deleted, and then the move is applied";
    CutNamesOffer => "cut-names-offer", "the new owner takes the streamlet ID from the cut",
        else "I4": "a late cut of an earlier offer starts it at an old tail";
    CutHasWriters => "cut-has-writers", "the cut carries the table of writers",
        else "P3": "an input is sent again during the move";
    MoveHasWriters => "move-has-writers", "CompleteMove carries the table of writers",
        else "P3": "an input is sent again to an owner that did not get the cut";
    MoveNamesOffer => "move-names-offer", "CompleteMove is refused unless its offer stands",
        else "I4": "it is applied after the withdrawal";
    MoveNamesSource => "move-names-source", "CompleteMove is refused if the old owner's epoch is over",
        else "I4": "it is applied while a successor serves the stream";
    MoveNamesTarget => "move-names-target", "CompleteMove is refused if the new owner's epoch is over",
        else "I4": "a successor that skipped the speculative frames writes the same numbers again";
    MoveWaitsForCommit => "move-waits-for-commit", "the move is completed only when segments end at the cut",
        else "I4": "records stay in chunks that the new owner does not read";
    CommitWaitsForChunks => "commit-waits-for-chunks", "an own flush is committed only when its records are durable in chunks",
        else "P3": "a takeover finds an input in a segment but not in its table of writers";
    OwnFlushKeepsCheckpoint => "own-flush-keeps-checkpoint", "an own flush does not advance the checkpoint",
        else "I4": "the chunk with another stream's record is deleted";
    OneFlushAtATime => "one-flush-at-a-time", "a channel has one flush under way at a time",
        else "I4": "two flushes draw one object name, and a segment points into the other's bytes";
}
