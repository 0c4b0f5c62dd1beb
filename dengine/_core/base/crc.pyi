from typing_extensions import Buffer

def checksum(data: Buffer, seed: int = 0, most: int = 2) -> int:
    """Return the CRC-32C of a bytes-like object, continuing from `seed`.

    `most` selects a slower implementation with the same result: 0 for tables, 1 for one stream.
    """
