//! `quorate backup restore`.

use std::collections::BTreeMap;

use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{confirm, needs_confirmation};
use quorate_cli_io::progress::Counter;
use quorate_cluster::backup_repository::{BackupHead, BackupStorage};
use quorate_primitives::key::NamespaceId;
use quorate_runtime::clock::wall_ms;
use quorate_state::command::Content;
use serde_json::json;
use tokio::time::Instant;

use super::RestoreArgs;
use super::census::Census;
use super::exact::{ExactRestore, KeyIndex, describe, is_lock};
use super::namespaces::{create_namespaces, namespace_names, saved_settings};
use super::selection::BackupSelection;
use super::stored::{OpenBackup, check, each_key, library_code, open};
use crate::bulk_writer::KeySender;
use crate::capacity::Demand;
use crate::functions::load_library;
use crate::print_result;
use crate::target_reader::ImportTarget;
use crate::versions::raise_above_backup;

pub(super) async fn restore(
    mut session: ApiSession,
    storage: &BackupStorage,
    selection: BackupSelection,
    options: &RestoreArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    let format = session.output.format;
    let only = options.ns.as_deref();
    let prompts = options.exact && !options.dry_run && needs_confirmation(options.yes)?;
    let OpenBackup { name, head, keys } = open(storage, selection, Some(&session)).await?;
    let names = namespace_names(&head, only)?;

    let mut total = 0;
    let mut census = Census::default();
    let mut index = KeyIndex::default();
    let mut demand = Demand::default();
    let mut string_bytes_max = 0;
    let expired_ms = if options.keep_ttl { head.taken_ms } else { wall_ms() };

    // Verify the entire backup first, so that a corrupt one changes nothing.
    let in_file = check(keys, format, |copied| {
        census.add(copied);
        let Some(namespace) = names.get(&copied.key.namespace()).filter(|_| !is_lock(copied)) else { return };
        total += 1;
        if options.exact {
            index.insert(&copied.key);
        }

        let Some(entry) = &copied.entry else { return };
        if entry.expiry_time.is_none_or(|expiry_time| expiry_time.as_unix_time() > expired_ms) {
            demand.add(namespace, copied);
            if !matches!(entry.content, Content::Collection(_)) {
                string_bytes_max = string_bytes_max.max(entry.uncompressed_bytes());
            }
        }
    })
    .await?;
    if only.is_none() {
        census.check_described(&names)?;
    }

    let target = ImportTarget { client: session.client.inner() };
    if options.exact {
        check_string_bytes(&target, only, string_bytes_max).await?;

        // An exact restore also empties the namespaces in which the backup has no keys.
        for namespace in names.values() {
            demand.include(namespace);
        }
    }
    if !options.allow_eviction {
        demand.check(&target, &saved_settings(&head, only)).await?;
    }

    let comparison =
        ExactRestore { target, head: &head, names: &names, is_explicit: only.is_some(), index, format };
    if options.dry_run {
        let plans = comparison.plan().await?;
        let text = format!("{}\ndry run: nothing was changed", describe(&name, &plans));
        let json = json!({ "name": name, "dry_run": true, "namespaces": plans });
        return Ok(session.output.result(&text, &json)?);
    }
    if prompts {
        confirm(&describe(&name, &comparison.plan().await?))?;
    }

    let replaces = options.replace || options.exact;
    let mut sender = KeySender::new(&session, replaces, options.rate).allow_eviction(options.allow_eviction);
    let result = async {
        create_namespaces(&session, &mut sender, &head, only).await?;
        raise_above_backup(&session, &head, &names).await?;
        // Deleting first frees the memory that the restored keys may need.
        if options.exact {
            comparison.delete_extra(&mut sender).await?;
        }
        let deletes = sender.flush().await?;
        restore_libraries(&session, &mut sender, &head, &names, replaces).await?;
        let _progress = sender.start_progress("writing").with_total(total);
        write_keys(&mut sender, storage, &name, &head, &names, options).await?;
        Ok::<_, Failure>(deletes)
    }
    .await;

    let (deletes, mut counts) = sender.finish(result).await?;

    // The sender counts the deletions of `--exact` like writes, so they are subtracted here.
    counts.written -= deletes.written;
    counts.expired -= deletes.expired;
    counts.deleted = options.exact.then_some(deletes.written);
    let unselected: u64 = census.outside(&names).map(|(_, keys)| keys).sum();
    counts.unselected = Some(unselected).filter(|keys| *keys > 0);
    counts.locks = Some(in_file - unselected - total).filter(|locks| *locks > 0);
    crate::dead_bindings::warn_about_tokens(&session, &names).await;
    print_result(&mut session, counts, false, None, started)
}

/// Checks that the cluster accepts a string of this size.
async fn check_string_bytes(target: &ImportTarget, only: Option<&str>, bytes: usize) -> Result<(), Failure> {
    let most = target.value_bytes_max(only.unwrap_or(NAMESPACE_DEFAULT)).await?;
    if bytes <= most {
        return Ok(());
    }
    let detail =
        format!("a value has {bytes} bytes, and the limit is {most}; raise --value-max on the nodes");
    Err(Failure::new(Exit::Conflict, "The backup does not fit, so nothing was restored", detail))
}

/// Sends the keys of a backup that are in these namespaces.
async fn write_keys(
    sender: &mut KeySender,
    storage: &BackupStorage,
    name: &str,
    head: &BackupHead,
    names: &BTreeMap<NamespaceId, String>,
    options: &RestoreArgs,
) -> Result<(), Failure> {
    let later_ms = if options.keep_ttl { wall_ms().ms_since(head.taken_ms) } else { 0 };
    let passes: &[Option<bool>] = if options.hot_first { &[Some(true), Some(false)] } else { &[None] };
    for is_hot in passes {
        each_key(storage, name, names, *is_hot, &Counter::default(), async |namespace, mut copied| {
            // Restoring a lock would make the fencing token of an earlier owner valid again.
            if is_lock(&copied) {
                return Ok(());
            }
            if let Some(expiry_time) = copied.entry.as_mut().and_then(|entry| entry.expiry_time.as_mut()) {
                *expiry_time = expiry_time.plus_ms(later_ms);
            }
            if let Some(entry) = &mut copied.entry {
                entry.content.shift_field_expiry_times(later_ms.cast_signed());
            }
            sender.put(namespace, copied).await
        })
        .await?;
        sender.flush().await?;
    }
    Ok(())
}

/// Loads the function libraries that these namespaces own.
pub(crate) async fn restore_libraries(
    session: &ApiSession,
    sender: &mut KeySender,
    head: &BackupHead,
    names: &BTreeMap<NamespaceId, String>,
    replaces: bool,
) -> Result<(), Failure> {
    let client = session.client.inner();
    for library in &head.libraries {
        let Some(namespace) = names.get(&library.namespace) else { continue };
        let code = library_code(library)?;
        load_library(&client, namespace, &code, replaces).await?;
        sender.record_other_change();
    }
    Ok(())
}
