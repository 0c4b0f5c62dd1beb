"""Translates OpenSSL errors into messages that say what to fix."""

import ssl


def explain_tls_error(error: ssl.SSLError, authority: str = "ca") -> str:
    """Explain a failed TLS handshake. `authority` names the setting for this side's trusted CA."""
    reason = str(getattr(error, "reason", None) or error).replace("_", " ").lower()
    why = getattr(error, "verify_message", "").rstrip(".")
    if why:
        advice = next(
            (
                advice
                for word, advice in (
                    ("has expired", "renew it, or correct this machine's clock"),
                    ("not yet valid", "check the clocks of both machines"),
                    (
                        "mismatch, certificate is not valid for",
                        "use a name or address that is in the certificate, or issue one for this "
                        "host",
                    ),
                    *(
                        (word, f"set {authority} to the file of the CA that signed it")
                        for word in (
                            "issuer",
                            "self-signed",
                            "self signed",
                            "signature",
                            "first cert",
                        )
                    ),
                )
                if word in why
            ),
            "the node needs another certificate",
        )
        return f"the node's certificate was rejected: {why}; {advice}"
    if "wrong version number" in reason or "http request" in reason or "record layer" in reason:
        return "the server does not use TLS; use http:// instead of https://"
    if "certificate required" in reason:
        return "the server requires a client certificate"
    if "alert" in reason:
        return f"the server rejected this client's certificate: {reason}"
    if "eof" in reason:
        return "the server closed the connection during the TLS handshake; see its log"
    return f"TLS failed: {reason}"
