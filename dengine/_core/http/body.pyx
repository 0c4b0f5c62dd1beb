"""Parses the JSON body of POST /kv. See body.pxd.

Decoding errors from msgspec are turned into messages for someone who typed the body by hand. A body
with a UTF-8 or UTF-16 byte-order mark, as some editors write, is accepted.
"""
import codecs
import re
from typing import Annotated

import msgspec

from dengine._core.http.response import SAFE

BOMS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
EXAMPLE = 'Send {"key": "name", "value": "text"}'
AS_BYTES = "To store raw bytes, use PUT /kv/KEY"
KINDS = {"str": "a string", "int": "a number", "float": "a number", "bool": "a boolean",
         "null": "null", "array": "a list", "object": "an object"}


def documented(kind, description, **limits):
    """Annotate a type for the OpenAPI document. The limits are enforced later, not by msgspec."""
    return Annotated[kind, msgspec.Meta(description=description, extra_json_schema=limits)]


Post = msgspec.defstruct("Post", [
    ("key", documented(str, "The key.", minLength=1)),
    ("value", documented(str, "The value.")),
    ("ttl", documented(int | float, "Delete the key after this many seconds.", minimum=0.001,
                       maximum=3.1e9) | msgspec.UnsetType, msgspec.UNSET),
    ("lease", documented(int, "Attach the key to this lease.", minimum=1, maximum=2**63 - 1)
     | msgspec.UnsetType, msgspec.UNSET)], forbid_unknown_fields=True, gc=False)
decode = msgspec.json.Decoder(Post).decode


cdef object read_post(object body):
    try:
        return decode(body)
    except (ValueError, RecursionError) as error:
        return decode_with_bom(bytes(body), error)


cdef object decode_with_bom(bytes body, object error):
    for bom, name in BOMS.items():
        if body.startswith(bom):
            try:
                body = body.decode(name).encode()
                return decode(body)
            except (ValueError, RecursionError) as retry_error:
                error = retry_error
            break
    what, advice = describe_error(body, error)
    raise ValueError(f"{what}. {SAFE} {advice}") from None


cdef tuple describe_error(bytes body, object error):
    """Return a description of the error and advice on fixing it."""
    cdef str message = str(error)
    if not body.strip():
        return "The body is empty", EXAMPLE
    if isinstance(error, RecursionError):
        return "The JSON is nested too deeply", EXAMPLE
    if isinstance(error, msgspec.ValidationError):
        return schema_error(message)
    if "truncated" in message:
        return (f"The JSON is truncated: it ends after {len(body)} bytes, inside a string or"
                " object", "Add the missing quotation mark or brace")
    if "UTF-8" in message or isinstance(error, UnicodeError):
        return "The body is not valid UTF-8", f"Encode it as UTF-8. {AS_BYTES}"
    return syntax_error(body, message)


cdef tuple schema_error(str message):
    """Describe valid JSON that does not match the schema."""
    kinds = re.search(r"Expected `[^`]+`, got `(\w+)`(?: - at `\$\.(\w+)`)?", message)
    field = re.search(r"field `(.*)`", message, re.DOTALL)
    if kinds is not None and kinds[2] is None:
        return f"The JSON is {KINDS.get(kinds[1], kinds[1])}, not an object", EXAMPLE
    if kinds is not None and kinds[2] in ("ttl", "lease"):
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a number",
                "Write it without quotation marks")
    if kinds is not None:
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a string",
                f"Put it in quotation marks. {AS_BYTES}")
    if field is None:
        return f"The JSON has the wrong structure: {message}", EXAMPLE
    if "missing" in message:
        return f'The JSON has no "{field[1]}"', EXAMPLE
    return f'The JSON has an unknown field "{field[1][:40]}"', 'Send "key" and "value" only'


cdef tuple syntax_error(bytes body, str message):
    """Describe a JSON syntax error, with its position."""
    cdef int at
    found = re.fullmatch(r"JSON is malformed: (.*) \(byte (\d+)\)", message)
    if found is None:
        return f"The body is not valid JSON: {message}", EXAMPLE
    at = int(found[2])
    before = body[:at]
    line, column = before.count(b"\n") + 1, at - before.rfind(b"\n")
    what = (f"The body is not valid JSON: {found[1]}, at line {line}, column {column}, before"
            f" {body[at:at + 12].decode(errors='replace')!r}")
    if b"'" in before or body[at:at + 1] == b"'":
        return what, ("Put strings in double quotation marks; on the Windows command line, escape"
                      ' each one as \\"')
    if re.match(rb"\w+=", body):
        return f"{what}. It looks like a form", EXAMPLE
    return what, EXAMPLE
