//! The JSON of `/v1/account`, which `millrace location` and the console use.

use millrace_api::name::{BasinName, LocationName};
use serde::{Deserialize, Serialize};

const NAMES_SHOWN: usize = 1000;

#[derive(Serialize, Deserialize)]
pub struct LocationRequest {
    #[serde(flatten)]
    pub action: LocationAction,
    /// Without it, an action that has effects only reports them.
    #[serde(default)]
    pub confirm: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum LocationAction {
    Add {
        location: LocationName,
        url: String,
        home_url: Option<String>,
        /// Allows `http://` for hosts other than this machine.
        #[serde(default)]
        plain: bool,
    },
    Join {
        code: String,
    },
    Remove {
        location: LocationName,
    },
    Leave,
    Promote,
}

#[derive(Default, Serialize, Deserialize)]
pub struct LocationResponse {
    pub applied: bool,
    pub effects: Vec<Effect>,
    /// What remains to be done.
    pub warnings: Vec<String>,
    /// The secret that `add` returns, and that `join` takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

impl LocationResponse {
    /// Decides whether an action with these effects goes ahead.
    pub(super) fn decide(effects: impl IntoIterator<Item = Effect>, confirm: bool) -> Self {
        let effects = Vec::from_iter(effects.into_iter().filter(|it| it.count > 0));
        Self {
            applied: confirm || effects.is_empty(),
            effects,
            ..Self::default()
        }
    }
}

/// A consequence that an operator must confirm.
#[derive(Serialize, Deserialize)]
pub struct Effect {
    pub kind: String,
    pub description: String,
    pub count: usize,
    /// Up to a thousand of the tokens, basins or locations, or all if the operator has to check each.
    pub names: Vec<String>,
}

impl Effect {
    pub(super) fn new(kind: &str, description: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            description: description.into(),
            count: 0,
            names: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, name: &str) {
        self.count += 1;
        if self.count <= NAMES_SHOWN {
            self.names.push(name.into());
        }
    }

    pub(super) fn add_without_limit(&mut self, name: &str) {
        self.count += 1;
        self.names.push(name.into());
    }

    pub(super) fn of(mut self, names: impl IntoIterator<Item = impl ToString>) -> Self {
        names.into_iter().for_each(|name| self.add(&name.to_string()));
        self
    }
}

#[derive(Serialize, Deserialize)]
pub struct AccountStatus {
    /// Of the cluster that answers.
    pub location: LocationName,
    /// Why it does not follow its account.
    pub problem: Option<String>,
    pub basin_domain: Option<String>,
    /// Empty if it has joined no other.
    pub locations: Vec<LocationStatus>,
}

#[derive(Serialize, Deserialize)]
pub struct LocationStatus {
    pub name: LocationName,
    pub url: String,
    /// `home`, `member` or `invited`.
    pub role: String,
    pub is_default: bool,
    /// `None` if it does not answer.
    pub revision: Option<u64>,
    pub problem: Option<String>,
    pub basins: Vec<BasinName>,
}
