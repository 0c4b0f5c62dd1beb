"""Turns the errors of OpenSSL into messages that say what to fix."""
import ssl


def meant(error: ssl.SSLError, authority: str = "ca") -> str:
    """What to do about a handshake that failed, for whoever knows no OpenSSL. `authority`: the
    setting that says whom this side trusts."""
    reason = str(getattr(error, "reason", None) or error).replace("_", " ").lower()
    why = getattr(error, "verify_message", "").rstrip(".")
    if why:
        advice = next((advice for word, advice in (
            ("has expired", "renew it, or set the clock of this machine"),
            ("not yet valid", "set the clocks of both machines"),
            ("mismatch, certificate is not valid for",
             "use a name or address that is in the certificate, or issue one for this host"),
            *((word, f"the file of the authority that signed it belongs to {authority}")
              for word in ("issuer", "self-signed", "self signed", "signature", "first cert")),
        ) if word in why), "the node needs another certificate")
        return f"the certificate of the node is refused, {why}; {advice}"
    if "wrong version number" in reason or "http request" in reason or "record layer" in reason:
        return "it speaks no TLS; write http:// instead of https://"
    if "certificate required" in reason:
        return "it takes only clients with a certificate; name yours"
    if "alert" in reason:
        return f"it refuses the certificate of this client: {reason}"
    if "eof" in reason:
        return "it ended the TLS handshake; its log says why"
    return f"TLS failed: {reason}"
