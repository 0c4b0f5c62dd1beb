# Opens the core of one node from its data directory.
from dengine._core.base.interfaces cimport Io
from dengine._core.disk.recovery cimport RecoveredLog
from dengine._core.node.driver cimport Driver

# Open the node in `directory` through `io`. `names` and `snapshots` list the files in log/ and
# snapshot/, and `setup` is a datadir.Setup. No threads are started.
cdef Driver open_with(const Io *io, bytes directory, bint has_meta, list names, list snapshots,
                      object setup)

# For offline tools: load the snapshot and the intact part of the log without modifying any file.
# The caller closes the core's `log` and `meta`, also after an error.
cdef RecoveredLog open_read_only(Driver driver, const Io *io, bytes directory, list names,
                                 list snapshots, object setup)
