"""Parses Markdown pages: their examples, expected output and links. README.md in this directory describes the syntax."""

import re
from dataclasses import dataclass, field
from urllib.parse import unquote

INTERPRETERS = {"sh": "bash -e", "bash": "bash -e", "python": "python3", "js": "node"}
# Comments that are steps of their own. All other comments hold options for the code block that follows
# them.
STANDALONE = ("setup", "cluster", "packages", "check background")
# The options without an argument.
FLAGS = ("fails", "eventually", "background", "run", "numbers vary", "ids vary", "order varies")
# Matches a fenced code block (indentation, fence, language, body) or a comment `<!-- example: … -->`.
TOKEN = re.compile(r"^( *)(`{3,})(\w*)[^\n]*\n(.*?)^ *\2 *$|<!-- example:(.*?)-->", re.M | re.S)


@dataclass
class Step:
    line: int
    kind: str  # A block's language, one of STANDALONE, or "error".
    text: str
    options: dict = field(default_factory=dict)


def steps(text):
    options, end = {}, 0
    for token in TOKEN.finditer(text):
        line = text.count("\n", 0, token.start()) + 1
        if options and text[end : token.start()].strip():
            yield Step(line, "error", f"no code block directly follows {options}")
            options = {}
        end = token.end()
        indent, _, language, body, comment = token.groups()
        if comment is None:
            yield Step(line, language, re.sub(f"(?m)^{indent}", "", body), options)
            options = {}
            continue
        comment = comment.strip()
        if kind := next((kind for kind in STANDALONE if comment.startswith(kind)), None):
            yield Step(line, kind, comment[len(kind) :].strip())
            continue
        for option in re.split(r",\s*", comment):
            name, _, argument = option.partition(" ")
            if option in FLAGS:
                options[option] = True
            elif argument and (name in ("file", "needs", "skip") or name == "timeout" and argument.isdigit()):
                options[name] = argument
            elif "skip" in options:
                # The reason for skipping contained a comma.
                options["skip"] += ", " + option
            else:
                yield Step(line, "error", f"unknown option {option!r}")
    if options:
        yield Step(line, "error", f"no code block follows {options}")


def commands(step):
    """Splits a console block into (line, command, expected output)."""
    # `continued` is set after a trailing backslash, and `delimiter` is the word that ends an open
    # here-document.
    found, continued, delimiter = [], False, None
    for number, line in enumerate(step.text.splitlines(), step.line + 1):
        if delimiter:
            found[-1][1] += "\n" + line
            delimiter = None if line.strip() == delimiter else delimiter
            continue
        if continued:
            found[-1][1] += "\n" + line
        elif line.startswith("$ "):
            found.append([number, line[2:], ""])
        elif found:
            found[-1][2] += line + "\n"
            continue
        else:
            return []
        continued = line.endswith("\\")
        if not continued and (here := re.search(r"(?<!<)<<-? *['\"]?(\w+)", found[-1][1])):
            delimiter = here[1]
    return found


def matches(expected, actual, options):
    """Compares output. `...` matches any text within a line or, on its own, any number of lines."""

    def lines(text):
        if "ids vary" in options:
            text = re.sub(r"(?=[\w-]*\d)[\w-]{8,}", "0", text)
        if "numbers vary" in options:
            text = re.sub(r"\d+(\.\d+)?( ?([KMGT]i?B|kB|B|[nµum]?s)\b)?", "0", text)
        return [" ".join(line.split()) for line in text.splitlines() if line.strip()]

    expected_lines, actual_lines = lines(expected), lines(actual)
    patterns = [".*".join(map(re.escape, line.split("..."))) + "\n" for line in expected_lines if line != "..."]
    if "order varies" in options:
        for pattern in patterns:
            line = next((line for line in actual_lines if re.fullmatch(pattern, line + "\n")), None)
            if line is None:
                return False
            actual_lines.remove(line)
        return not actual_lines or "..." in expected_lines
    pattern = "".join(r"(?:.*\n)*?" if line == "..." else patterns.pop(0) for line in expected_lines)
    return bool(re.fullmatch(pattern, "".join(line + "\n" for line in actual_lines)))


def prose(path):
    """Returns a page with its code blocks blanked, keeping the line numbers."""
    return TOKEN.sub(lambda token: "\n" * token[0].count("\n"), path.read_text())


def anchors(path):
    text = prose(path)
    found = set(re.findall(r'<a (?:id|name)="(.+?)"', text))
    for heading in re.findall(r"(?m)^#+ (.+)", text):
        heading = re.sub(r"\]\(.*?\)", "", heading)
        slug = anchor = re.sub(r"[^\w -]", "", heading.strip().lower()).replace(" ", "-")
        repeats = 0
        while anchor in found:
            repeats += 1
            anchor = f"{slug}-{repeats}"
        found.add(anchor)
    return found


def broken_links(path):
    for number, line in enumerate(prose(path).splitlines(), 1):
        for link in re.findall(r'(?:\]\(|^\[[^^\]]+\]: |\b(?:src|href)=")([^)"\s]+)', re.sub(r"`[^`]*`", "", line)):
            if re.match(r"\w+:", link):
                continue
            name, _, anchor = unquote(link).partition("#")
            target = path.parent / name if name else path
            if not target.exists() or anchor and target.suffix == ".md" and anchor not in anchors(target):
                yield number, f"broken link: {link}"
