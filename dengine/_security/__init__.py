"""Server-side security: access tokens, TLS, the certificate authority, the audit log."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._security import ca, tokens  # noqa: F401

later.import_on_use(globals())
