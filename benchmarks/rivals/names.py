"""The names in the results of those peers that are measured in more than one way."""

LMDB = "lmdb"
LMDB_NO_WRITEMAP = "lmdb (no writemap)"  # with fsync, the faster setting depends on the file system
SQLITE = "SQLite (sqlite3)"
APSW = "SQLite (apsw)"
REDIS_PY = "Redis (redis-py)"
GLIDE = "Redis (glide)"
PYSYNCOBJ = "PySyncObj"
PYSYNCOBJ_UNBATCHED = "PySyncObj (unbatched)"
