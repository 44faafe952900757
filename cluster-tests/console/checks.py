"""Runs the console checks sequentially, each in a new page. Started by `run`."""

import argparse
import base64
import inspect
import pathlib
import sys
import time

import access
import admin
import changes
import collection_editors
import command_line
import faults
import gallery
import keys
import node_removal
import proxy
import rendering
from browser import Browser
from nodes import Node
from ui import User

MODULES = (rendering, access, keys, collection_editors, command_line, admin, changes, faults, node_removal)
CHECKS = [check for module in MODULES for name, check in inspect.getmembers(module) if name.startswith("check_")]

# The visible text to include in a failure report: the open dialog, or the start of the view.
SHOWN = "((document.querySelector('dialog') || document.querySelector('main')).innerText || '').slice(0, 1500)"


class Fixture:
    """The fixture passed to each check: the cluster's nodes and the pages that the check opened."""

    def __init__(self, browser, nodes, axe):
        self.browser, self.nodes, self.axe, self.opened = browser, nodes, axe, []

    def open(self, url=None, view="overview"):
        """Opens the first node's console, or `url`, in a new page. Returns the page and a `User` for it."""
        page = self.browser.page(f"{url or self.nodes[0].console}#/{view}")
        self.opened.append(page)
        return page, User(page)

    def assert_no_page_errors(self):
        """Asserts that no page logged an error or violated its Content Security Policy."""
        for page in self.opened:
            page.browser.request("Page.enable", page.session)  # A round trip flushes all earlier events.
            assert not page.faults, f"the page complains: {page.faults}"


def run_check(check, browser, nodes, axe):
    fixture, began = Fixture(browser, nodes, axe), time.monotonic()
    try:
        check(fixture)
        fixture.assert_no_page_errors()
    except Exception as error:  # Continue with the other checks after any failure.
        print(f"FAILED {name_of(check)}: {type(error).__name__}: {error}")
        for page in fixture.opened:
            print(f"--- what the page shows\n{page.run(SHOWN)}")
        return False
    finally:
        for page in fixture.opened:
            page.request("Page.close")
        for node in nodes:
            if node.dead:
                node.restart()
    print(f"ok {name_of(check)}, {time.monotonic() - began:.1f} s")
    return True


def name_of(check):
    return check.__name__.removeprefix("check_").replace("_", "-")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("-l", action="store_true")
    parser.add_argument("--node", action="append", default=[])
    parser.add_argument("--axe", default="")
    parser.add_argument("--screenshots", type=pathlib.Path)
    parser.add_argument("--gallery", type=pathlib.Path)
    parser.add_argument("--source", action="store_true")
    parser.add_argument("checks", nargs="*")
    args = parser.parse_args()
    if args.l:
        print("\n".join(map(name_of, CHECKS)))
        return 0
    unknown = set(args.checks) - set(map(name_of, CHECKS))
    if unknown:
        parser.error(f"no such check: {', '.join(unknown)}")
    nodes = [Node(*map(int, node.split(":"))) for node in args.node]
    if args.source:
        for node in nodes:
            node.console_port = proxy.start(node.port, files=proxy.SOURCE).server_port
    axe = pathlib.Path(args.axe).read_text() if args.axe else ""
    selected = [check for check in CHECKS if not args.checks or name_of(check) in args.checks]
    try:
        with Browser() as browser:
            if args.gallery:
                gallery.save(Fixture(browser, nodes, axe), args.gallery.resolve())
                return 0
            if args.screenshots:
                for name, picture in rendering.screenshots(Fixture(browser, nodes, axe)):
                    (args.screenshots / name).write_bytes(base64.b64decode(picture))
                return 0
            failed = [name_of(check) for check in selected if not run_check(check, browser, nodes, axe)]
    finally:
        for node in nodes:
            if node.process:
                node.kill()
    print(f"{len(selected) - len(failed)} of {len(selected)} checks passed" + (f"; failed: {', '.join(failed)}" if failed else ""))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
