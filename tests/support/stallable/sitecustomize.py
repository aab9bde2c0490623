"""On SIGUSR2, blocks the main thread in a read of the FIFO named by `STALL_FIFO` (`support.stalls`)."""

import os
import signal
from pathlib import Path

signal.signal(signal.SIGUSR2, lambda *_: Path(os.environ["STALL_FIFO"]).read_bytes())
