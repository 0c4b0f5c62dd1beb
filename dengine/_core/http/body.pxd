# Parses the JSON body of POST /kv. Size limits are checked by the caller.

# Decode `body` (bytes or bytearray) into a Post; absent optional fields are None.
# Its `key` and `value` are bytes, whether they were sent as text or as base64.
# Raises ValueError with a message that explains the mistake and how to fix it.
cdef object read_post(object body)
