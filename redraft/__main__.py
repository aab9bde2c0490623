"""Entry point of the `redraft` command and of `python -m redraft`.

During the slow imports, and after the command finishes, there is nothing to clean up. Ctrl-C then kills the process
without a traceback.
"""

import gc
import signal
import sys


def main() -> int:
    """Run the command line and return its exit status."""
    if not sys.platform.startswith("linux"):  # Before the imports that would fail with a traceback.
        print("redraft: Linux is required; on other systems use a Linux container or virtual machine", file=sys.stderr)
        return 1
    handles_sigint = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if handles_sigint:  # A shell without job control starts `&` jobs with SIGINT ignored.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    gc.disable()  # Imports create many objects and little garbage; scanning them takes a fifth of the time.
    from redraft.cli.main import load
    from redraft.cli.main import main as run

    load(sys.argv[1:])
    gc.freeze()
    gc.enable()
    if not handles_sigint:
        return run()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return run()
    finally:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


if __name__ == "__main__":
    sys.exit(main())
