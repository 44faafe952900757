"""The alert drill for scheduled backups that fail. drills.py describes how a drill works."""

from drill.drills import Fault, drill


@drill("QuorateBackupFailing", "QuorateBackupLate")
def location_lost(cluster, prometheus):
    """The backup directory disappears. A file takes its place, because root could create the directory again."""
    location, moved = cluster.directory / "backups", cluster.directory / "backups-moved"
    schedule = ("backup", "schedule", location, "--every", "10s", "--keep", "1h")
    cluster.cli(*schedule)
    cluster.wait_for_output(["BACKUPS  ok"], "status")
    location.rename(moved)
    location.touch()
    yield Fault("a file in place of the backup directory")
    cluster.wait_for_output(["scheduled backups are failing", str(location)], "doctor")
    location.unlink()
    moved.rename(location)
    cluster.cli(*schedule)
    remedy = "`doctor` shows the error; the directory repaired and the schedule set again"
    yield {"QuorateBackupFailing": remedy, "QuorateBackupLate": remedy}
    cluster.cli("backup", "schedule", "--off")
