"""Server-side security: access tokens, TLS, the certificate authority, the audit log."""
