"""Parses the JSON body of POST /kv. See body.pxd.

Decoding errors from msgspec are turned into messages for someone who typed the body by hand. As in
a transaction, null means that a field is absent, and a body may begin with a UTF-8 or UTF-16
byte-order mark, as some editors write.
"""
import codecs
import re
from binascii import a2b_base64
from typing import Annotated

import msgspec

from dengine._core.http.response import SAFE

BOMS = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
EXAMPLE = 'Send {"key": "name", "value": "text"}'
AS_BYTES = "To store raw bytes, use value_base64 or PUT /kv/KEY"
KINDS = {"str": "a string", "int": "a number", "float": "a number", "bool": "a boolean",
         "null": "null", "array": "a list", "object": "an object"}


def documented(kind, description, **limits):
    """Annotate a type for the OpenAPI document. The limits are enforced later, not by msgspec."""
    return Annotated[kind, msgspec.Meta(description=description, extra_json_schema=limits)]


Post = msgspec.defstruct("Post", [
    ("key", documented(str, "The key. Required without key_base64.", minLength=1) | None, None),
    ("value", documented(str, "The value. Required without value_base64.") | None, None),
    ("key_base64", documented(str, "The key, in base64.") | None, None),
    ("value_base64", documented(str, "The value, in base64.") | None, None),
    ("ttl", documented(int | float, "Delete the key after this many seconds.", minimum=0.001,
                       maximum=3.1e9) | None, None),
    ("lease", documented(int, "Attach the key to this lease.", minimum=1, maximum=2**63 - 1)
     | None, None)], forbid_unknown_fields=True, gc=False)
decode = msgspec.json.Decoder(Post).decode
cdef object convert = msgspec.convert


cdef object read_post(object body):
    try:
        post = decode(body)
    except (ValueError, RecursionError):
        post = decode_with_bom(bytes(body))
    post.key = bytes_of("key", post.key, post.key_base64)
    post.value = bytes_of("value", post.value, post.value_base64)
    return post


def without_bom(bytes body not None) -> bytes:
    """Return the body in UTF-8. Raise ValueError if it does not match its byte-order mark."""
    if body.startswith(b"{"):
        return body
    for bom, name in BOMS.items():
        if body.startswith(bom):
            return body.decode(name).encode()
    return body


def from_base64(text) -> bytes:
    """Decode base64, ignoring line breaks. Raise ValueError for other invalid characters."""
    if type(text) is str and not text.endswith("==="):
        try:
            # This decoder is four times as fast as the one below, but rejects some valid input.
            return convert(text, bytes)
        except ValueError:
            pass
    return a2b_base64(text.replace("\r", "").replace("\n", ""), strict_mode=True)


cdef bytes bytes_of(str name, str text, str encoded):
    """Return the bytes of a field that is sent either as NAME or as NAME_base64."""
    if encoded is None:
        if text is None:
            raise ValueError(f'The JSON has no "{name}", or it is null. {SAFE} {EXAMPLE}')
        return text.encode()
    if text is not None:
        raise ValueError(f'The JSON has both "{name}" and "{name}_base64". {SAFE} Send only one')
    try:
        return from_base64(encoded)
    except ValueError:
        raise ValueError(f'The {name}_base64 in the JSON is not valid base64. {SAFE} Encode it, or '
                         f'send "{name}" as text') from None


cdef object decode_with_bom(bytes body):
    try:
        body = without_bom(body)
        return decode(body)
    except (ValueError, RecursionError) as error:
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
    if kinds is not None and kinds[1] == "float" and kinds[2] == "lease":
        return "The lease in the JSON is not an integer", "Write its ID with digits only"
    if kinds is not None and kinds[2] in ("ttl", "lease"):
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a number",
                "Write it without quotation marks" if kinds[1] == "str"
                else "Send a number, or omit the field")
    if kinds is not None:
        return (f"The {kinds[2]} in the JSON is {KINDS.get(kinds[1], kinds[1])}, not a string",
                f"Put it in quotation marks. {AS_BYTES}")
    if field is None:
        return f"The JSON has the wrong structure: {message}", EXAMPLE
    return (f'The JSON has an unknown field "{field[1][:40]}"',
            f"The fields are {', '.join(Post.__struct_fields__)}")


cdef tuple syntax_error(bytes body, str message):
    """Describe a JSON syntax error, with its position."""
    cdef int at
    found = re.fullmatch(r"JSON is malformed: (.*) \(byte (\d+)\)", message)
    if found is None:
        return f"The body is not valid JSON: {message}", EXAMPLE
    problem, offset = found.groups()
    at = int(offset)
    before = body[:at]
    line = before.count(b"\n") + 1
    column = at - before.rfind(b"\n")
    what = f"The body is not valid JSON: {problem}, at line {line}, column {column}"
    if b"'" in before or body[at:at + 1] == b"'":
        return what, ("Put strings in double quotation marks; on the Windows command line, escape"
                      ' each one as \\"')
    if re.match(rb"\w+=", body):
        return f"{what}. It looks like a form", EXAMPLE
    return what, EXAMPLE
