"""A moto S3 server on 127.0.0.1 that can be slow or throttle, and the environment that confines boto3 to it."""

from __future__ import annotations

import io
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

BUCKET = "backups"


class MockS3:
    """Runs in threads of this process until `stop`. It has one bucket, `BUCKET`."""

    def __init__(self, latency_seconds: float = 0) -> None:
        from moto.moto_server.werkzeug_app import create_backend_app  # slow to import
        from werkzeug.serving import make_server

        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self._latency_seconds = latency_seconds
        self._lock = threading.Lock()  # moto fails if an object is replaced while it is read
        self.throttled_uploads = 0
        """How many of the next uploads are answered with SlowDown."""
        self.uploaded_bytes = 0
        self._app = create_backend_app("s3")
        self._app.test_client().put(f"/{BUCKET}")
        self._server = make_server("127.0.0.1", 0, self._serve, threaded=True)
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def environment(self) -> dict[str, str]:
        """This process's environment, with dummy credentials in place of all AWS settings."""
        return {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self._server.port}",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "no_proxy": "127.0.0.1",
        }

    def stop(self) -> None:
        """Close the port."""
        self._server.shutdown()

    def _serve(self, request: dict[str, Any], respond: Callable[..., Any]) -> Iterable[bytes]:
        time.sleep(self._latency_seconds)
        size = int(request.get("CONTENT_LENGTH") or 0)
        body = request["wsgi.input"].read(size)
        if len(body) < size:  # S3 discards an interrupted upload
            respond("400 Bad Request", [])
            return [b"<Error><Code>IncompleteBody</Code></Error>"]
        with self._lock:
            self.uploaded_bytes += size
            if request["REQUEST_METHOD"] == "PUT" and self.throttled_uploads:
                self.throttled_uploads -= 1
                respond("503 Slow Down", [])
                return [b"<Error><Code>SlowDown</Code><Message>Throttled</Message></Error>"]
            return list(self._app({**request, "wsgi.input": io.BytesIO(body)}, respond))
