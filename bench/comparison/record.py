"""The record of one run of bench/compare: a JSON file, from which the tables and charts are made.

Its header says how the run was made. Each sample is one measurement of one workload on one system, and has either
metrics or a failure. It also names its profile, which machines.py defines.
"""

import json
import sys
from pathlib import Path

from . import Fatal

FORMAT = 2


class Record:
    def __init__(self, header, samples=()):
        self.header, self.samples = header, list(samples)

    @classmethod
    def load(cls, path):
        try:
            header = json.loads(Path(path).read_text())
        except (OSError, ValueError) as error:
            raise Fatal(f"cannot read the record {path}: {error}") from None
        if not isinstance(header, dict) or header.pop("format", None) != FORMAT or "samples" not in header:
            raise Fatal(f"{path} is not a record of bench/compare in format {FORMAT}")
        samples = header.pop("samples")
        return cls(header, samples)

    def save(self, path):
        # One line for each sample keeps the file short and searchable.
        header = json.dumps({"format": FORMAT, **self.header}, indent=2).removesuffix("\n}")
        samples = ",\n".join(f"    {json.dumps(sample)}" for sample in self.samples)
        path.write_text(f'{header},\n  "samples": [\n{samples}\n  ]\n}}\n')

    def add(self, profile, system, workload, metrics):
        """Adds a sample, and shows it as progress."""
        metrics = {name: round(value, 4) if isinstance(value, float) else value for name, value in metrics.items()}
        self.samples.append({"profile": profile, "system": system, "workload": workload, **metrics})
        print(f"{system:34} {workload:18}", *(f"{name}={value}" for name, value in metrics.items()), file=sys.stderr)

    def of_profile(self, profile):
        return Record(self.header, [sample for sample in self.samples if sample["profile"] == profile])

    def values(self, system, row):
        """Returns the value of a table's row in each repeat."""
        samples = [sample for sample in self.samples if sample["system"] == system]
        return [sample[row.metric] for sample in samples if sample["workload"] == row.workload and row.metric in sample]

    def systems(self):
        """Returns the names of the systems, with those of Quorate first."""
        names = dict.fromkeys(sample["system"] for sample in self.samples)
        return sorted(names, key=lambda name: not name.startswith("Quorate"))

    def failures(self):
        return [sample for sample in self.samples if "failure" in sample]
