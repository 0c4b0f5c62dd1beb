# Opens the core of one node from its data directory.
from dengine._core.base.interfaces cimport Io
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.recovery cimport RecoveredLog
from dengine._core.node.driver cimport Driver

# Open the node in `directory` through `io`. `names` and `snapshots` list the files in log/ and
# snapshot/, and `setup` is a datadir.Setup. No threads are started.
cdef Driver open_with(const Io *io, bytes directory, bint has_meta, list names, list snapshots,
                      object setup)

# The individual phases, for offline tools. They do not modify an existing node's files.
cdef int open_meta(Meta meta, const Io *io, bytes directory, bint exists, list names,
                   object setup) except -1
cdef RecoveredLog read_log(Driver driver, bytes directory, list names, list snapshots, object setup,
                           list warnings)
cdef int identify(Driver driver, RecoveredLog found, bytes directory, object setup) except -1
