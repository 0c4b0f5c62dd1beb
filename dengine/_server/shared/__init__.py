"""The node's side of a shared store. dengine/_shared/ is the side of the attached processes.

server.py   serves DIR/socket, in a helper and in `dengine serve`
calls.py    the calls on that socket that the compiled server passes on
memory.py   lets attached processes read the store's memory
helper.py   the process that runs the node while no `dengine serve` does
"""
