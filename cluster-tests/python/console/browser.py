"""Drives Chromium through its DevTools protocol, over a pair of pipes: no driver, no library, no port.

    with Browser() as browser:
        page = browser.page("http://…")
        page.wait("document.title")

Console errors, exceptions and Content Security Policy violations are collected in `page.faults`.
"""

import json
import os
import select
import shutil
import subprocess
import tempfile
import time

# Timeout and polling interval for waits, in seconds.
TIMEOUT_SECONDS = 30
POLL_SECONDS = 0.05
FLAGS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--mute-audio",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-sync",
    "--force-color-profile=srgb",
    "--remote-debugging-pipe",
    "about:blank",
]
# For each key that a test presses: its Windows virtual key code, and the text that it types.
KEYS = {"Enter": (13, "\r"), "Escape": (27, ""), "Tab": (9, ""), " ": (32, " "), "ArrowDown": (40, "")}


class Browser:
    """A dedicated browser process with a temporary profile."""

    def __init__(self, binary=None):
        binary = binary or shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        # Requests go from `self.to` to the browser's end `down`, and its messages from its end `up` to
        # `self.of`.
        down, self.to = os.pipe()
        self.of, up = os.pipe()

        def remap_fds():
            # The browser reads from fd 3 and writes to fd 4. Duplicate first, as either pipe may already occupy the other's fd.
            high_down, high_up = os.dup(down), os.dup(up)
            os.dup2(high_down, 3)
            os.dup2(high_up, 4)

        self.process = subprocess.Popen(
            [binary, *FLAGS[:-1], f"--user-data-dir={self.profile.name}", FLAGS[-1]],
            preexec_fn=remap_fds,
            close_fds=False,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(down)
        os.close(up)
        # The latest request id, the bytes of an incomplete message, the responses by id, and the pages by
        # session.
        self.last, self.buffer, self.responses, self.pages = 0, b"", {}, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.profile.cleanup()

    def request(self, method, session=None, **params):
        """Calls a DevTools method and waits for its result."""
        self.last += 1
        request_id = self.last
        message = {"id": request_id, "method": method, "params": params, **({"sessionId": session} if session else {})}
        text = json.dumps(message).encode() + b"\0"
        while text:
            text = text[os.write(self.to, text) :]
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while request_id not in self.responses:
            self.read(deadline - time.monotonic())
        response = self.responses.pop(request_id)
        if "error" in response:
            raise RuntimeError(f"{method}: {response['error']['message']}")
        return response["result"]

    def read(self, seconds):
        """Waits up to `seconds` for data from the browser, and processes the messages that it completes."""
        if seconds <= 0:
            raise TimeoutError("the browser did not respond in time")
        if not select.select([self.of], [], [], seconds)[0]:
            return
        more = os.read(self.of, 1 << 16)
        if not more:
            raise RuntimeError("the browser has ended")
        *complete, self.buffer = (self.buffer + more).split(b"\0")
        for message in map(json.loads, complete):
            if "id" in message:
                self.responses[message["id"]] = message
            elif message.get("sessionId") in self.pages:
                self.pages[message["sessionId"]].event(message["method"], message["params"])

    def page(self, url):
        """Opens a page; returns when it has loaded."""
        target = self.request("Target.createTarget", url="about:blank")["targetId"]
        session = self.request("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self.pages[session] = Page(self, session)
        for domain in ("Page", "Runtime", "Log", "Accessibility", "Audits"):
            page.request(f"{domain}.enable")
        page.go(url)
        return page


class Page:
    def __init__(self, browser, session):
        self.browser, self.session, self.faults, self.loads = browser, session, [], 0

    def request(self, method, **params):
        return self.browser.request(method, self.session, **params)

    def event(self, method, params):
        if method == "Runtime.exceptionThrown":
            self.faults.append(params["exceptionDetails"].get("exception", {}).get("description", "exception"))
        elif method == "Runtime.consoleAPICalled" and params["type"] in ("error", "assert", "warning"):
            self.faults.append(f"console: {[part.get('value') for part in params['args']]}")
        elif (
            method == "Log.entryAdded"
            and params["entry"]["source"] != "network"
            and params["entry"]["level"] == "error"
        ):
            self.faults.append(f"{params['entry']['source']}: {params['entry']['text']}")
        elif method == "Audits.issueAdded" and params["issue"]["code"] == "ContentSecurityPolicyIssue":
            self.faults.append(f"policy: {params['issue']['details']}")
        elif method == "Page.loadEventFired":
            self.loads += 1

    def go(self, url):
        loads = self.loads
        self.request("Page.navigate", url=url)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while self.loads == loads:
            self.browser.read(deadline - time.monotonic())

    def run(self, expression, world=None):
        """The value of an expression; promises are awaited."""
        where = {"contextId": world} if world else {}
        response = self.request(
            "Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True, userGesture=True, **where
        )
        if "exceptionDetails" in response:
            raise RuntimeError(f"{expression}: {response['exceptionDetails']['exception'].get('description')}")
        return response["result"].get("value")

    def world(self):
        """Creates an isolated JavaScript world, hidden from the page's scripts and exempt from its CSP."""
        frame = self.request("Page.getFrameTree")["frameTree"]["frame"]["id"]
        return self.request("Page.createIsolatedWorld", frameId=frame, worldName="test")["executionContextId"]

    def wait(self, expression, what="", seconds=TIMEOUT_SECONDS):
        """Polls until the expression is truthy and returns its value."""
        deadline = time.monotonic() + seconds
        while True:
            if value := self.run(expression):
                return value
            if time.monotonic() > deadline:
                raise AssertionError(f"timed out after {seconds} s waiting for: {what or expression}")
            time.sleep(POLL_SECONDS)

    def press(self, key, shift=False):
        """Presses and releases a key, as a person does."""
        code, text = KEYS[key]
        common = {
            "key": key,
            "code": "Space" if key == " " else key,
            "windowsVirtualKeyCode": code,
            # 8 is the protocol's bit for Shift.
            "modifiers": 8 if shift else 0,
        }
        self.request("Input.dispatchKeyEvent", type="keyDown", **common, **({"text": text} if text else {}))
        self.request("Input.dispatchKeyEvent", type="keyUp", **common)

    def type(self, text):
        """Types into the focused element."""
        self.request("Input.insertText", text=text)

    def media(self, **features):
        """Emulates CSS media features, such as prefers_color_scheme="dark"."""
        emulated = [{"name": name.replace("_", "-"), "value": value} for name, value in features.items()]
        self.request("Emulation.setEmulatedMedia", features=emulated)

    def size(self, width, height, scale=1):
        self.request(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=False
        )

    def screenshot(self, full=False):
        """The page as PNG, in base64."""
        return self.request("Page.captureScreenshot", format="png", captureBeyondViewport=full)["data"]
