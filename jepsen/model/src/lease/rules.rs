//! Rules that the right to answer for a channel rests on.

use crate::rules::rules;

rules! {
    LeaseIsAsked => "lease-is-asked", "an owner answers while its lease runs, and not after",
        else "P2": "the first owner goes on when its lease has run out";
    FreshToAnswer => "fresh-to-answer", "an owner of the current release answers at once only while its lease is fresh",
        else "P2": "a suspect is expired while its lease is valid";
    FirstReadIsFresh => "first-read-is-fresh", "so does a new reader's first read; only followers do with a valid lease",
        else "P2": "a new reader reaches the former owner";
    HeldForLaterGrant => "held-for-later-grant", "a held answer waits for the grant of a heartbeat that was sent after it was made",
        else "P2": "a grant is on its way during a takeover";
    SuspectWaits => "suspect-waits", "a suspect is expired when its last grant is no longer fresh",
        else "P2": "a suspect lives, and has just been granted a lease";
    ShortWaitNeedsRelease => "short-wait-needs-release", "an owner of the previous release is never expired early",
        else "P2": "it answers for its whole lease";
    RunsFromSending => "runs-from-sending", "a lease runs from when the heartbeat was sent that asked for it",
        else "P2": "a grant that was long on its way is a lease all the same";
    SleepEndsLeases => "sleep-ends-leases", "a lease is over when time has passed that its clock did not count",
        else "P2": "a machine sleeps, and its lease has not run out when it wakes up";
    SleepEndsRequests => "sleep-ends-requests", "a grant that was asked for before such time has passed is no lease",
        else "P2": "a machine sleeps, and a grant that was on its way meanwhile is a lease when it wakes up";
    GrantIsConfirmed => "grant-is-confirmed", "a leader proves that it leads after the heartbeat has arrived",
        else "P2": "a former leader grants, and the new one expires";
    LogIsApplied => "log-is-applied", "a leader grants when it has applied what earlier ones left in the log",
        else "P2": "a new leader grants, and then decides the expiry that it found in its log";
    AliveInState => "alive-in-state", "a life that is over in the state is granted nothing",
        else "P2": "a leader has forgotten whom it expired, and grants";
    CondemnedIsFinal => "condemned-is-final", "a life is granted nothing from the proposal to expire it on",
        else "P2": "a heartbeat is granted between the judgement and the expiry";
    SeenAtOnce => "seen-at-once", "a leader looks at the state and at its account in one step, and grants in it",
        else "P2": "a leader sees that a life is not over, expires and forgets it, and then grants";
    ExpiryWaits => "expiry-waits", "a life is expired when its last grant has run out",
        else "P2": "the lease still runs";
    ClocksDiffer => "clocks-differ", "a leader waits for as much longer as clocks may differ",
        else "P2": "the lease still runs by a slower clock";
    NewLeaderWaits => "new-leader-waits", "a new leader expires nobody before the leases of earlier ones have run out",
        else "P2": "a lease from an earlier leader still runs";
    LastAnswerCounts => "last-answer-counts", "it counts these from when a voter of its majority last answered an earlier leader",
        else "P2": "one voter has answered nobody for long, but another a moment ago";
    AskedAfterwards => "asked-afterwards", "a voter says when that was after it has begun to follow the new leader",
        else "P2": "the voter answers the earlier leader once more before it follows the new one";
    UnknownIsNow => "unknown-is-now", "a voter that cannot say when that was has answered until now",
        else "P2": "a voter has started anew, and knows nothing of the lease that it answered for";
    ExpiryNamesItsLeader => "expiry-names-its-leader", "an expiry counts when the leader who judged it has written it into the log",
        else "P2": "a former leader's expiry is passed on to one who has granted since";
    ExpiryNamesTheLife => "expiry-names-the-life", "an expiry leaves what a later life of the node owns",
        else "P2": "the next life of the node owns the channel when the expiry of the first is decided";
    ReleaseStops => "release-stops", "an owner that gives a channel back has stopped for good",
        else "P2": "the first owner goes on after it gave the channel back";
    ReleaseNamesTheEpoch => "release-names-the-epoch", "a release leaves a later epoch of the same owner",
        else "P2": "the first owner got the channel again before its release was decided";
    EndIsProven => "end-is-proven", "a new life frees what the one before it owned when that has ended for certain",
        else "P2": "the first owner's process still runs when the next life of its node is registered";
    LivesInOrder => "lives-in-order", "a registration that comes after that of a later life changes nothing",
        else "P2": "a process that died before the first owner began is registered now, and frees what was its node's";
    OwnerStays => "owner-stays", "a channel that has an owner is given to nobody else",
        else "P2": "the channel is given away while it has an owner";
}
