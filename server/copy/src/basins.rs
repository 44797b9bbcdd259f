//! Basins: finding them at the source, creating them at the target, and holding them until the cut-over.

use std::sync::Arc;

use millrace_api::config::Cipher;
use millrace_api::error::ErrorCode;
use millrace_api::json::{BasinConfig, BasinImport, CreateBasinRequest, EnsureBasinRequest, Rfc3339};
use millrace_api::name::BasinName;
use millrace_http_client::{Error, Result, if_found};
use reqwest::Method;

use crate::copier::Copier;
use crate::decide::{self, Found, Origin};
use crate::listing::Listing;
use crate::retention;

/// A basin of the source.
pub struct Basin {
    pub name: BasinName,
    pub created_at: Rfc3339,
    pub config: BasinConfig,
}

/// The selected basins of the source.
pub async fn of_source(copier: &Copier) -> Result<Vec<Arc<Basin>>> {
    let mut basins = Vec::new();
    for info in copier.retry(|| copier.source.basins()).await? {
        if !copier.selection.has_basin(&info.name) {
            continue;
        }
        match copier.retry(|| copier.source.basin_config(&info.name)).await {
            Err(error) if error.is_deleted_at_source() => {}
            config => basins.push(Arc::new(Basin {
                name: info.name.clone(),
                created_at: info.created_at,
                config: config?,
            })),
        }
    }
    Ok(basins)
}

/// The cipher that a stream gets if it is created in the target's basin through S2's API.
pub async fn target_cipher(copier: &Copier, basin: &Basin) -> Result<Option<Cipher>> {
    let existing = if_found(copier.target.basin_config(&basin.name).await)?;
    Ok(existing.as_ref().unwrap_or(&basin.config).stream_cipher)
}

/// Creates the basin at the target, and keeps clients from creating streams in it: they would take the names of streams
/// that the copy has not reached. A basin that was cut over before is left to its clients.
pub async fn prepare(copier: &Copier, basin: &Basin) -> Result<()> {
    let (target, name) = (&copier.target, &basin.name);
    let is_in_use = copier.in_use.lock().contains(name);
    if if_found(target.basin_config(name).await)?.is_none() {
        let mut config = basin.config.clone();
        config.create_stream_on_append &= is_in_use;
        config.create_stream_on_read &= is_in_use;
        let body = CreateBasinRequest {
            basin: name.clone(),
            config: Some(config),
            location: None,
        };
        match target.account(Method::POST, "basins").json(&body).fetch().await {
            Err(error) if !error.has_code(ErrorCode::ResourceAlreadyExists) => return Err(error),
            _ => {}
        }
    }
    if !copier.imports || is_in_use {
        return Ok(());
    }
    // Read first: if a cut-over completes during the listing, the revision is stale and nothing changes.
    let state = hold(copier, name).await?;
    if !state.importing && !was_cut_over(copier, name, state).await? {
        set_hold(copier, name, state, true).await?;
    }
    Ok(())
}

/// Whether the target lacks one of the source's streams, or has a copy of one. If not, both may be the same service.
pub async fn differs(copier: &Copier, basin: &Basin) -> Result<bool> {
    let mut listing = Listing::of_both(copier, &basin.name);
    while let Some(pair) = listing.next_pair().await? {
        let origin = pair.source.map(|stream| Origin {
            basin: basin.created_at,
            stream: stream.created_at,
        });
        let found = origin.map(|origin| decide::find(origin, pair.target.as_ref()));
        if !matches!(found, None | Some(Found::Foreign(_) | Found::OtherSource)) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn was_cut_over(copier: &Copier, basin: &BasinName, state: BasinImport) -> Result<bool> {
    let (mut has_source_streams, mut has_client_streams) = (false, false);
    let mut listing = Listing::of_both(copier, basin);
    while let Some(pair) = listing.next_pair().await? {
        has_source_streams |= pair
            .source
            .is_some_and(|it| it.watch.is_none() && it.queue.is_none())
            && copier.selection.has_stream(basin, &pair.name);
        match pair
            .target
            .filter(|stream| !stream.deleting)
            .map(|stream| stream.import)
        {
            Some(Some(import)) if import.ended_at.is_some() => return Ok(true),
            Some(None) => has_client_streams = true,
            _ => {}
        }
    }
    // The cut-over of an empty basin leaves no ended import.
    Ok(state.revision > 0 && has_client_streams && !has_source_streams)
}

/// Gives the target's basin the source's configuration, as far as that is safe, unless an earlier cut-over has released it.
pub async fn configure(copier: &Copier, basin: &Basin) -> Result<()> {
    let is_in_use = copier.in_use.lock().contains(&basin.name);
    if is_in_use || (copier.imports && !hold(copier, &basin.name).await?.importing) {
        return Ok(());
    }
    let before = if_found(copier.target.basin_config(&basin.name).await)?;
    let mut config = basin.config.clone();
    if let Some(before) = &before {
        config.stream_cipher = config.stream_cipher.or(before.stream_cipher);
        retention::keep_longer(&mut config, before);
    }
    let body = EnsureBasinRequest {
        config: Some(config.clone()),
        location: None,
    };
    let request = copier
        .target
        .account(Method::PUT, &format!("basins/{}", basin.name));
    request.json(&body).fetch().await?;
    if let Some(before) = before {
        retention::note_basin(copier, basin, &before, &config);
    }
    Ok(())
}

/// Lets clients create streams in the basin.
pub async fn release(copier: &Copier, basin: &BasinName) -> Result<()> {
    if !copier.imports || copier.in_use.lock().contains(basin) {
        return Ok(());
    }
    let state = hold(copier, basin).await?;
    if state.importing {
        set_hold(copier, basin, state, false).await?;
    }
    Ok(())
}

pub async fn hold(copier: &Copier, basin: &BasinName) -> Result<BasinImport> {
    let path = format!("basins/{basin}/import");
    copier.target.account(Method::GET, &path).call().await
}

async fn set_hold(copier: &Copier, basin: &BasinName, seen: BasinImport, importing: bool) -> Result<()> {
    let request = copier
        .target
        .account(Method::PUT, &format!("basins/{basin}/import"));
    let request = request.json(&BasinImport { importing, ..seen });
    if request.call::<BasinImport>().await?.importing != importing {
        return Err(Error::Temporary(format!(
            "another copy is changing basin {basin} at the target"
        )));
    }
    Ok(())
}
