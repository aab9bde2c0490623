"""On SIGUSR2, writes the process's allocated bytes to the file named by `ALLOCATED`.

Python imports this module at startup if its directory is on `PYTHONPATH`.
"""

import ctypes
import os
import re
import signal
import sys
import tempfile
from pathlib import Path

FIELDS = ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")
ALLOCATED = re.compile(r"# bytes in allocated blocks\s+=\s+([\d,]+)")


class Mallinfo2(ctypes.Structure):
    """`struct mallinfo2` of the GNU C library."""

    _fields_ = [(name, ctypes.c_size_t) for name in FIELDS]


def by_python() -> int:
    """Return the bytes allocated by pymalloc (objects up to 512 bytes), parsed from its report on stderr."""
    with tempfile.TemporaryFile() as file:
        error = os.dup(2)
        os.dup2(file.fileno(), 2)
        sys._debugmallocstats()
        os.dup2(error, 2)
        os.close(error)
        file.seek(0)
        found = ALLOCATED.search(file.read().decode())
    assert found is not None
    return int(found[1].replace(",", ""))


def _tell(*_: object) -> None:
    reported = mallinfo2()
    path = Path(os.environ["ALLOCATED"])
    unfinished = path.with_suffix(".unfinished")
    unfinished.write_text(str(reported.uordblks + reported.hblkhd + by_python()))
    unfinished.rename(path)


mallinfo2 = ctypes.CDLL(None).mallinfo2
mallinfo2.restype = Mallinfo2
signal.signal(signal.SIGUSR2, _tell)
