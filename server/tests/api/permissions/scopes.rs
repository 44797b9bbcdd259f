//! The scopes that must suffice for a row, and those that must not.

use millrace_api::access::{Group, Groups, Names, Operation, Right, Scope};

use super::table::{Reach, Row, Setup};

/// The prefix of the stream's name, which a token with an automatic prefix leaves out.
pub const PREFIX: &str = "tenant/";

/// A token to try.
#[derive(Debug, Clone)]
pub struct Grant {
    pub scope: Scope,
    pub auto_prefix: bool,
}

impl From<Scope> for Grant {
    fn from(scope: Scope) -> Self {
        let auto_prefix = false;
        Self { scope, auto_prefix }
    }
}

/// The ways to grant no more than a row needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Least {
    ExactNames,
    Prefixes,
    Groups,
    AutoPrefix,
}

fn names(scope: &mut Scope) -> [&mut Option<Names>; 3] {
    [&mut scope.basins, &mut scope.streams, &mut scope.access_tokens]
}

fn flag(groups: &mut Groups, operation: Operation) -> &mut bool {
    let rights = match operation.group() {
        Group::Account => &mut groups.account,
        Group::Basin => &mut groups.basin,
        Group::Stream => &mut groups.stream,
    };
    match operation.right() {
        Right::Read => &mut rights.read,
        Right::Write => &mut rights.write,
    }
}

fn shortened(name: &str) -> String {
    name[..name.len() - 1].to_owned()
}

fn with_auto_prefix(mut scope: Scope) -> Grant {
    scope.streams = Some(Names::Prefix(PREFIX.into()));
    let auto_prefix = true;
    Grant { scope, auto_prefix }
}

/// `used` has the names of the request's basin, stream and token.
pub fn least(row: &Row, way: Least, used: [&str; 3]) -> Grant {
    let mut scope = Scope::default();
    let mut operations = row.operations();
    if operations.is_empty() {
        // A token must allow something.
        operations.push(Operation::ListLocations);
    }
    match way {
        Least::Groups => operations
            .iter()
            .for_each(|it| *flag(&mut scope.op_groups, *it) = true),
        _ => scope.ops = operations,
    }
    for ((names, reach), name) in names(&mut scope).into_iter().zip(row.reach).zip(used) {
        *names = match (reach, way) {
            (Reach::Named, Least::Prefixes) => Some(Names::Prefix(shortened(name))),
            (Reach::Named, _) => Some(Names::Exact(name.into())),
            (Reach::All, _) | (Reach::AllOrNone, Least::Prefixes) => Some(Names::all()),
            (Reach::Any, Least::Prefixes) => Some(Names::Prefix("unrelated".into())),
            (Reach::Any | Reach::AllOrNone, _) => None,
        };
    }
    if matches!(row.setup, Setup::Source | Setup::Queue | Setup::Leased) {
        scope.streams = Some(Names::Prefix(used[1].into()));
    }
    match way {
        Least::AutoPrefix => with_auto_prefix(scope),
        _ => scope.into(),
    }
}

/// Everything but one operation.
pub fn without(operation: Operation) -> Grant {
    let others = Operation::ALL.iter().copied().filter(|it| *it != operation);
    Grant::from(Scope {
        ops: others.collect(),
        op_groups: Groups::default(),
        ..Scope::all()
    })
}

/// Everything but one group that the row needs, or one name.
pub fn too_narrow(row: &Row, used: [&str; 3]) -> Vec<Grant> {
    let mut grants = Vec::new();
    for operation in row.operations() {
        let mut scope = Scope::all();
        *flag(&mut scope.op_groups, operation) = false;
        grants.push(scope.into());
    }
    for (kind, (reach, name)) in row.reach.into_iter().zip(used).enumerate() {
        let exact = |name: &str| Some(Names::Exact(name.into()));
        let prefix = |name: &str| Some(Names::Prefix(name.into()));
        let narrow = match reach {
            Reach::Any => vec![],
            Reach::Named => vec![
                None,
                exact(""),
                exact(&shortened(name)),
                prefix(&format!("{name}x")),
            ],
            Reach::All => vec![None, exact(name), prefix(name)],
            Reach::AllOrNone => vec![exact(name), prefix(name)],
        };
        for narrow in narrow {
            let mut scope = Scope::all();
            *names(&mut scope)[kind] = narrow;
            grants.push(scope.into());
        }
    }
    if row.reach.contains(&Reach::All) || row.reach.contains(&Reach::AllOrNone) {
        grants.push(with_auto_prefix(Scope::all()));
    }
    grants
}
