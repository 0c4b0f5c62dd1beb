from typing_extensions import Buffer

def checksum(data: Buffer, seed: int = 0, portable: bool = False) -> int:
    """Return the CRC-32C of a bytes-like object, continuing from `seed`.

    `portable` selects the software implementation, which gives the same result.
    """
