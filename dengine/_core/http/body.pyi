import msgspec

Post: type[msgspec.Struct]
"""The JSON body of POST /kv."""
