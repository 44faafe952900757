"""What the Python suites share: child processes, clusters, the RESP client and prerequisites."""

import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
HOST = "127.0.0.1"
# The tests opt in to the newest cluster version, even if it is not released.
NEWEST_VERSION: int = int(
    re.findall(r"PROTOCOL_VERSION: u16 = (\d+)", (ROOT / "raft-store/primitives/src/version.rs").read_text())[0]
)
