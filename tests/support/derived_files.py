"""The files of saved search indexes and recorded effects, in memory."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from errno import EIO
from random import Random

FAULT_SHARE = 0.05


class MemoryDerivedFiles:
    """Implements `node.replica.flush.storage.DerivedFiles`."""

    def __init__(self) -> None:
        self.contents: dict[str, bytes] = {}

    def names(self) -> list[str]:
        return sorted(self.contents)

    def read(self, name: str) -> bytes:
        if name not in self.contents:
            raise FileNotFoundError(name)
        return self.contents[name]

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        self.contents[name] = b"".join(pieces)

    def retain(self, names: Collection[str]) -> None:
        self.contents = {name: data for name, data in self.contents.items() if name in names}


class FaultyDerivedFiles(MemoryDerivedFiles):
    """Some writes fail, and some files are silently lost, truncated or changed."""

    def __init__(self, seed: str) -> None:
        super().__init__()
        self._random = Random(seed)

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        data, fault = bytearray(b"".join(pieces)), int(self._random.random() / FAULT_SHARE)
        position = int(self._random.random() * len(data))
        if fault == 0:
            raise OSError(EIO, "simulated write failure")
        if fault == 1:
            del data[position:]
        elif fault == 2:
            data[position] ^= 1
        if fault != 3:
            self.contents[name] = bytes(data)


class CrashingDerivedFiles(FaultyDerivedFiles):
    """A crash may also interrupt the last write. Deletions are durable only once a write has synced the directory."""

    def __init__(self, seed: str) -> None:
        super().__init__(seed)
        self._last_written = ""
        self._deleted: dict[str, bytes] = {}

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        super().write(name, pieces)
        self._last_written, self._deleted = name, {}

    def retain(self, names: Collection[str]) -> None:
        self._deleted |= {name: data for name, data in self.contents.items() if name not in names}
        super().retain(names)

    def crash(self, *, power: bool) -> None:
        random, name, self._last_written = self._random, self._last_written, ""
        if name in self.contents and random.random() < 0.5:
            data = self.contents.pop(name)
            self.contents[f"{name}.new"] = data[: random.randint(0, len(data))]
        if power:
            self.contents |= {name: data for name, data in self._deleted.items() if random.random() < 0.5}
            self._deleted = {}
