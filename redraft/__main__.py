"""The way into the command `redraft`, which is `python -m redraft` as well.

Loading what a node is made of takes a moment, in which a person may press Ctrl-C. Nothing is begun then that must be
ended in order, so the process dies of the signal without a word. The same holds in the moment after the command is
done.
"""

import signal
import sys


def main() -> int:
    """Run the command line; its exit status."""
    if not sys.platform.startswith("linux"):  # Before the imports that would fail with a traceback.
        print("redraft: Linux is required; on other systems use a Linux container or virtual machine", file=sys.stderr)
        return 1
    heeds_interrupts = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if heeds_interrupts:  # A shell without job control has what it runs with `&` ignore them.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from redraft.cli.main import load
    from redraft.cli.main import main as run

    load(sys.argv[1:])
    if not heeds_interrupts:
        return run()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return run()
    finally:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


if __name__ == "__main__":
    sys.exit(main())
