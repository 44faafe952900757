"""What the Python suites share: child processes, clusters, the RESP client and prerequisites."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
HOST = "127.0.0.1"
