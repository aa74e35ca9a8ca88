"""Controls a browser for tests of the page: Chromium over the W3C WebDriver protocol."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from raftkv.lab.cluster.access import CertificateFiles
from tests.needs import require

WAIT_S = 30.0
POLL_INTERVAL_S = 0.05
CALL_S = 60.0
_ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
"""The protocol's name for a reference to an element."""
FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
)
PREFERENCES = {
    "profile.content_settings.exceptions.auto_select_certificate": {
        "https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}
    }
}
"""Answers the dialog that asks for a client certificate."""

_open = build_opener(ProxyHandler({})).open


class Browser:
    """One window."""

    def __init__(self, session_url: str) -> None:
        self._url = session_url

    def go(self, url: str) -> None:
        self._call("url", {"url": url})

    @property
    def url(self) -> str:
        found: str = self._call("url")
        return found

    def run(self, script: str, *arguments: Any) -> Any:
        """Run a function body and return its result."""
        return self._call("execute/sync", {"script": script, "args": list(arguments)})

    def texts(self, selector: str) -> list[str]:
        """The texts of all visible elements that match."""
        script = (
            "return [...document.querySelectorAll(arguments[0])].filter(e => e.checkVisibility()).map(e => e.innerText)"
        )
        found: list[str] = self.run(script, selector)
        return found

    def wait(self, condition: Callable[[], Any], what: str = "") -> Any:
        """Wait until a function returns something true, and return that."""
        end = time.monotonic() + WAIT_S
        while not (found := condition()):
            assert time.monotonic() < end, (
                f"not within {WAIT_S:g} s: {what}\n{self.run('return document.body.innerText')}"
            )
            time.sleep(POLL_INTERVAL_S)
        return found

    def see(self, selector: str, pattern: str) -> str:
        """Wait until an element contains a text, and return all of its text."""

        def look() -> str:
            return next((text for text in self.texts(selector) if re.search(pattern, text)), "")

        found: str = self.wait(look, f"{selector} with {pattern!r}")
        return found

    def click(self, selector: str, text: str = "") -> None:
        """Wait for the first matching element with this text, and click it."""
        script = """
            const found = [...document.querySelectorAll(arguments[0])].find(
                (one) => one.checkVisibility() && !one.disabled && one.innerText.includes(arguments[1]));
            found?.scrollIntoView({ block: "center", behavior: "instant" });
            return found ?? null"""
        found = self.wait(lambda: self.run(script, selector, text), f"{selector} with {text!r}")
        self._call(f"element/{found[_ELEMENT]}/click", {})

    def middle_of(self, selector: str) -> tuple[float, float]:
        """The position of the first matching element in the window."""
        script = """
            const { x, y, width, height } = document.querySelector(arguments[0]).getBoundingClientRect();
            return [x + width / 2, y + height / 2]"""
        x, y = self.run(script, selector)
        return x, y

    def press(self, x: float, y: float, *, number: int) -> None:
        """Click at a position. `number` is 2 for the second click of a double click."""
        for kind in ("mousePressed", "mouseReleased"):
            self._devtools("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=number)

    def point(self, x: float, y: float) -> None:
        self._devtools("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)

    def type(self, text: str) -> None:
        """Send keys to the element with the focus."""
        keys = [{"type": kind, "value": key} for key in text for kind in ("keyDown", "keyUp")]
        self._call("actions", {"actions": [{"type": "key", "id": "keyboard", "actions": keys}]})

    def hit(self, key: str, *, control: bool = False, is_held: bool = False) -> None:
        """Press Enter, Tab or Escape. `is_held` makes it a repetition by the keyboard."""
        code = {"Tab": 9, "Enter": 13, "Escape": 27}[key]
        event = {"key": key, "windowsVirtualKeyCode": code, "modifiers": 2 if control else 0}
        text = "\r" if key == "Enter" and not control else ""
        self._devtools("Input.dispatchKeyEvent", type="keyDown", text=text, autoRepeat=is_held, **event)
        self._devtools("Input.dispatchKeyEvent", type="keyUp", **event)

    def question(self) -> str:
        """Wait until the page's question accepts an answer, and return its text."""
        return self.see("#question:has(#yes[aria-disabled=false])", ".")

    def answer(self, *, yes: bool) -> str:
        """Answer the page's question, and return its text."""
        question = self.question()
        self.click("#yes" if yes else "#no")
        return question

    @contextmanager
    def opened_tab(self) -> Iterator[None]:
        """Work in the tab that the page has opened, and close it afterwards."""
        earlier = self._call("window")
        (other,) = self.wait(lambda: set(self._call("window/handles")) - {earlier}, "a second tab")
        with self._window(other):
            yield

    def history(self) -> list[str]:
        """The addresses in the history of this tab, each as it was requested and as it is now."""
        entries = self._devtools("Page.getNavigationHistory")["entries"]
        return [entry[field] for entry in entries for field in ("userTypedURL", "url")]

    @contextmanager
    def tab(self) -> Iterator[None]:
        """Work in a new tab, which hides the current one until the block ends."""
        with self._window(self._call("window/new", {"type": "tab"})["handle"]):
            yield

    @contextmanager
    def _window(self, handle: str) -> Iterator[None]:
        earlier = self._call("window")
        self._call("window", {"handle": handle})
        try:
            yield
        finally:
            _open(Request(f"{self._url}/window", method="DELETE"), timeout=CALL_S).close()
            self._call("window", {"handle": earlier})

    def delay(self, seconds: float) -> None:
        """Delay the response to each request."""
        self._devtools("Network.enable")
        rates = {"downloadThroughput": -1, "uploadThroughput": -1}
        self._devtools("Network.emulateNetworkConditions", offline=False, latency=seconds * 1000, **rates)

    def resize(self, width: int, height: int) -> None:
        self._devtools(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )

    def prefer(self, scheme: str) -> None:
        """Set the preferred colour scheme: `light` or `dark`."""
        self._devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def photograph(self, path: Path, *, whole: bool = False) -> None:
        found = self._devtools("Page.captureScreenshot", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(found["data"]))

    def console_errors(self) -> list[str]:
        """Errors in the browser's log since the last call: failed scripts, and violations of the content security
        policy.
        """
        return [entry["message"] for entry in self._call("se/log", {"type": "browser"}) if entry["level"] == "SEVERE"]

    def reset(self) -> None:
        """Leave the page, and then forget its complaints. An open page keeps dialling a node that has ended."""
        self.go("about:blank")
        self.console_errors()

    def _devtools(self, command: str, **parameters: Any) -> Any:
        return self._call("goog/cdp/execute", {"cmd": command, "params": parameters})

    def _call(self, path: str, body: Any = None) -> Any:
        return call(f"{self._url}/{path}", body)


def call(url: str, body: Any = None) -> Any:
    """Send one command of the WebDriver protocol."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with _open(Request(url, data, {"Content-Type": "application/json"}), timeout=CALL_S) as answer:
            return json.load(answer)["value"]
    except HTTPError as error:
        with error:
            raise AssertionError(f"{url}: {json.load(error)['value']['message']}") from None


def _home_with(certificates: CertificateFiles, home: Path) -> str:
    """Create a home directory with the certificate store that Chromium reads."""
    store, bundle = home / ".pki/nssdb", home / "client.p12"
    store.mkdir(parents=True)
    certificate, key = certificates.client
    commands: list[list[str | Path]] = [
        ["openssl", "pkcs12", "-export", "-in", certificate, "-inkey", key, "-passout", "pass:", "-out", bundle],
        ["certutil", "-d", store, "-N", "--empty-password"],
        ["certutil", "-d", store, "-A", "-n", "ca", "-t", "C,,", "-i", certificates.ca],
        ["pk12util", "-d", store, "-i", bundle, "-W", ""],
    ]
    for command in commands:
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, timeout=CALL_S)
    return str(home)


@contextmanager
def chromium(*more_flags: str, certificates: CertificateFiles | None = None) -> Iterator[Browser]:
    """A window of a new browser, which ends with the block. It trusts the CA of `certificates`, and is their client."""
    program = require("chromium")
    require("chromedriver")
    flags = [*FLAGS, *more_flags, *(["--no-sandbox"] if os.geteuid() == 0 else [])]
    with ExitStack() as stack:
        profile = stack.enter_context(TemporaryDirectory(prefix="chromium-", ignore_cleanup_errors=True))
        home = {"HOME": _home_with(certificates, Path(profile, "home"))} if certificates else {}
        driver = subprocess.Popen(
            ["chromedriver", "--port=0"],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=os.environ | home,
        )
        stack.callback(driver.wait)
        stack.callback(driver.terminate)
        assert driver.stdout is not None
        stack.callback(driver.stdout.close)
        port = next(found[1] for line in driver.stdout if (found := re.search(r"successfully on port (\d+)", line)))
        options = {"binary": program, "args": [*flags, f"--user-data-dir={profile}"], "prefs": PREFERENCES}
        wanted = {"browserName": "chrome", "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        root = f"http://127.0.0.1:{port}/session"
        session = call(root, {"capabilities": {"alwaysMatch": wanted}})["sessionId"]
        stack.callback(lambda: _open(Request(f"{root}/{session}", method="DELETE"), timeout=CALL_S).close())
        yield Browser(f"{root}/{session}")
