//! The namespaces of a backup: which of them are restored, under which names, and with which settings.

use std::collections::{BTreeMap, BTreeSet};

use hyper::Method;
use quorate_api::types::NamespaceView;
use quorate_cli_io::api_client::{CliRequest, write_failed};
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::warn;
use quorate_client::{ApiRequest, ClientError, encode};
use quorate_cluster::backup_repository::BackupHead;
use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_primitives::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use serde_json::{Value, json};

use crate::bulk_writer::KeySender;

/// The settings of namespaces in a backup, by their names.
pub(crate) type SavedSettings = BTreeMap<String, NamespaceSettings>;

/// Returns the settings of the namespaces that `only` selects.
pub(crate) fn saved_settings(head: &BackupHead, only: Option<&str>) -> SavedSettings {
    let selected = head.namespaces.iter().filter(|(db, saved)| is_selected(only, **db, &saved.name));
    selected.map(|(_, saved)| (saved.name.clone(), saved.settings.clone())).collect()
}

/// Returns whether a namespace is empty and still has its initial settings.
pub(crate) fn is_untouched(namespace: &NamespaceView) -> bool {
    let initial =
        NamespaceSettings { eviction: Some(EvictionPolicy::INITIAL), ..NamespaceSettings::default() };
    namespace.keys == 0 && [initial, NamespaceSettings::default()].contains(&namespace.settings)
}

/// Returns whether `only`, a name or a database number, selects a namespace of a backup.
fn is_selected(only: Option<&str>, db: NamespaceId, name: &str) -> bool {
    only.is_none_or(|only| only == name || only == db.to_string())
}

/// Returns the names of a backup's namespaces by their ids, or of the one that `only` selects. A numbered
/// database that the backup does not describe is named by its number.
pub(crate) fn namespace_names(
    head: &BackupHead,
    only: Option<&str>,
) -> Result<BTreeMap<NamespaceId, String>, Failure> {
    let mut names: BTreeMap<NamespaceId, String> =
        (DEFAULT_NAMESPACE..NUMBERED_NAMESPACES).map(|number| (number, number.to_string())).collect();
    names.insert(DEFAULT_NAMESPACE, "default".to_owned());
    for (id, saved) in &head.namespaces {
        names.insert(*id, saved.name.clone());
    }
    names.retain(|id, name| is_selected(only, *id, name));
    match (names.is_empty(), only) {
        (true, Some(only)) => Err(Failure::new(Exit::NotFound, "The backup has no such namespace", only)),
        _ => Ok(names),
    }
}

/// Creates the backup's namespaces, with their database numbers if those are free. Namespaces that are
/// already in use are left unchanged, and each setting in which they differ is named.
pub(crate) async fn create_namespaces(
    session: &ApiSession,
    sender: &mut KeySender,
    head: &BackupHead,
    only: Option<&str>,
) -> Result<(), Failure> {
    let client = session.client.inner();
    let existing = list_namespaces(session).await?;

    // The namespaces are created in ascending order, because the cluster assigns the numbers of new
    // namespaces in that order.
    for (&db, saved) in &head.namespaces {
        if !is_selected(only, db, &saved.name) {
            continue;
        }

        let path = format!("/v1/namespaces/{}", encode(saved.name.as_bytes()));
        let put =
            |body: &serde_json::Value| ApiRequest::new(Method::PUT, path.as_str()).json(body).idempotent();
        let settings = json!(saved.settings);

        let known =
            existing.iter().find(|known| known.name == saved.name || known.db.to_string() == saved.name);
        if let Some(known) = known {
            if is_untouched(known) && known.settings != saved.settings {
                client.call(&put(&settings)).await.map_err(write_failed)?;
                sender.record_other_change();
            }
            continue;
        }

        // Request the backup's database number only if that database is unused. Otherwise its keys would be
        // mixed with the backup's.
        if existing.iter().all(|other| other.db != db || is_untouched(other)) {
            let mut numbered = settings.clone();
            numbered["db"] = db.into();
            match client.call(&put(&numbered)).await {
                Ok(_) => {
                    sender.record_other_change();
                    continue;
                }
                Err(ClientError::Rejected(problem)) if problem.kind() == "conflict" => {}
                Err(error) => return Err(write_failed(error)),
            }
        }

        client.call(&put(&settings)).await.map_err(write_failed)?;
        sender.record_other_change();
        warn(&format!(
            "database {db} is not available, so the namespace {} has a new number; see `quorate namespace list`",
            saved.name
        ));
    }

    warn_about_other_settings(head, only, &list_namespaces(session).await?)
}

async fn list_namespaces(session: &ApiSession) -> Result<Vec<NamespaceView>, Failure> {
    session.client.call(CliRequest::get("/v1/namespaces")).await?.rows("namespaces")
}

/// Names each setting that has another effect in the cluster than it had in the backup.
fn warn_about_other_settings(
    head: &BackupHead,
    only: Option<&str>,
    existing: &[NamespaceView],
) -> Result<(), Failure> {
    let saved_of = |db: NamespaceId| head.namespaces.get(&db).map(|saved| &saved.settings);
    let present_default =
        existing.iter().find(|view| view.db == DEFAULT_NAMESPACE).map(|view| &view.settings);

    for (db, name) in namespace_names(head, only)? {
        // The numbered databases without settings follow `default`, so its line stands for them.
        if saved_of(db).is_none() && only.is_none() {
            continue;
        }
        let present = existing.iter().find(|view| view.name == name || view.db.to_string() == name);
        let present = effective(present.map(|view| &view.settings), present_default);
        let saved = effective(saved_of(db), saved_of(DEFAULT_NAMESPACE));

        let fields = [&saved, &present].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys());
        for field in fields.collect::<BTreeSet<_>>() {
            let [saved, present] = [&saved, &present].map(|all| all.get(field).map_or("unset".into(), shown));
            if saved != present {
                warn(&format!(
                    "setting not applied: {field} of the namespace {name} is {saved} in the source, and stays \
                     {present}; change it with `quorate namespace set {name}`"
                ));
            }
        }
    }
    Ok(())
}

/// Returns a namespace's settings as a JSON object, including those that it inherits from `default`.
fn effective(own: Option<&NamespaceSettings>, default: Option<&NamespaceSettings>) -> Value {
    let mut settings = own.cloned().unwrap_or_default();
    settings.eviction =
        Some(settings.eviction.or(default.and_then(|default| default.eviction)).unwrap_or_default());
    settings.key_events = settings.key_events.or_else(|| default?.key_events.clone());
    json!(settings)
}

/// Formats a setting. The policy `none` gets Redis's name, because it would read as if no policy were set.
fn shown(value: &Value) -> String {
    value.as_str().map_or_else(
        || value.to_string(),
        |text| match text {
            "none" => EvictionPolicy::None.redis_name().to_owned(),
            _ => text.to_owned(),
        },
    )
}
