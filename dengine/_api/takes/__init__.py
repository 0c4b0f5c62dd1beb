"""Reads and deletes a key in one commit, for `pop`.

`pop` does so only after three conflicts. A conditional delete is safer, since the caller has the
value before the key is gone. After one commit, a lost response leaves the value only in the watch
history, so a client opens its watch first.
"""
