"""Simulates a user of the web console. Elements are found by visible text and role, not by id or class."""

import json

# Finds a button or link by its text in the topmost dialog or, without one, in the visible part of the page.
FIND = """(words => {
  const dialogs = document.querySelectorAll('dialog[open]');
  const places = dialogs.length ? [[...dialogs].at(-1)] : [document.body];
  const shown = (node) => node.checkVisibility() && !node.disabled;
  const named = (node) => (node.getAttribute('aria-label') || node.textContent).trim();
  return places.flatMap((place) => [...place.querySelectorAll('button, a, summary')])
    .find((node) => shown(node) && (named(node) === words || node.textContent.trim() === words));
})"""
# Finds an input by its label.
LABELLED = """(words => {
  const dialogs = document.querySelectorAll('dialog[open]');
  const place = dialogs.length ? [...dialogs].at(-1) : document.body;
  const label = [...place.querySelectorAll('label')].find((node) => node.checkVisibility() && node.textContent === words);
  return label && label.control;
})"""


class User:
    def __init__(self, page):
        self.page = page

    def navigate(self, view):
        self.page.run(f"location.hash = '#/{view}'")
        name = view.split("/")[0]
        self.page.wait(f"!document.getElementById('view-{name}').hidden")

    def click(self, text):
        """Presses a button or link."""
        found = f"{FIND}({json.dumps(text)})"
        self.page.wait(f"Boolean({found})", f"a button {text!r}")
        self.page.run(f"(node => {{ node.focus(); node.click(); }})({found})")

    def fill(self, label, text):
        """Types into an input, over what was there."""
        found = f"{LABELLED}({json.dumps(label)})"
        self.page.wait(f"Boolean({found})", f"an input {label!r}")
        self.page.run(f"(node => {{ node.focus(); node.select(); }})({found})")
        if text:
            self.page.type(text)
        else:
            self.page.run("document.execCommand('delete')")

    def select(self, label, value):
        """Chooses from a list."""
        found = f"{LABELLED}({json.dumps(label)})"
        self.page.wait(f"Boolean({found})", f"a list {label!r}")
        self.page.run(
            f"(node => {{ node.value = {json.dumps(value)}; node.dispatchEvent(new Event('change')); }})({found})"
        )

    def read_value(self, label):
        """Returns the value of an input."""
        return self.page.wait(f"({LABELLED}({json.dumps(label)}) || {{}}).value", f"an input {label!r}")

    def wait_for_text(self, text, seconds=30):
        """Waits until the text appears anywhere on the page, including dialogs."""
        self.page.wait(f"document.body.innerText.includes({json.dumps(text)})", f"to see {text!r}", seconds)

    def wait_for_no_text(self, text):
        self.page.wait(f"!document.body.innerText.includes({json.dumps(text)})", f"no more {text!r}")

    def row(self, table, name):
        """Returns the cell texts of the row whose first cell starts with `name`, in the table with that caption."""
        return self.page.run(f"""(() => {{
          const tables = [...document.querySelectorAll('table')].filter((node) => node.checkVisibility());
          const table = tables.find((node) => node.caption.textContent === {json.dumps(table)});
          const rows = table ? [...table.tBodies[0].rows] : [];
          const row = rows.find((node) => node.cells[0].textContent.startsWith({json.dumps(name)}));
          return row ? [...row.cells].map((cell) => cell.textContent) : null;
        }})()""")

    def wait_for_row(self, table, name, predicate, what):
        """Waits until the row exists and satisfies `predicate`. Returns its cells."""
        max_polls = 600
        for _ in range(max_polls):
            cells = self.row(table, name)
            if cells and predicate(cells):
                return cells
            self.page.run("new Promise((wake) => setTimeout(wake, 50))")
        raise AssertionError(f"row {name!r} of {table!r} never was: {what}; it is {self.row(table, name)}")

    def focus(self):
        """The name of what has the focus."""
        return self.page.run(
            "(node => node.getAttribute('aria-label') || (node.labels && node.labels[0] || node).textContent)"
            "(document.activeElement).trim()"
        )

    def tab_to(self, text, max_presses=60):
        """Presses Tab until the named element has the focus."""
        for _ in range(max_presses):
            if self.focus() == text:
                return
            self.page.press("Tab")
        raise AssertionError(f"Tab never reaches {text!r}")
