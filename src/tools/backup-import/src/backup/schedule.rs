//! `quorate backup schedule`.

use hyper::Method;
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, Subject};
use quorate_cli_io::output::{Format, warn};
use quorate_config::units;
use quorate_node::BackupSchedule;
use quorate_runtime::clock::wall_ms;
use serde_json::json;

use crate::limits::BACKUP_SCHEDULE_TIMEOUT;

const SCHEDULE: &str = "/v1/backup/schedule";

pub(super) async fn schedule_backups(
    mut session: ApiSession,
    schedule: Option<BackupSchedule>,
    off: bool,
) -> Result<(), Failure> {
    let request = match &schedule {
        Some(schedule) => CliRequest::new(Method::PUT, SCHEDULE, Subject::Cluster)
            .json(&json!(schedule))
            .timeout(BACKUP_SCHEDULE_TIMEOUT),
        None if off => CliRequest::new(Method::DELETE, SCHEDULE, Subject::Cluster),
        None => CliRequest::get(SCHEDULE),
    };
    let response = match session.client.call(request).await {
        Ok(response) if !off => response,
        Err(failure) if failure.code.as_deref() != Some("miss") => return Err(failure),
        // The schedule has just been deleted, or there was none.
        _ => return Ok(session.output.result("No backups are scheduled.", &json!({ "enabled": false }))?),
    };

    if session.output.format == Format::Json {
        return Ok(session.output.json(&response.body)?);
    }

    let current: BackupSchedule = response.read()?;
    let status = current.status(wall_ms());
    if status.state.is_problem() {
        warn(&format!("scheduled backups are {}: {}", status.state.name(), status.detail));
    }
    if !current.untested_nodes.is_empty() {
        let nodes = &current.untested_nodes;
        warn(&format!(
            "the location was not tested on nodes {nodes:?}; set the schedule again once they are up"
        ));
    }

    let is_ahead = current.ahead_ms(wall_ms()).is_some();
    let BackupSchedule { location, every_ms, full_every_ms, keep_ms, last_ms, .. } = current;
    let [every, full, keep] = [every_ms, full_every_ms, keep_ms].map(units::format_duration);
    let last = last_ms.map_or("none yet".to_owned(), |last_ms| {
        if is_ahead {
            return "dated in the future".to_owned();
        }
        format!("{} ago", units::format_duration(wall_ms().ms_since(last_ms) / 1000 * 1000))
    });
    let text = format!(
        "Backups go to {location} every {every} (full: every {full}) and are kept for {keep}. Last backup: {last}"
    );
    Ok(session.output.line(&text)?)
}
