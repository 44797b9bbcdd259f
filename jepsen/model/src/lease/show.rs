//! Steps and states in words.

use std::fmt::{self, Display, Write};

use super::state::{Account, Life, OVER, Release, StaleAnswer, Standing, State};
use super::step::Step;

impl Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Life::First => "the first owner",
            Life::Next => "its next life",
            Life::Other => "another node",
        })
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Step::Run(Release::Previous) => write!(f, "the first owner runs the previous release"),
            Step::Run(Release::Current) => write!(f, "the first owner runs the current release"),
            Step::Hold => write!(f, "the first owner makes an answer and holds it"),
            Step::Tick => write!(f, "time goes by"),
            Step::Sleep => write!(f, "time goes by, and the first owner's machine sleeps"),
            Step::Send { beat } => write!(f, "the first owner sends heartbeat {}", name(beat)),
            Step::Confirm { beat, leader, .. } => {
                write!(
                    f,
                    "heartbeat {} has reached leader {}, who is sure to lead",
                    name(beat),
                    leader + 1
                )
            }
            Step::Grant { beat, leader } => {
                write!(f, "leader {} grants heartbeat {}", leader + 1, name(beat))
            }
            Step::Hear { beat } => write!(f, "the first owner hears of the grant of {}", name(beat)),
            Step::Condemn { leader, suspects } => {
                let early = if suspects { " early, as a suspect" } else { "" };
                write!(f, "leader {} gives the first owner up{early}", leader + 1)
            }
            Step::Propose { leader } => write!(f, "the expiry by leader {} comes into the log", leader + 1),
            Step::Expire => write!(f, "the expiry is decided"),
            Step::Forget { leader } => write!(f, "leader {} forgets the first owner", leader + 1),
            Step::Elect { has_expiry: false } => write!(f, "another leader is elected"),
            Step::Elect { has_expiry: true } => {
                write!(f, "another leader is elected, with the expiry in its log")
            }
            Step::Restart { .. } => write!(f, "a voter starts anew"),
            Step::Say => write!(f, "voters say when they last answered a leader"),
            Step::GiveBack => write!(f, "the first owner gives the channel back"),
            Step::Release => write!(f, "the release is decided"),
            Step::Regain => write!(f, "the first owner gets the channel again"),
            Step::End => write!(f, "the first owner's process ends"),
            Step::Register { proven: false } => write!(f, "the next life is registered"),
            Step::Register { proven: true } => {
                write!(
                    f,
                    "the next life is registered, and says that the first has ended"
                )
            }
            Step::RegisterLate => write!(f, "the registration of an earlier life is decided"),
            Step::TakeOver { by } => write!(f, "{by} gets the channel, and answers"),
        }
    }
}

fn name(beat: usize) -> &'static str {
    ["a", "b"][beat]
}

/// Whose the channel is; then what the first owner and each leader count.
pub fn state(state: &State) -> String {
    let mut text = match state.owner {
        Some(owner) => format!("owned by {owner}"),
        None => "free".to_owned(),
    };
    if state.over {
        text.push_str("; the first life is over");
    }
    text.push_str(match state.answer {
        StaleAnswer::None => "",
        StaleAnswer::Held => "; a stale answer is held",
        StaleAnswer::Sent => "; a stale answer was sent",
    });
    let _ = match state.lease {
        OVER => write!(text, "; no lease"),
        age => write!(text, "; the lease is {age} old"),
    };
    let _ = write!(text, "; voters have answered nobody for {:?}", state.voters);
    for (leader, Account { silence, standing }) in (0..=state.leader).zip(state.accounts) {
        let done = match standing {
            Standing::Granted => "",
            Standing::Condemned => ", and gives the first owner up",
            Standing::Forgotten => ", and has forgotten the first owner",
        };
        let _ = write!(
            text,
            "; leader {} has granted nothing for {silence}{done}",
            leader + 1
        );
    }
    text
}
