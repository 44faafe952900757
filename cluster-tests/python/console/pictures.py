"""Saves pictures of the console. pytest runs this file only if it is named, with --screenshots DIR or --gallery DIR."""

import base64

from console import gallery
from console.test_rendering import screenshots


def test_save(options, console):
    assert bool(options.gallery) != bool(options.screenshots), "give either --screenshots DIR or --gallery DIR"
    if options.gallery:
        gallery.save(console, options.gallery)
    else:
        for name, picture in screenshots(console):
            (options.screenshots / name).write_bytes(base64.b64decode(picture))
