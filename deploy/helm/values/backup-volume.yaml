# The defaults, with frequent backups to a shared volume.
backup: {claimName: backups, every: 10s}
