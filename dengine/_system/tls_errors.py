"""Translates OpenSSL errors into messages that say what to fix."""

import ssl

# By OpenSSL's X509_V_ERR_* numbers, which the ssl module does not name.
ADVICE = {
    9: "check the clocks of both machines",  # not yet valid
    10: "renew it, or correct this machine's clock",  # expired
    **dict.fromkeys(
        (62, 64),  # for another host name or IP address
        "use a name or address that is in the certificate, or issue one for this host",
    ),
    **dict.fromkeys(
        (2, 4, 6, 7, 18, 19, 20, 21, 24, 29, 31, 77),  # no trusted issuer has signed it
        "set {authority} to the file of the CA that signed it",
    ),
}
NOT_TLS = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE")


def explain_tls_error(error: ssl.SSLError, authority: str = "ca") -> str:
    """Explain a failed TLS handshake. `authority` names the setting for this side's trusted CA."""
    if why := getattr(error, "verify_message", "").rstrip("."):
        advice = ADVICE.get(getattr(error, "verify_code", 0), "the node needs another certificate")
        return f"the node's certificate was rejected: {why}; {advice.format(authority=authority)}"
    code = getattr(error, "reason", None) or ""  # OpenSSL's name, such as TLSV1_ALERT_UNKNOWN_CA
    reason = (code or str(error)).replace("_", " ").lower()
    # A Python that is older than its OpenSSL 3.2 has only the text of RECORD_LAYER_FAILURE.
    if code in NOT_TLS or (not code and "record layer failure" in reason):
        return "the server does not use TLS; to do without it, start the address with http://"
    if code == "TLSV13_ALERT_CERTIFICATE_REQUIRED":
        return "the server requires a client certificate"
    if "_ALERT_" in code:
        return f"the server rejected this client's certificate: {reason}"
    if code == "UNEXPECTED_EOF_WHILE_READING" or isinstance(
        error, ssl.SSLEOFError | ssl.SSLZeroReturnError
    ):
        return "the server closed the connection during the TLS handshake; see its log"
    return f"TLS failed: {reason}"
