"""Headless Chromium, driven through chromedriver."""

from __future__ import annotations

import http.client
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

from support.processes import START_SECONDS, free_port
from support.real_cluster import eventually

IS_THERE = shutil.which("chromedriver") is not None and shutil.which("chromium") is not None


class Browser:
    """One window; a context manager."""

    def __init__(self, directory: Path) -> None:
        self._port = free_port()
        self._driver = subprocess.Popen(
            ["chromedriver", f"--port={self._port}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        options = {
            "args": ["--headless=new", "--no-sandbox", "--disable-gpu", f"--user-data-dir={directory}"],
            "binary": shutil.which("chromium"),
        }
        wanted = {"browserName": "chrome", "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        eventually(self._answers)
        session = self._ask("POST", "/session", {"capabilities": {"alwaysMatch": wanted}})
        self._path = f"/session/{session['sessionId']}"

    def _answers(self) -> bool:
        try:
            return bool(self._ask("GET", "/status")["ready"])
        except OSError:
            return False

    def _ask(self, method: str, path: str, body: Any = None) -> Any:
        client = http.client.HTTPConnection("127.0.0.1", self._port, timeout=START_SECONDS)
        try:
            client.request(method, path, None if body is None else json.dumps(body))
            answer = client.getresponse()
            value = json.load(answer)["value"]
        finally:
            client.close()
        assert answer.status == 200, value
        return value

    def open(self, url: str) -> None:
        """Load a page."""
        self._ask("POST", f"{self._path}/url", {"url": url})

    def resize(self, width: int, height: int) -> None:
        """Set the viewport size in CSS pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        command = {"cmd": "Emulation.setDeviceMetricsOverride", "params": size}
        self._ask("POST", f"{self._path}/goog/cdp/execute", command)

    def run(self, script: str) -> Any:
        """Run a script in the page and return its result."""
        return self._ask("POST", f"{self._path}/execute/sync", {"script": script, "args": []})

    def complaints(self) -> list[str]:
        """Return the browser errors since the last call."""
        return [each["message"] for each in self._ask("POST", f"{self._path}/se/log", {"type": "browser"})]

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._ask("DELETE", self._path)
        finally:
            self._driver.terminate()
            self._driver.wait()
