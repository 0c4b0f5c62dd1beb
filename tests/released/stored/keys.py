"""Plain keys, for backups and exports."""

import dengine

DAY_S = 86_400


def write(directory, release):
    with dengine.open(directory) as store:
        for key in (b"text", "é\n".encode(), b"\x00\xff", b"deleted"):
            store[key] = key * 3
        store.snapshot()
        store["empty"] = ""
        del store["deleted"]
        if release >= (0, 2):
            store.put("ttl", "v", ttl=DAY_S)
        if release >= (0, 10):  # for earlier releases, data-RELEASE.tar.xz has these
            store["large"] = bytes(2 << 20)
            store.touch("ttl", DAY_S)
    return read(directory, release)


def read(directory, release):
    with dengine.open(directory) as store:
        assert release < (0, 2) or 0 < store.item("ttl").remaining <= DAY_S
        return repr(dict(store.items()))
