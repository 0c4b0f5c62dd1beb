"""The JSON body of POST /kv: what it says, or what is wrong in it. See body.pxd.

msgspec decodes. Where it refuses, its reason is put into a sentence for whoever typed the body; a
body that an editor saved with a byte-order mark, in UTF-8 or UTF-16, is read all the same.
"""
import codecs
import re

import msgspec

from dengine._core.http.response import SAFE

MARKS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
EXAMPLE = 'Send {"key": "a name", "value": "a text"}'
AS_BYTES = "To store any bytes as they are, use PUT /kv/KEY"
KINDS = {"str": "a string", "int": "a number", "float": "a number", "bool": "true or false",
         "null": "null", "array": "a list", "object": "an object"}

decode = msgspec.json.Decoder(msgspec.defstruct(
    "Post",
    [("key", str), ("value", str), ("ttl", int | float | msgspec.UnsetType, msgspec.UNSET),
     ("lease", int | msgspec.UnsetType, msgspec.UNSET)],
    forbid_unknown_fields=True, gc=False)).decode


cdef object read_post(object body):
    try:
        return decode(body)
    except (ValueError, RecursionError) as error:
        return look_again(bytes(body), error)


cdef object look_again(bytes body, object error):
    for mark, name in MARKS.items():
        if body.startswith(mark):
            try:
                body = body.decode(name).encode()
                return decode(body)
            except (ValueError, RecursionError) as another:
                error = another
            break
    what, advice = reason(body, error)
    raise ValueError(f"{what}. {SAFE} {advice}") from None


cdef tuple reason(bytes body, object error):
    """What is wrong, and what to do."""
    cdef str said = str(error)
    if not body.strip():
        return "The body is empty", EXAMPLE
    if isinstance(error, RecursionError):
        return "The JSON has too many lists or objects in each other", EXAMPLE
    if isinstance(error, msgspec.ValidationError):
        return misfit(said)
    if "truncated" in said:
        return (f"The JSON is cut off: it ends after {len(body)} bytes, before its last string or"
                " object is closed", "Close them, with a quotation mark and a brace")
    if "UTF-8" in said or isinstance(error, UnicodeError):
        return "The body is not in UTF-8", f"Encode it so. {AS_BYTES}"
    return broken(body, said)


cdef tuple misfit(str said):
    """What is JSON, but no key and value."""
    kinds = re.search(r"Expected `[^`]+`, got `(\w+)`(?: - at `\$\.(\w+)`)?", said)
    field = re.search(r"field `(.*)`", said, re.DOTALL)
    if kinds is not None and kinds[2] is None:
        return f"The JSON is {KINDS.get(kinds[1], kinds[1])}, not an object", EXAMPLE
    if kinds is not None and kinds[2] in ("ttl", "lease"):
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a number",
                "Write it without quotation marks")
    if kinds is not None:
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a string",
                f"Put it in quotation marks. {AS_BYTES}")
    if field is None:
        return f"The JSON does not fit: {said}", EXAMPLE
    if "missing" in said:
        return f'The JSON has no "{field[1]}"', EXAMPLE
    return f'The JSON has an unknown field "{field[1][:40]}"', 'Send "key" and "value" only'


cdef tuple broken(bytes body, str said):
    """What is no JSON, with the place."""
    cdef int at
    found = re.fullmatch(r"JSON is malformed: (.*) \(byte (\d+)\)", said)
    if found is None:
        return f"The body is no JSON: {said}", EXAMPLE
    at = int(found[2])
    before = body[:at]
    line, column = before.count(b"\n") + 1, at - before.rfind(b"\n")
    what = (f"The body is no JSON: {found[1]}, at line {line}, column {column}, before"
            f" {body[at:at + 12].decode(errors='replace')!r}")
    if b"'" in before or body[at:at + 1] == b"'":
        return what, ("Put strings in double quotation marks; in the command line of Windows write"
                      ' each of them as \\"')
    if re.match(rb"\w+=", body):
        return f"{what}. It looks like a form", EXAMPLE
    return what, EXAMPLE
