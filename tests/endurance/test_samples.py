"""What an endurance run counts as a leaked descriptor."""

import subprocess

from endurance.samples import count_descriptors


def test_an_open_table_file_counts_only_once_it_is_deleted(tmp_path):
    table, pipe = tmp_path / "000001.sst", subprocess.PIPE
    with table.open("w") as file, subprocess.Popen(["cat"], stdin=pipe, stdout=pipe, stderr=file, bufsize=0) as child:
        child.stdin.write(b"x")
        assert child.stdout.read(1) == b"x"  # it has finished loading
        assert count_descriptors(child.pid) == 2
        table.unlink()
        assert count_descriptors(child.pid) == 3
