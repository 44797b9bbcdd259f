//! Basins: creation, new settings, the mark of deletion.

use millrace_api::config::{BasinConfig, Patch, StorageClass, StreamConfig};
use millrace_api::name::{BasinName, ClassName};

use super::{Outcome, quotas};
use crate::command::{
    BasinProvisioned, CreateBasin, CreateMode, DeleteBasin, Outcome as Did, ReconfigureBasin, Response,
};
use crate::record::{BasinRecord, DeletingBasin};
use crate::refused::Refused;
use crate::state::table::{BasinIds, Basins, DeletingBasins, ReadTable};
use crate::state::txn::Txn;
use crate::version::Feature;

/// Bytes of a location's name.
const LOCATION_LEN_MAX: usize = 64;

pub fn create(txn: &mut Txn<'_>, c: &CreateBasin) -> Outcome<Response> {
    must_be_valid(&c.config)?;
    if c.location
        .as_ref()
        .is_some_and(|location| location.len() > LOCATION_LEN_MAX)
    {
        return Err(Refused::Invalid(format!("a location has at most {LOCATION_LEN_MAX} bytes")).into());
    }
    match txn.row::<Basins>(&c.name)? {
        Some(basin) if basin.deleted_at_ms.is_some() => {
            Err(Refused::BasinDeletionPending(c.name.clone()).into())
        }
        Some(basin) => existing(txn, c, basin),
        None => new(txn, c),
    }
}

fn new(txn: &mut Txn<'_>, c: &CreateBasin) -> Outcome<Response> {
    if txn.row::<BasinIds>(&c.id)?.is_some() {
        return Err(Refused::IdTaken.into());
    }
    super::directory::must_be_reserved(txn, &c.name)?;
    let request_key = match c.mode {
        CreateMode::CreateOnly { request_key } => request_key,
        CreateMode::Ensure | CreateMode::Auto => None,
    };
    let basin = BasinRecord {
        name: c.name.clone(),
        id: c.id,
        config: c.config,
        class_name: c.class_name.clone(),
        location: c.location.clone(),
        created_at_ms: c.now_ms,
        deleted_at_ms: None,
        request_key,
        import_revision: 0,
    };
    txn.write::<Basins>(&c.name, &basin);
    txn.write::<BasinIds>(&c.id, &c.name);
    answer(Did::Created, basin)
}

fn existing(txn: &mut Txn<'_>, c: &CreateBasin, mut basin: BasinRecord) -> Outcome<Response> {
    match c.mode {
        // The id is random, so this is the same command, proposed again because its outcome was unknown.
        _ if basin.id == c.id => answer(Did::Created, basin),
        CreateMode::CreateOnly { request_key } => {
            if request_key.is_some() && basin.request_key == request_key {
                answer(Did::Noop, basin)
            } else {
                Err(Refused::BasinExists(c.name.clone()).into())
            }
        }
        CreateMode::Ensure => {
            if c.location.is_some() && c.location != basin.location {
                return Err(Refused::Invalid("the location of a basin cannot be changed".into()).into());
            }
            let config = if txn.version()?.has(Feature::KeptBasinSettings) {
                basin.ensured_config(c.config)
            } else {
                c.config
            };
            if basin.class_name == c.class_name && is_as_asked(txn, &basin.config, &config)? {
                return answer(Did::Noop, basin);
            }
            basin.config = config;
            basin.class_name = c.class_name.clone();
            txn.write::<Basins>(&c.name, &basin);
            answer(Did::Updated, basin)
        }
        CreateMode::Auto => Err(Refused::Invalid("a basin is never created by the way".into()).into()),
    }
}

pub fn reconfigure(txn: &mut Txn<'_>, c: &ReconfigureBasin) -> Outcome<Response> {
    let mut basin = active(txn, &c.name)?;
    let config = c.change.apply(&basin.config);
    must_be_valid(&config)?;
    let class = match c.change.default_stream_config {
        Patch::Keep => Patch::Keep,
        Patch::Clear => Patch::Clear,
        Patch::Set(change) => change.storage_class,
    };
    let class_name = name_after(class, basin.class_name.as_ref(), c.class_name.as_ref());
    if config == basin.config && class_name == basin.class_name {
        return answer(Did::Noop, basin);
    }
    basin.config = config;
    basin.class_name = class_name;
    txn.write::<Basins>(&c.name, &basin);
    answer(Did::Updated, basin)
}

pub fn delete(txn: &mut Txn<'_>, c: &DeleteBasin) -> Outcome<Response> {
    let mut basin = find(txn, &c.name)?;
    if c.id.is_some_and(|meant| meant != basin.id) {
        return Err(Refused::BasinNotFound(c.name.clone()).into());
    }
    if basin.deleted_at_ms.is_some() {
        return answer(Did::Noop, basin);
    }
    basin.deleted_at_ms = Some(c.now_ms);
    txn.write::<Basins>(&c.name, &basin);
    txn.write::<DeletingBasins>(&basin.id, &DeletingBasin::default());
    quotas::basin_deleted(txn, basin.id)?;
    answer(Did::Updated, basin)
}

pub fn find(txn: &Txn<'_>, name: &BasinName) -> Outcome<BasinRecord> {
    Ok(txn
        .row::<Basins>(name)?
        .ok_or_else(|| Refused::BasinNotFound(name.clone()))?)
}

/// The basin, if it is not being deleted.
pub fn active(txn: &Txn<'_>, name: &BasinName) -> Outcome<BasinRecord> {
    let basin = find(txn, name)?;
    match basin.deleted_at_ms {
        None => Ok(basin),
        Some(_) => Err(Refused::BasinDeletionPending(name.clone()).into()),
    }
}

/// The name of a storage class after a change of the class: it goes together with the class that it stood for.
pub fn name_after(
    class: Patch<StorageClass>,
    is: Option<&ClassName>,
    asked: Option<&ClassName>,
) -> Option<ClassName> {
    match class {
        Patch::Keep => is.cloned(),
        Patch::Clear | Patch::Set(_) => asked.cloned(),
    }
}

fn must_be_valid(config: &BasinConfig) -> Outcome<()> {
    let valid = config.default_stream_config.validate();
    Ok(valid.map_err(|error| Refused::Invalid(error.to_string()))?)
}

/// Whether a basin need not change to have the configuration that is asked for. Version 1 of the cluster took "not
/// chosen" for "chosen as the default": whoever chose a default did not find it there.
fn is_as_asked(txn: &Txn<'_>, is: &BasinConfig, asked: &BasinConfig) -> Outcome<bool> {
    Ok(if txn.version()?.has(Feature::ExplicitDefaults) {
        is == asked
    } else {
        effective(is) == effective(asked)
    })
}

/// The configuration with every default filled in.
fn effective(config: &BasinConfig) -> BasinConfig {
    let resolved = config.default_stream_config.resolve(&StreamConfig::default());
    BasinConfig {
        default_stream_config: resolved.into(),
        ..*config
    }
}

fn answer(outcome: Did, basin: BasinRecord) -> Outcome<Response> {
    Ok(Response::Basin(BasinProvisioned { outcome, basin }))
}
