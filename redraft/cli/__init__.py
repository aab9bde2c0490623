"""The `redraft` command line tool. User errors are reported without a traceback."""
