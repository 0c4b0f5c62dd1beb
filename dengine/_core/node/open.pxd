# Opens the core of one node from its directory: the order of recovery.
from dengine._core.base.interfaces cimport Io
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.recovery cimport RecoveredLog
from dengine._core.node.driver cimport Turn

# The node in `directory`, on any disk. `names` are the files in directory/log, `snapshots` those in
# directory/snapshot; `setup` is a storage.Setup. No thread is started.
cdef Turn open_with(const Io *io, bytes directory, bint has_meta, list names, list snapshots,
                    object setup)

# The steps of it, for tools: none of them changes a file of a directory that holds a node.
cdef int open_meta(Meta meta, const Io *io, bytes directory, bint exists, list names,
                   object setup) except -1
cdef RecoveredLog read_log(Turn turn, bytes directory, list names, list snapshots, object setup,
                    list notes)
cdef int identify(Turn turn, RecoveredLog found, bytes directory, object setup) except -1
