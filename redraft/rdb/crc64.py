"""Redis's CRC-64 (crc64.c): Jones polynomial, reflected, initial value 0, no final XOR.

The standard library has no CRC-64. A Python table lookup takes about 100 ns per byte, or a minute for the largest
string; anycrc takes 0.1 ns.

>>> hex(crc64(b"123456789"))
'0xe9c6d914c4b8d9ca'
"""

from __future__ import annotations

import anycrc

_calculate = anycrc.Model("CRC64-REDIS").calc


def crc64(data: bytes, before: int = 0) -> int:
    """Return the checksum of `data`, continuing from the checksum `before`."""
    return int(_calculate(data, before))
