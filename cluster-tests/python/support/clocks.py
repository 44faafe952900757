"""Makes the wall clock of a node jump, with libfaketime. The node's monotonic and boot clocks stay correct."""

import glob
import pathlib

LIBRARY = "/usr/lib/*/faketime/libfaketimeMT.so.1"


class WallClock:
    """The wall clock of a node, from its next start on."""

    def __init__(self, node):
        libraries = glob.glob(LIBRARY)
        assert libraries, "this suite needs the Debian package libfaketime"
        self.node = node
        self.file = node.cluster.testbed.directory / f"{node.name}.clock"
        self.step(0)
        self.env = {
            "LD_PRELOAD": libraries[0],
            "FAKETIME_TIMESTAMP_FILE": self.file,
            "FAKETIME_NO_CACHE": 1,
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
        }
        node.env |= self.env
        node.cluster.testbed.callback(self._remove_shared_memory)

    def step(self, offset_s):
        """Sets how far the clock is ahead of the machine's."""
        # The rename keeps the node from reading a partial number.
        new = self.file.with_suffix(".new")
        new.write_text(f"{offset_s:+}\n")
        new.rename(self.file)

    def _remove_shared_memory(self):
        """Removes the files that libfaketime leaves behind when its process is killed."""
        if self.node.popen:
            for name in ("faketime_shm", "sem.faketime_sem"):
                pathlib.Path(f"/dev/shm/{name}_{self.node.popen.pid}").unlink(missing_ok=True)
