"""The upgrade test that tools/upgrade runs: released versions and the working tree, as real processes."""
